//! One statement of a verdict.

use std::{cmp::Reverse, fmt};

use emberkeep_client::internal::Address;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Begins a warning that puts no data at risk, in every release.
const SAFE_BUT: &str = "Safe, but ";

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(crate) enum Severity {
    Ok,
    /// A risk that was configured.
    Note,
    /// The problem needs attention today.
    Warn,
    /// The problem needs attention now.
    Bad,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Finding {
    #[schemars(with = "String")]
    pub level: Severity,
    /// The statement. Must hold no value that keeps changing, because the log and a screen reader announce each new sentence.
    #[schemars(description = "The statement.")]
    pub sentence: String,
    pub reason: Option<String>,
    /// The operator's next step.
    pub next: Option<String>,
    /// A command for the next step. `THIS-NODE` stands for the URL of this node.
    pub run: Option<String>,
}

impl Finding {
    pub(crate) fn new(level: Severity, sentence: impl Into<String>) -> Finding {
        Finding { level, sentence: sentence.into(), reason: None, next: None, run: None }
    }

    pub(crate) fn because(self, reason: impl Into<String>) -> Finding {
        Finding { reason: Some(reason.into()), ..self }
    }

    pub(crate) fn next(self, step: impl Into<String>) -> Finding {
        Finding { next: Some(step.into()), ..self }
    }

    /// Sorts the worst finding first. While writes fail, their cause precedes other findings of its level.
    pub(crate) fn rank(&self, writes: bool) -> (Reverse<Severity>, bool) {
        (Reverse(self.level), !writes && self.sentence.starts_with(SAFE_BUT))
    }

    /// Removes the claim of safety, for a verdict that contradicts it.
    pub(crate) fn withdraw_safety(&mut self) {
        if let Some(problem) = self.sentence.strip_prefix(SAFE_BUT) {
            self.sentence = format!("Warning: {problem}");
        }
    }

    /// Rewords a finding of another node, which is called `reporter` here. `origin` says where the finding applies.
    pub(crate) fn relayed(&self, reporter: &str, origin: &str) -> Finding {
        let (finding, end) = (self.about(reporter), format!(" ({origin})."));
        // A chain of read replicas relays a finding several times.
        let sentence = finding.sentence.trim_end_matches(&end).trim_end_matches('.').to_owned() + &end;
        Finding { sentence, ..finding }
    }

    /// The finding of another node without its judgement, as the reason of a finding here.
    pub(crate) fn cause(&self, reporter: &str) -> String {
        let Finding { sentence, reason, .. } = self.about(reporter);
        match (sentence.trim_end_matches('.').split_once(": "), reason) {
            (Some((_, cause)), Some(reason)) => format!("{cause}; {reason}"),
            (Some((_, cause)), None) => cause.to_owned(),
            (None, Some(reason)) => reason,
            (None, None) => sentence.clone(),
        }
    }

    /// Calls the node that has made this finding `reporter`.
    pub(crate) fn about(&self, reporter: &str) -> Finding {
        let reword = |text: &String| {
            ["this server", "this node", "this member"]
                .iter()
                .fold(text.clone(), |text, own| text.replace(own, reporter))
        };
        Finding {
            sentence: reword(&self.sentence),
            reason: self.reason.as_ref().map(reword),
            next: self.next.as_ref().map(reword),
            ..self.clone()
        }
    }

    /// Addresses the command to another node. Without its address, the command and the clause that introduces it are dropped.
    pub(crate) fn run_at(self, node: Option<&Address>) -> Finding {
        match (&self.run, node) {
            (None, _) => self,
            (Some(run), Some(node)) => {
                Finding { run: Some(run.replace("THIS-NODE", &node.to_string())), ..self }
            }
            (Some(_), None) => {
                let next = self.next.as_deref().unwrap_or_default();
                let steps = next.rfind(". ").map_or("", |end| &next[..end + 2]);
                let next = format!("{steps}The status of an affected node has further steps.");
                Finding { next: Some(next), run: None, ..self }
            }
        }
    }

    pub(crate) fn run(self, arguments: &str) -> Finding {
        Finding { run: Some(format!("{} {arguments}", crate::name::PRODUCT)), ..self }
    }
}

/// The sentence and its reason.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence)?;
        self.reason.iter().try_for_each(|reason| write!(f, " ({reason})"))
    }
}
