//! Finds the secrets in arguments, and keeps them out of errors and of the process list.

use std::{
    ffi::{OsStr, OsString},
    ops::Range,
    os::unix::ffi::OsStrExt,
};

use clap::error::{ContextKind, ContextValue, ErrorKind};

pub(super) const REDACTED: &str = "(redacted)";
/// The flags, and the directives of Redis, whose values are secret.
const SETTINGS: [&str; 8] = [
    "requirepass",
    "emberkeep-requirepass",
    "masterauth",
    "primaryauth",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
    "rename-command",
    "user",
];

/// The arguments with `*` for each secret byte.
pub(super) fn masked(argv: &[OsString]) -> Vec<Vec<u8>> {
    // The secret setting that the next arguments belong to, and whether it still lacks a value, which may begin with dashes.
    let (mut setting, mut lacks_value) = (None, false);
    let mask = |argument: &OsString| {
        let mut bytes = argument.as_bytes().to_vec();
        // A rule of a user may begin with one dash.
        let is_flag = !lacks_value && bytes.starts_with(if setting == Some("user") { b"--" } else { b"-" });
        let mut value = &mut bytes[..];
        lacks_value = false;
        if is_flag {
            let end = value.iter().position(|byte| !is_of_name(*byte)).unwrap_or(value.len());
            let name = String::from_utf8_lossy(&value[..end]);
            setting =
                SETTINGS.into_iter().find(|known| known.eq_ignore_ascii_case(name.trim_start_matches('-')));
            lacks_value = setting.is_some() && value[end..].trim_ascii().is_empty();
            value = value.get_mut(end + 1..).unwrap_or_default();
        }
        if let Some(secret) = if setting.is_some() { Some(0..value.len()) } else { login(value) } {
            value[secret].fill(b'*');
        }
        bytes
    };
    argv.iter().map(mask).collect()
}

/// The message of an error in these arguments.
pub(super) fn usage_message(mut error: clap::Error, argv: &[OsString]) -> String {
    let unknown = (error.kind() == ErrorKind::UnknownArgument).then_some(ContextKind::InvalidArg);
    for kind in unknown.into_iter().chain([ContextKind::InvalidSubcommand]) {
        let Some(ContextValue::String(word)) = error.get(kind) else { continue };
        // The shell splits a password with a space.
        let is_secret = |(given, masked): (&OsString, Vec<u8>)| given == &**word && masked.starts_with(b"*");
        let shown =
            if argv.iter().zip(masked(argv)).any(is_secret) { REDACTED.to_owned() } else { name_only(word) };
        if shown != *word {
            error.insert(kind, ContextValue::String(shown));
            // The tip repeats the word.
            error.remove(ContextKind::Suggested);
        }
    }
    without_logins(error.to_string(), argv)
}

/// Redacts what follows an unknown name in the same word, because it may be a value after a wrong separator.
pub(super) fn name_only(word: &str) -> String {
    let end = word.bytes().position(|byte| !is_of_name(byte)).unwrap_or(word.len());
    let end = word[..end].find(SETTINGS[0]).map_or(end, |at| at + SETTINGS[0].len());
    match word.split_at(end) {
        (name, "") => name.to_owned(),
        (name, rest) if rest.starts_with([' ', '=', ':']) => format!("{name}{}{REDACTED}", &rest[..1]),
        (name, _) => format!("{name}{REDACTED}"),
    }
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-_./".contains(&byte) || !byte.is_ascii()
}

const ITEMS_MAX: usize = 1000;

/// A message that quotes arguments, without the logins and the queries of the addresses in them.
pub(super) fn without_logins(mut text: String, argv: &[impl AsRef<OsStr>]) -> String {
    // Each item of a list costs a pass over the text.
    let has_long_list = |argument: &OsStr| {
        argument.as_encoded_bytes().iter().filter(|byte| **byte == b',').count() > ITEMS_MAX
    };
    if argv
        .iter()
        .map(AsRef::as_ref)
        .any(|argument| has_long_list(argument) && login(argument.as_encoded_bytes()).is_some())
    {
        return format!(
            "a setting is refused, and a list with a login has too many items to be shown, max={ITEMS_MAX}"
        );
    }
    let mut hide = |before: &str, secret: &str, after: &str| {
        let escaped = format!("{secret:?}");
        for form in [&escaped[1..escaped.len() - 1], secret] {
            text = text.replace(&format!("{before}{form}{after}"), &format!("{before}{REDACTED}{after}"));
        }
    };
    for argument in argv.iter().map(|argument| argument.as_ref().to_string_lossy()) {
        let flag = argument.split_once('=').filter(|_| argument.starts_with('-'));
        let value = flag.map_or(&*argument, |(_, value)| value);
        if let Some(secret) = login(value.as_bytes()) {
            hide("", &value[secret.clone()], "@");
            // A message may quote one item of a list, and a comma in a password splits that too.
            for item in value[..=secret.end].split(',').map(str::trim).filter(|item| !item.is_empty()) {
                match item.rsplit_once('@') {
                    Some((head, _)) => {
                        hide("", login(item.as_bytes()).map_or(head, |login| &item[login]), "@")
                    }
                    None => ["'", "\""].into_iter().for_each(|quote| hide(quote, item, quote)),
                }
            }
        }
        // Some clients of Redis take `?password=`.
        if let Some((_, query)) =
            value.split_once('?').filter(|(url, query)| url.contains("://") && !query.is_empty())
        {
            hide("?", query, "");
        }
    }
    text
}

/// Where an address has its `user:password`.
fn login(value: &[u8]) -> Option<Range<usize>> {
    let head = &value[..memchr::memrchr(b'@', value)?];
    let colon = memchr::memchr(b':', head);
    let start = colon.filter(|at| head[*at..].starts_with(b"://")).map_or(0, |at| at + 3);
    let is_path = colon.is_none() && head.contains(&b'/');
    let is_prose = start == 0 && value[head.len()..].starts_with(b"@ ");
    Some(start..head.len()).filter(|login| !is_path && !is_prose && !login.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked_and_the_arguments_around_them_stay() {
        for (line, shown) in [
            ("-requirepass --é -port 1 --requirepass", "-requirepass **** -port 1 --requirepass"),
            ("--requirepass= --dir /srv/cache@1", "--requirepass= --dir /srv/cache@1"),
            ("--user a -get >b --port 1", "--user * **** ** --port 1"),
            ("import a:b://c@h --to=redis://:p@q@h/0 -", "import *******@h --to=redis://****@h/0 -"),
        ] {
            let argv = Vec::from_iter(line.split(' ').map(OsString::from));
            assert_eq!(String::from_utf8(masked(&argv).join(&b' ')).unwrap(), shown);
        }
    }
}
