//! What a copy lacks. Each kind of omission makes `import` or `export` exit with 1, unless `--allow` names it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The most examples of one kind.
const EXAMPLES_MAX: usize = 5;
const OTHERS: &str = "and others";

/// A kind of omission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Omission {
    Differences,
    Types,
    Functions,
    Protections,
    ContentTypes,
    Scan,
}

impl Omission {
    /// Its name in `--allow`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Omission::Differences => "differences",
            Omission::Types => "types",
            Omission::Functions => "functions",
            Omission::Protections => "protections",
            Omission::ContentTypes => "content-types",
            Omission::Scan => "scan",
        }
    }

    fn meaning(self) -> &'static str {
        match self {
            Omission::Differences => {
                "the target has kept keys that differ from the source, which --overwrite replaces"
            }
            Omission::Types => "keys of types that cannot be stored were skipped",
            Omission::Functions => "function libraries were not copied",
            Omission::ContentTypes => "the content types of values were not copied",
            Omission::Protections => {
                "keys were copied without the protection of BLESS, which --never-evict of the target can replace"
            }
            Omission::Scan => {
                "the keys were read one by one, so an element that moved may be missing or doubled"
            }
        }
    }
}

/// The first examples of each kind. Noting one twice changes nothing, so a page can be repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Omissions(BTreeMap<Omission, Vec<String>>);

impl Omissions {
    /// `example` must be safe to print.
    pub(crate) fn note(&mut self, kind: Omission, example: String) {
        let examples = self.0.entry(kind).or_default();
        if examples.len() <= EXAMPLES_MAX && !examples.contains(&example) {
            examples.push(if examples.len() < EXAMPLES_MAX { example } else { OTHERS.to_owned() });
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each kind that has occurred, with its message.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (Omission, String)> {
        self.0.iter().map(|(kind, examples)| (*kind, format!("{}: {}", kind.meaning(), examples.join(", "))))
    }
}
