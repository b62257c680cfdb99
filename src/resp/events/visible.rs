//! A command as other clients may see it: without its passwords.
//!
//! `MONITOR` and `SLOWLOG` take a [`Visible`], never the arguments themselves. Any new code that shows commands to other clients
//! must do the same. A command that can carry a secret shows only the words that are known to be none, because a misspelt
//! command still has the real password.

use std::fmt;

use crate::{
    node::UnixMillis,
    resp::wire::request::{Args, is},
};

const REDACTED: &[u8] = b"(redacted)";
/// How the parameters of `CONFIG SET` begin whose values are shown.
const PUBLIC_PARAMETERS: &str = "acllog- append busy- commandlog- fsync- latency- log-level loglevel lua- \
    max notify- port protected- rate- save slowlog- timeout";
/// Parameters of `CONFIG SET` of which only the name is shown.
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
pub(crate) struct Visible<'a>(Args<'a>);

impl<'a> Visible<'a> {
    pub(crate) fn of(args: Args<'a>) -> Visible<'a> {
        Visible(args)
    }

    /// The line of `MONITOR`.
    pub(crate) fn line(
        self,
        UnixMillis(now): UnixMillis,
        database: u16,
        client: impl fmt::Display,
    ) -> String {
        format!("{}.{:03}000 [{database} {client}]{self}", now / 1000, now % 1000)
    }

    pub(crate) fn words(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let mut shown = Shown::at_start(self.0);
        self.0.iter().map(move |word| if shown.next(word) { word } else { REDACTED })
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

/// Which of the next words are shown: first `public` ones are, then `secret` ones are not, and then an option follows.
struct Shown {
    public: usize,
    secret: usize,
    option: Values,
}

/// The numbers of public and of secret values that an option takes. An unknown option hides itself and all after it.
type Values = fn(&[u8]) -> Option<(usize, usize)>;
const ALL: usize = usize::MAX;

impl Shown {
    fn at_start(args: Args<'_>) -> Shown {
        let has = |subcommand| args.get(1).is_some_and(|word| is(word, subcommand));
        let is_number = |n| args.get(n).is_some_and(|word| word.iter().all(u8::is_ascii_digit));
        let (public, option): (usize, Values) = match &args[0] {
            w if is(w, "AUTH") => (1, |_| None),
            w if is(w, "HELLO") => (if has("2") || has("3") { 2 } else { 1 }, of_hello),
            // Host, port, key, database and timeout.
            w if is(w, "MIGRATE") => (if is_number(4) && is_number(5) { 6 } else { 4 }, of_migrate),
            w if is(w, "CONFIG") && has("SET") => (2, of_config_set),
            w if is(w, "CONFIG") && has("GET") => (3, |name| of_config_set(name).map(|_| (0, 0))),
            // The rules of a user contain passwords and their digests.
            w if is(w, "CONFIG") || is(w, "ACL") => (2, |_| None),
            w if is(w, "SENTINEL") => (3, |_| None),
            // Their arguments are another command.
            w if is(w, "COMMAND") && (has("GETKEYS") || has("GETKEYSANDFLAGS")) => (3, |_| None),
            _ => (ALL, |_| None),
        };
        Shown { public, secret: 0, option }
    }

    fn next(&mut self, word: &[u8]) -> bool {
        if self.public > 0 {
            self.public -= 1;
            return true;
        }
        if self.secret > 0 {
            self.secret -= 1;
            return false;
        }
        let values = (self.option)(word);
        (self.public, self.secret) = values.unwrap_or((0, ALL));
        values.is_some()
    }
}

fn of_hello(option: &[u8]) -> Option<(usize, usize)> {
    match option {
        w if is(w, "AUTH") => Some((0, 2)),
        w if is(w, "SETNAME") => Some((1, 0)),
        _ => None,
    }
}

fn of_migrate(option: &[u8]) -> Option<(usize, usize)> {
    match option {
        w if is(w, "AUTH") => Some((0, 1)),
        w if is(w, "AUTH2") => Some((0, 2)),
        // The keys stay hidden, because a misplaced login may be among them.
        w if is(w, "COPY") || is(w, "REPLACE") || is(w, "KEYS") => Some((0, 0)),
        _ => None,
    }
}

fn of_config_set(name: &[u8]) -> Option<(usize, usize)> {
    let begins = |start: &str| name.get(..start.len()).is_some_and(|head| is(head, start));
    match name {
        w if SECRET_PARAMETERS.iter().any(|secret| is(w, secret)) => Some((0, ALL)),
        _ => PUBLIC_PARAMETERS.split(' ').any(begins).then_some((1, 0)),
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
            (
                "CONFIG SET maxmemory 1 pasword secret",
                r#" "CONFIG" "SET" "maxmemory" "1" "(redacted)" "(redacted)""#,
            ),
            (
                "MIGRATE h 1 k 0 5 AUTH secret COPY",
                r#" "MIGRATE" "h" "1" "k" "0" "5" "AUTH" "(redacted)" "COPY""#,
            ),
            ("SENTINEL MASTER m", r#" "SENTINEL" "MASTER" "m""#),
            ("ACL WHOAMI", r#" "ACL" "WHOAMI""#),
            ("SET auth value", r#" "SET" "auth" "value""#),
        ] {
            let (mut parser, line) = (Parser::new(100), format!("{line}\r\n"));
            parser.next(line.as_bytes()).unwrap().unwrap();
            assert_eq!(Visible::of(parser.args(line.as_bytes())).to_string(), shown);
        }
    }
}
