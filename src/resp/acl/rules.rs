//! What a client may do: the selectors of a user, or the one that an API key stands for.

use std::{
    collections::{BTreeSet, HashSet},
    fmt::{self, Write},
    sync::Arc,
};

use indexmap::{IndexMap, IndexSet};

use super::category::Categories;
use crate::{
    glob::{self, PATTERN_LEN_MAX},
    node::{
        Key,
        access::{Grant, Right},
        users::User,
    },
};

pub(crate) const SYNTAX: &str = "Syntax error";
pub(crate) const UNKNOWN_NAME: &str = "Unknown command or category name in ACL";
const AFTER_ALL_KEYS: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any effect. \
                              Try 'resetkeys' to start with an empty list of patterns";
const AFTER_ALL_CHANNELS: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
                                  effect. Try 'resetchannels' to start with an empty list of channels";

bitflags::bitflags! {
    /// The access to a key. Reading its existence, type or size needs neither flag.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct KeyAccess: u8 {
        const READ = 1;
        const WRITE = 2;
    }
}

/// The permissions of a user or an API key. The default permits nothing.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Permissions {
    pub name: String,
    /// A single selector must permit the whole request.
    pub selectors: Vec<Selector>,
    /// The API key that these permissions come from, if any.
    pub api_key: Option<Arc<Grant>>,
    pub is_unlimited: bool,
}

impl Permissions {
    pub(crate) fn of_user(name: &str, user: &User) -> Permissions {
        let selectors = user.selectors.iter().map(|text| Selector::stored(text)).collect();
        Permissions { name: name.to_owned(), selectors, api_key: None, is_unlimited: user.is_unlimited() }
    }

    pub(crate) fn of_key(grant: Arc<Grant>) -> Permissions {
        let pattern = [&grant.prefix[..], b"*"].concat();
        let selector = Selector {
            base: grant.right,
            commands: Vec::new(),
            keys: [(pattern.clone(), KeyAccess::all())].into(),
            channels: [pattern].into(),
            databases: (!grant.databases.is_empty())
                .then(|| grant.databases.iter().map(|&number| number.into()).collect()),
        };
        let is_unlimited = grant.right == Right::Admin && !grant.is_limited();
        Permissions {
            name: grant.name.clone(),
            selectors: vec![selector],
            api_key: Some(grant),
            is_unlimited,
        }
    }

    /// The API key, if it is for a part of the data.
    pub(crate) fn limited_key(&self) -> Option<&Arc<Grant>> {
        self.api_key.as_ref().filter(|grant| grant.is_limited())
    }

    /// Whether the client may learn that this key has changed.
    pub(crate) fn may_track(&self, key: Key<'_>) -> bool {
        self.selectors.iter().any(|selector| {
            selector.has_database(key.namespace.into()) && selector.has_key(key.bytes, KeyAccess::empty())
        })
    }
}

/// A command, as rules see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    pub name: &'a str,
    pub first_arg: Option<&'a [u8]>,
    pub categories: Categories,
    /// The role of the API keys that may run it.
    pub needs: Right,
}

#[derive(Clone, Debug, PartialEq)]
struct CommandRule {
    allows: bool,
    /// `@category`, `command` or `command|first-argument`, in lower case.
    name: String,
    categories: Categories,
}

impl CommandRule {
    fn matches(&self, subject: Subject<'_>) -> bool {
        match self.name.strip_prefix(subject.name).map(str::as_bytes) {
            Some([]) => true,
            Some([b'|', wanted @ ..]) => {
                subject.first_arg.is_some_and(|word| word.eq_ignore_ascii_case(wanted))
            }
            _ => self.categories.intersects(subject.categories),
        }
    }
}

/// Commands, with the keys, channels and databases that they may use.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selector {
    /// The commands before any rule: `Anyone` is `-@all`, and `Admin` is `+@all`.
    base: Right,
    /// The rules for commands. The last one that matches decides.
    commands: Vec<CommandRule>,
    keys: IndexMap<Vec<u8>, KeyAccess>,
    channels: IndexSet<Vec<u8>>,
    /// The permitted databases. `None` permits all.
    databases: Option<BTreeSet<i64>>,
}

impl Default for Selector {
    fn default() -> Selector {
        Selector {
            base: Right::Anyone,
            commands: Vec::new(),
            keys: IndexMap::new(),
            channels: IndexSet::new(),
            databases: None,
        }
    }
}

impl Selector {
    /// Parses the output of `Display`. If the text has a rule from a later release, the selector permits nothing.
    pub(crate) fn stored(text: &str) -> Selector {
        let mut selector = Selector::default();
        text.split(' ')
            .try_for_each(|rule| selector.apply(rule))
            .map_or_else(|_| Selector::default(), |()| selector)
    }

