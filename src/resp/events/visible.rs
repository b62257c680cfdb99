//! A command as other clients may see it: without its passwords.
//!
//! `MONITOR` and `SLOWLOG` take a [`Visible`], never the arguments themselves. Any new code that shows commands to other clients
//! must do the same. The rules are those of redis-server.

use std::fmt;

use crate::{
    node::UnixMillis,
    resp::wire::request::{Args, is},
};

const REDACTED: &[u8] = b"(redacted)";
/// Parameters of `CONFIG SET` whose values are secret.
const SECRET_PARAMETERS: [&str; 6] = [
    "masterauth",
    "primaryauth",
    "masteruser",
    "requirepass",
    "tls-client-key-file-pass",
    "tls-key-file-pass",
];

/// The words of a command, with `(redacted)` in the place of each secret.
#[derive(Clone, Copy, Debug)]
pub struct Visible<'a>(Args<'a>);

impl<'a> Visible<'a> {
    pub fn of(args: Args<'a>) -> Visible<'a> {
        Visible(args)
    }

    /// The line of `MONITOR`.
    pub fn line(self, UnixMillis(now): UnixMillis, database: u16, client: impl fmt::Display) -> String {
        format!("{}.{:03}000 [{database} {client}]{self}", now / 1000, now % 1000)
    }

    pub fn words(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let args = self.0;
        args.iter().enumerate().map(move |(n, word)| if is_secret(args, n) { REDACTED } else { word })
    }
}

/// As `MONITOR` shows it: each word in quotes, after a space.
impl fmt::Display for Visible<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.words().try_for_each(|word| {
            f.write_str(" \"")?;
            word.iter().try_for_each(|byte| match byte {
                b'\'' => f.write_str("'"),
                7 => f.write_str("\\a"),
                8 => f.write_str("\\b"),
                _ => byte.escape_ascii().fmt(f),
            })?;
            f.write_str("\"")
        })
    }
}

/// Whether the `n`th word is, or may be, part of a login.
fn is_secret(args: Args<'_>, n: usize) -> bool {
    let follows = |distance: usize, name: &str| {
        n.checked_sub(distance).filter(|before| *before > 0).is_some_and(|before| is(&args[before], name))
    };
    match &args[0] {
        w if is(w, "AUTH") => n > 0,
        // AUTH user password
        w if is(w, "HELLO") => follows(1, "AUTH") || follows(2, "AUTH"),
        w if is(w, "MIGRATE") => follows(1, "AUTH") || follows(1, "AUTH2") || follows(2, "AUTH2"),
        w if is(w, "CONFIG") => SECRET_PARAMETERS.iter().any(|name| follows(1, name)),
        // The rules of a user contain passwords and their digests.
        w if is(w, "ACL") => n > 1,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::wire::request::Parser;

    #[test]
    fn each_command_that_takes_a_secret_hides_it() {
        for (line, shown) in [
            ("auth secret", r#" "auth" "(redacted)""#),
            ("AUTH ada secret", r#" "AUTH" "(redacted)" "(redacted)""#),
            (
                "HELLO 3 auth ada secret SETNAME me",
                r#" "HELLO" "3" "auth" "(redacted)" "(redacted)" "SETNAME" "me""#,
            ),
            (
                "CONFIG SET port 1 RequirePass secret",
                r#" "CONFIG" "SET" "port" "1" "RequirePass" "(redacted)""#,
            ),
            ("ACL SETUSER ada >secret", r#" "ACL" "SETUSER" "(redacted)" "(redacted)""#),
            ("MIGRATE h 1 k AUTH2 ada secret", r#" "MIGRATE" "h" "1" "k" "AUTH2" "(redacted)" "(redacted)""#),
            ("ACL WHOAMI", r#" "ACL" "WHOAMI""#),
            ("SET auth value", r#" "SET" "auth" "value""#),
        ] {
            let (mut parser, line) = (Parser::new(100), format!("{line}\r\n"));
            parser.next(line.as_bytes()).unwrap().unwrap();
            assert_eq!(Visible::of(parser.args(line.as_bytes())).to_string(), shown);
        }
    }
}
