//! What an import reads: a server, a file, or stdin.

use std::{fmt, fs, path::PathBuf};

use super::address::Address;
use crate::error::Result;

/// Where the keys come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A running server.
    Server(Address),
    /// A file, or a pipe with a name.
    File(PathBuf),
    /// Standard input.
    Stdin,
}

impl Origin {
    /// Parses `-`, an address with a colon or a login, or else a path. A path with `:` or `@` must exist, or begin
    /// with `.` or `/`.
    ///
    /// # Errors
    /// `InvalidArgument` if an address is malformed.
    pub(crate) fn parse(text: &str) -> Result<Origin> {
        match text {
            "-" => Ok(Origin::Stdin),
            _ if text.contains([':', '@'])
                && !text.starts_with(['.', '/'])
                && fs::metadata(text).is_err() =>
            {
                Address::parse(text).map(Origin::Server)
            }
            _ => Ok(Origin::File(text.into())),
        }
    }

    /// Whether another run can read the same data again. False for a pipe.
    pub(super) fn is_repeatable(&self) -> bool {
        matches!(self, Origin::Server(_)) || self.file_len().is_some()
    }

    /// The length of a regular file; `None` for everything else.
    pub(super) fn file_len(&self) -> Option<u64> {
        let Origin::File(path) = self else { return None };
        fs::metadata(path).ok().filter(|file| file.is_file()).map(|file| file.len())
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Server(address) => address.fmt(f),
            Origin::File(path) => path.display().fmt(f),
            Origin::Stdin => f.write_str("stdin"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_colon_or_a_login_and_a_path_has_neither() {
        for text in ["redis://old", "rediss://old", "old:6379", "[::1]:7", "a:b@old"] {
            assert!(matches!(Origin::parse(text).unwrap(), Origin::Server(_)), "{text}");
        }
        for text in ["dump.rdb", "old/dump", "./a:7", "/a:7", "../a@b", "localhost"] {
            assert_eq!(Origin::parse(text).unwrap(), Origin::File(text.into()));
        }
        assert_eq!(Origin::parse("-").unwrap(), Origin::Stdin);
        assert!(Origin::parse("old:port").is_err());
    }
}
