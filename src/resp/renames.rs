//! The effect of `rename-command`: the names under which clients and scripts reach commands.
//!
//! A request gets the original name of its command before anything else reads it. So ACL rules, statistics, `MONITOR` and `SLOWLOG`
//! have only original names, and a new name stays a secret.

use std::fmt;

use super::wire::request::{Args, OwnedArgs};

/// Each name that has lost or changed its meaning, with the original name of the command that it means now.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Renames(Vec<(Vec<u8>, Option<&'static str>)>);

impl fmt::Debug for Renames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Renames")
    }
}

impl Renames {
    /// Looks up a name: `None` if it has its usual meaning, `Some(None)` if it no longer names a command.
    #[inline]
    fn get(&self, name: &[u8]) -> Option<Option<&'static str>> {
        self.0.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, original)| *original)
    }

    /// The name under which the table has the command that `name` means.
    #[inline]
    pub(crate) fn resolve<'n>(&self, name: &'n [u8]) -> Option<&'n [u8]> {
        self.get(name).map_or(Some(name), |original| original.map(str::as_bytes))
    }

    /// The original name of a command, if `name` is a new one.
    #[inline]
    pub(crate) fn original(&self, name: &[u8]) -> Option<&'static str> {
        self.get(name).flatten()
    }

    /// The request with the original name of its command, if it has a new one.
    #[inline]
    pub(crate) fn restore(&self, args: Args<'_>) -> Option<OwnedArgs> {
        let (original, mut restored) = (self.original(&args[0])?, OwnedArgs::default());
        std::iter::once(original.as_bytes()).chain(args.from(1).iter()).for_each(|word| restored.push(word));
        Some(restored)
    }

    /// Whether the command with this original name has no name any more.
    pub(crate) fn is_disabled(&self, original: &str) -> bool {
        self.get(original.as_bytes()).is_some() && self.0.iter().all(|(_, known)| *known != Some(original))
    }

    /// Sets the meaning of a name. `None` restores its usual meaning.
    pub(super) fn set(&mut self, name: &[u8], meaning: Option<Option<&'static str>>) {
        self.0.retain(|(known, _)| !known.eq_ignore_ascii_case(name));
        self.0.extend(meaning.map(|meaning| (name.to_vec(), meaning)));
    }
}
