//! One statement of a verdict.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    Ok,
    /// A risk that was configured.
    Note,
    /// The problem needs attention today.
    Warn,
    /// The problem needs attention now.
    Bad,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub level: Severity,
    /// The statement. Must hold no value that keeps changing, because the log and a screen reader announce each new sentence.
    pub sentence: String,
    pub reason: Option<String>,
    /// The operator's next step.
    pub next: Option<String>,
    /// A command for the next step. `THIS-NODE` stands for the URL of this node.
    pub run: Option<String>,
}

impl Finding {
    pub fn new(level: Severity, sentence: impl Into<String>) -> Finding {
        Finding { level, sentence: sentence.into(), reason: None, next: None, run: None }
    }

    pub fn because(self, reason: impl Into<String>) -> Finding {
        Finding { reason: Some(reason.into()), ..self }
    }

    pub fn next(self, step: impl Into<String>) -> Finding {
        Finding { next: Some(step.into()), ..self }
    }

    pub fn run(self, arguments: &str) -> Finding {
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
