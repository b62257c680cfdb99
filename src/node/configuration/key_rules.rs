//! The rules that must hold for a key wherever it is: whether it may be evicted, and how large it may be.
//!
//! They belong to the whole cluster. The first set stores them, and the others copy them together with the map, so no set learns of
//! a slot move before it has the rules. Flags only add to them, so a forgotten or outdated flag removes no protection.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::size_limits::{KEY_SIZE, VALUE_SIZE};
use crate::error::{Error, Result};

pub(crate) const PREFIXES_MAX: usize = 64;
const PREFIX_LEN_MAX: usize = 256;
/// Another node stores the rules, so a request that also had other settings could fail halfway.
pub(crate) const STORED_APART: &str = "settings of the whole cluster, such as never-evict and max-value-size, must be changed in a request of their own";

/// The rules in the configuration of the data set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct KeyRules {
    /// Keys with one of these prefixes are never evicted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub never_evict: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_key_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_value_bytes: Option<u64>,
}

/// A change of the rules, which may be repeated. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RulesChange {
    /// Replaces the protected prefixes.
    pub never_evict: Option<BTreeSet<String>>,
    /// Adds to them.
    pub also_never_evict: BTreeSet<String>,
    pub max_key_bytes: Option<u64>,
    pub max_value_bytes: Option<u64>,
}

impl KeyRules {
    pub(crate) fn is_empty(&self) -> bool {
        *self == KeyRules::default()
    }

    /// The rules after a change. The limits never fall.
    pub(crate) fn with(&self, change: &RulesChange) -> KeyRules {
        KeyRules {
            never_evict: change.never_evict.as_ref().unwrap_or(&self.never_evict) | &change.also_never_evict,
            max_key_bytes: KEY_SIZE.raised(self.max_key_bytes, change.max_key_bytes),
            max_value_bytes: VALUE_SIZE.raised(self.max_value_bytes, change.max_value_bytes),
        }
    }

    /// Whether the change would leave these rules as they are.
    pub(crate) fn has(&self, change: &RulesChange) -> bool {
        self.with(change) == *self
    }

    /// Takes the rules of the first set.
    pub(crate) fn adopt(&mut self, first: &KeyRules) {
        let KeyRules { never_evict, max_key_bytes, max_value_bytes } = first.clone();
        *self = self.with(&RulesChange {
            never_evict: Some(never_evict),
            max_key_bytes,
            max_value_bytes,
            ..RulesChange::default()
        });
    }

    /// The names of the settings that the change would alter.
    pub(crate) fn altered_by(&self, change: &RulesChange) -> String {
        let next = self.with(change);
        let names = [
            (next.never_evict != self.never_evict).then_some("--never-evict"),
            (next.max_key_bytes != self.max_key_bytes).then_some("--max-key-size"),
            (next.max_value_bytes != self.max_value_bytes).then_some("--max-value-size"),
        ];
        Vec::from_iter(names.into_iter().flatten()).join(" and ")
    }

    /// The protected prefixes, as the flag takes them.
    pub(crate) fn never_evict_list(&self) -> String {
        Vec::from_iter(self.never_evict.iter().map(String::as_str)).join(",")
    }

    /// # Errors
    /// `InvalidArgument` for rules that must not be stored.
    pub(crate) fn check(&self) -> Result<()> {
        self.max_key_bytes.map(|bytes| KEY_SIZE.check(bytes)).transpose()?;
        self.max_value_bytes.map(|bytes| VALUE_SIZE.check(bytes)).transpose()?;
        check_count(self.never_evict.len())?;
        self.never_evict.iter().try_for_each(|prefix| parse_prefix(prefix).map(drop))
    }
}

impl RulesChange {
    pub(crate) fn is_empty(&self) -> bool {
        *self == RulesChange::default()
    }
}

/// Parses prefixes that are separated by commas. An empty text has none.
pub(crate) fn parse_prefixes(text: &str) -> Result<BTreeSet<String>> {
    check_count(text.split_terminator(',').count())?;
    text.split_terminator(',').map(parse_prefix).collect()
}

fn check_count(count: usize) -> Result<()> {
    match count {
        ..=PREFIXES_MAX => Ok(()),
        _ => Err(Error::invalid(format!(
            "never-evict has too many prefixes, count={count} max={PREFIXES_MAX}"
        ))),
    }
}

/// Refuses a prefix that is probably a pattern or a list, and so would silently protect nothing.
pub(crate) fn parse_prefix(text: &str) -> Result<String> {
    let why = match text.len() {
        0 => "must not be empty: to keep all keys, use the policy noeviction".to_owned(),
        len if len > PREFIX_LEN_MAX => format!("is too long, len={len} max={PREFIX_LEN_MAX}"),
        _ if text.contains('*') => format!("is not a pattern: leave out the *, got={text:?}"),
        _ if text.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control()) => {
            format!("must not contain spaces, commas or control characters, got={text:?}")
        }
        _ => return Ok(text.to_owned()),
    };
    Err(Error::invalid(format!("a prefix of never-evict {why}")))
}