    /// Adds a rule. The caller checks the names of commands.
    pub(crate) fn apply(&mut self, rule: &str) -> Result<(), &'static str> {
        if rule.contains(is_separator) {
            return Err(SYNTAX);
        }
        if rule.len() > PATTERN_LEN_MAX {
            return Err("A rule has at most 1024 bytes");
        }
        match &*rule.to_ascii_lowercase() {
            "allkeys" | "~*" => self.keys = [(b"*".into(), KeyAccess::all())].into(),
            "resetkeys" => self.keys = IndexMap::new(),
            "allchannels" | "&*" => self.channels = [b"*".into()].into(),
            "resetchannels" => self.channels = IndexSet::new(),
            "allcommands" | "+@all" => (self.base, self.commands) = (Right::Admin, Vec::new()),
            "nocommands" | "-@all" => (self.base, self.commands) = (Right::Anyone, Vec::new()),
            "alldbs" => self.databases = None,
            "resetdbs" => self.databases = Some(BTreeSet::new()),
            lower if let Some(list) = lower.strip_prefix("db=") => {
                let numbers = list.split(',').map(|number| number.parse::<u32>().map(i64::from));
                self.databases = Some(numbers.collect::<Result<_, _>>().map_err(|_| SYNTAX)?);
            }
            lower if let Some(name) = lower.strip_prefix(['+', '-']) => {
                self.add_command(lower.starts_with('+'), name)?
            }
            _ if let Some(pattern) = rule.strip_prefix('&') => self.add_channel(pattern.into())?,
            _ => self.add_key(rule)?,
        }
        Ok(())
    }

    fn add_command(&mut self, allows: bool, name: &str) -> Result<(), &'static str> {
        let categories = name
            .strip_prefix('@')
            .map_or(Some(Categories::empty()), Categories::parse)
            .ok_or(UNKNOWN_NAME)?;
        self.commands.push(CommandRule { allows, name: name.to_owned(), categories });
        Ok(())
    }

    fn add_channel(&mut self, pattern: Vec<u8>) -> Result<(), &'static str> {
        if self.channels.contains(&b"*"[..]) {
            return Err(AFTER_ALL_CHANNELS);
        }
        self.channels.insert(pattern);
        Ok(())
    }

    fn add_key(&mut self, rule: &str) -> Result<(), &'static str> {
        let (letters, pattern) = rule.split_once('~').ok_or(SYNTAX)?;
        let access = match &*letters.to_ascii_uppercase() {
            "" | "%RW" | "%WR" => KeyAccess::all(),
            "%R" => KeyAccess::READ,
            "%W" => KeyAccess::WRITE,
            _ => return Err(SYNTAX),
        };
        if self.has_all_keys(KeyAccess::all()) {
            return Err(AFTER_ALL_KEYS);
        }
        *self.keys.entry(pattern.into()).or_insert(access) |= access;
        // No pattern may follow this one when the selector is read again.
        if self.has_all_keys(KeyAccess::all()) { self.apply("allkeys") } else { Ok(()) }
    }

    pub(crate) fn has_command(&self, subject: Subject<'_>) -> bool {
        self.commands
            .iter()
            .rfind(|rule| rule.matches(subject))
            .map_or(self.base >= subject.needs, |rule| rule.allows)
    }

    pub(crate) fn has_key(&self, key: &[u8], access: KeyAccess) -> bool {
        self.keys.iter().any(|(pattern, given)| given.contains(access) && glob::matches(pattern, key))
    }

    pub(crate) fn has_all_keys(&self, access: KeyAccess) -> bool {
        self.keys.get(&b"*"[..]).is_some_and(|given| given.contains(access))
    }

    /// Whether a channel is permitted. A pattern must equal one of the selector's patterns, unless the selector has `*`.
    pub(crate) fn has_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.channels
            .iter()
            .any(|own| if is_pattern { own == b"*" || own == name } else { glob::matches(own, name) })
    }

    pub(crate) fn has_database(&self, number: i64) -> bool {
        self.databases.as_ref().is_none_or(|numbers| numbers.contains(&number))
    }

    pub(crate) fn has_all_databases(&self) -> bool {
        self.databases.is_none()
    }

    /// The rules for commands, keys, channels and databases, as `ACL GETUSER` shows them.
    pub(crate) fn describe(&self) -> [String; 4] {
        let base = match self.base {
            Right::Anyone => "-@all",
            Right::Reader => "+@all -@admin -@write",
            Right::Writer => "+@all -@admin",
            Right::Admin => "+@all",
        };
        // A later rule for the same name, or for the whole command, makes an earlier one void.
        let mut later = HashSet::new();
        let in_effect = self.commands.iter().rev().filter(|rule| {
            rule.name.split_once('|').is_none_or(|(command, _)| !later.contains(command))
                && later.insert(&*rule.name)
        });
        let commands = Vec::from_iter(in_effect)
            .into_iter()
            .rfold(base.to_owned(), |text, rule| text + if rule.allows { " +" } else { " -" } + &rule.name);
        let keys = self.keys.iter().map(|(pattern, access)| {
            format_pattern(["", "%R~", "%W~", "~"][usize::from(access.bits())], pattern)
        });
        let channels = self.channels.iter().map(|pattern| format_pattern("&", pattern));
        let databases = match &self.databases {
            None => String::new(),
            Some(numbers) if numbers.is_empty() => "resetdbs".to_owned(),
            Some(numbers) => format!("db={}", Vec::from_iter(numbers.iter().map(i64::to_string)).join(",")),
        };
        [commands, Vec::from_iter(keys).join(" "), Vec::from_iter(channels).join(" "), databases]
    }
}

/// Formats the selector as `ACL LIST` shows it.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [commands, keys, channels, databases] = self.describe();
        let reset = if channels == "&*" { "" } else { "resetchannels" };
        [&keys, reset, &channels, &databases]
            .iter()
            .filter(|part| !part.is_empty())
            .try_for_each(|part| write!(f, "{part} "))?;
        f.write_str(&commands)
    }
}

/// Whether a character would end a word of an ACL file.
pub(crate) fn is_separator(character: char) -> bool {
    matches!(character, '\0' | ' ' | '\t'..='\r')
}

/// Formats a pattern as one word. Only the prefix of an API key can have bytes that need an escape.
fn format_pattern(sign: &str, pattern: &[u8]) -> String {
    match str::from_utf8(pattern) {
        Ok(text) if !text.contains(is_separator) => format!("{sign}{text}"),
        _ => pattern.iter().fold(sign.to_owned(), |mut text, &byte| {
            match byte {
                b'!'..=b'~' => text.push(byte.into()),
                _ => write!(text, "\\x{byte:02x}").expect("writing to a string does not fail"),
            }
            text
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_merged_and_read_back_as_they_are_shown() {
        for (rules, shown) in [
            ("allkeys allchannels allcommands", "~* &* +@all"),
            ("~a &a ~* &* ~* &*", "~* &* -@all"),
            ("~a &a +get db=1 resetkeys resetchannels nocommands alldbs", "resetchannels -@all"),
            ("%R~a %W~b %W~a %W~b %RW~C", "~a %W~b ~C resetchannels -@all"),
            ("~a %R~* %W~*", "~* resetchannels -@all"),
            ("&a &B &a db=3,1", "resetchannels &a &B db=1,3 -@all"),
            ("resetdbs", "resetchannels resetdbs -@all"),
            ("+GET +config|get +@hash -config -get", "resetchannels -@all +@hash -config -get"),
            ("+config|get -config|get", "resetchannels -@all -config|get"),
        ] {
            let mut selector = Selector::default();
            rules.split(' ').for_each(|rule| selector.apply(rule).expect(rule));
            assert_eq!(selector.to_string(), shown);
            assert_eq!(Selector::stored(shown).to_string(), shown);
        }
    }

    #[test]
    fn a_wrong_rule_is_refused() {
        for (rule, error) in [
            ("get", SYNTAX),
            ("%X~a", SYNTAX),
            ("~a +@all", SYNTAX),
            ("db=-1", SYNTAX),
            ("+@unknown", UNKNOWN_NAME),
            ("~a", AFTER_ALL_KEYS),
            ("&a", AFTER_ALL_CHANNELS),
        ] {
            assert_eq!(Selector::stored("~* &*").apply(rule), Err(error), "{rule}");
        }
        let fits = |len| Selector::default().apply(&"~".repeat(len)).is_ok();
        assert!(fits(PATTERN_LEN_MAX) && !fits(PATTERN_LEN_MAX + 1));
    }

    #[test]
    fn a_client_tracks_only_keys_that_one_selector_covers_with_their_database() {
        let selectors = ["%W~a db=0", "~b db=1"].map(Selector::stored).into();
        let permissions = Permissions { selectors, ..Permissions::default() };
        let tracked = [(0, b"a"), (1, b"b"), (1, b"a"), (0, b"b")]
            .map(|(namespace, bytes)| permissions.may_track(Key { namespace, bytes }));
        assert_eq!(tracked, [true, true, false, false]);
    }

    #[test]
    fn a_pattern_is_escaped_only_if_it_has_a_space_or_invalid_utf8() {
        let patterns = ["é".as_bytes(), b"a b", b"\xff"];
        assert_eq!(patterns.map(|pattern| format_pattern("~", pattern)), ["~é", r"~a\x20b", r"~\xff"]);
    }
}
