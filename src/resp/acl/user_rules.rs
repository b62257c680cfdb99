//! Turns rules into users: those of `ACL SETUSER`, of an ACL file, and of a server's settings.

use std::collections::HashMap;

use emberkeep_client::internal::input::read_text;

use crate::{
    error::Error,
    node::users::{DEFAULT_USER, Definitions, USERS_LEN_MAX, User, UserMap, hex_hash, json_len},
    resp::{
        acl::rules::{SYNTAX, Selector, UNKNOWN_NAME, is_separator},
        command::{
            missing::is_missing,
            subcommand::{find_subcommand, subcommands_of},
            table::find,
        },
    },
    settings::UserSettings,
};

const NAME_LEN_MAX: usize = 256;
pub(crate) const UNMATCHED: &str = "Unmatched parenthesis in acl selector";

/// A rule that is refused, and why.
#[derive(Debug)]
pub(crate) struct Refused(pub String, pub &'static str);

pub(crate) fn check_name(name: &[u8]) -> Result<&str, &'static str> {
    match str::from_utf8(name) {
        Ok(name) if name.contains(is_separator) => Err("Usernames can't contain spaces or null characters"),
        Ok(name) if (1..=NAME_LEN_MAX).contains(&name.len()) => Ok(name),
        _ => Err("A username is 1 to 256 bytes of UTF-8"),
    }
}

/// Applies rules in order. `has_channels`: a new selector has all channels (`acl-pubsub-default`).
pub(crate) fn apply<'r>(
    mut user: User,
    mut rules: impl Iterator<Item = &'r [u8]>,
    has_channels: bool,
) -> Result<User, Refused> {
    let blank = Selector::stored(if has_channels { "allchannels" } else { "resetchannels" });
    let mut selectors: Vec<_> = user.selectors.iter().map(|text| Selector::stored(text)).collect();
    selectors.resize(selectors.len().max(1), blank.clone());
    let mut hashes = Hashes::default();
    user.hashes.drain(..).for_each(|hash| hashes.add(hash));
    while let Some(first) = rules.next() {
        let refused =
            |rule: &[u8], why| Refused(String::from_utf8_lossy(rule).chars().take(128).collect(), why);
        let mut rule = first.to_vec();
        while rule.starts_with(b"(") && !rule.ends_with(b")") {
            rule.push(b' ');
            rule.extend(rules.next().ok_or_else(|| refused(first, UNMATCHED))?);
        }
        apply_one(&mut user, &mut hashes, &mut selectors, &blank, &rule)
            .map_err(|why| refused(&rule, why))?;
    }
    Ok(User {
        selectors: selectors.iter().map(Selector::to_string).collect(),
        hashes: hashes.in_order(),
        ..user
    })
}

/// The passwords of a user, with their positions. A list would make thousands of rules take quadratic time.
#[derive(Default)]
struct Hashes {
    positions: HashMap<String, usize>,
    added: usize,
}

impl Hashes {
    fn add(&mut self, hash: String) {
        self.positions.entry(hash).or_insert(self.added);
        self.added += 1;
    }

    fn in_order(self) -> Vec<String> {
        let mut all = Vec::from_iter(self.positions);
        all.sort_by_key(|(_, position)| *position);
        all.into_iter().map(|(hash, _)| hash).collect()
    }
}

fn apply_one(
    user: &mut User,
    hashes: &mut Hashes,
    selectors: &mut Vec<Selector>,
    blank: &Selector,
    rule: &[u8],
) -> Result<(), &'static str> {
    match (&*rule.to_ascii_lowercase(), rule) {
        // Payloads are always checked.
        (b"" | b"sanitize-payload" | b"skip-sanitize-payload", _) => {}
        (word @ (b"on" | b"off"), _) => user.is_on = word == b"on",
        (word @ (b"nopass" | b"resetpass"), _) => {
            (user.is_nopass, *hashes) = (word == b"nopass", Hashes::default())
        }
        (b"reset", _) => {
            (*user, *hashes, *selectors) = (User::default(), Hashes::default(), vec![blank.clone()])
        }
        (b"clearselectors", _) => selectors.truncate(1),
        (_, [sign @ (b'>' | b'<'), password @ ..]) => {
            change_password(user, hashes, hex_hash(password), *sign == b'>')?
        }
        (_, [sign @ (b'#' | b'!'), hash @ ..]) => {
            if hash.len() != 64 || !hash.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
                return Err(
                    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters",
                );
            }
            change_password(user, hashes, hash.escape_ascii().to_string(), *sign == b'#')?;
        }
        (_, [b'(', inside @ .., b')']) => {
            let mut selector = blank.clone();
            inside
                .split(|byte| *byte == b' ')
                .filter(|rule| !rule.is_empty())
                .try_for_each(|rule| add(&mut selector, rule))?;
            selectors.push(selector);
        }
        _ => add(&mut selectors[0], rule)?,
    }
    Ok(())
}

fn change_password(
    user: &mut User,
    hashes: &mut Hashes,
    hash: String,
    adds: bool,
) -> Result<(), &'static str> {
    if adds {
        hashes.add(hash);
    } else {
        hashes
            .positions
            .remove(&hash)
            .ok_or("The password you are trying to remove from the user does not exist")?;
    }
    user.is_nopass = false;
    Ok(())
}

fn add(selector: &mut Selector, rule: &[u8]) -> Result<(), &'static str> {
    let rule = str::from_utf8(rule).map_err(|_| "A pattern must be UTF-8")?;
    if let Some(name) =
        rule.to_ascii_lowercase().strip_prefix(['+', '-']).filter(|name| !name.starts_with('@'))
    {
        // A misspelt `-command` would leave the real one permitted.
        let is_known = match name.split_once('|') {
            Some((_, "")) => return Err(SYNTAX),
            Some((_, word)) if word.contains('|') => {
                return Err("Allowing first-arg of a subcommand is not supported");
            }
            _ if is_missing(name) => true,
            None => find(name.as_bytes()).is_some(),
            Some((command, _)) if subcommands_of(command).is_empty() => {
                rule.starts_with('+') && find(command.as_bytes()).is_some()
            }
            Some((command, word)) => find_subcommand(command, word.as_bytes()).is_some(),
        };
        if !is_known {
            return Err(UNKNOWN_NAME);
        }
    }
    selector.apply(rule)
}

/// Adds the user of a line `user NAME RULE…`, given without its first word. The error never shows what may be a password.
pub(crate) fn define_user(users: &mut UserMap, words: &[&[u8]], has_channels: bool) -> Result<(), String> {
    let (name, rules) = words.split_first().ok_or("a user needs a name")?;
    let name = check_name(name)?;
    // A forgotten name or space puts a password into another word.
    let shown = |word: &str| format!("{:?}", word.split_inclusive(['>', '<']).next().unwrap_or_default());
    let user =
        apply(User::default(), rules.iter().copied(), has_channels).map_err(|Refused(rule, why)| {
            match rule.starts_with(['+', '-', '~', '%', '&']) && !rules.contains(&&b">"[..]) {
                true => format!("the rule {} of the user {} is refused: {why}", shown(&rule), shown(name)),
                false => format!("a rule of the user {} is refused: {why}", shown(name)),
            }
        })?;
    users
        .insert(name.to_owned(), user)
        .map_or(Ok(()), |_| Err(format!("the user {} is defined twice", shown(name))))
}

impl UserSettings {
    /// All users of these settings.
    pub(crate) fn read(&self) -> Result<Definitions, Error> {
        let mut users = self.inline.clone();
        if let Some(path) = &self.file {
            let text = read_text(path).map_err(|why| {
                Error::invalid(format!("cannot read the ACL file {}: {why}", path.display()))
            })?;
            for (line, number) in text.lines().zip(1..) {
                let defined = match &Vec::from_iter(line.split_ascii_whitespace().map(str::as_bytes))[..] {
                    [] | [[b'#', ..], ..] => Ok(()),
                    _ if line.trim().contains('\r') => Err("a line must end with LF or CRLF".to_owned()),
                    [first, words @ ..] if first.eq_ignore_ascii_case(b"user") => {
                        define_user(&mut users, words, self.has_channels)
                    }
                    _ => Err("a line of an ACL file begins with the word user".to_owned()),
                };
                defined.map_err(|why| Error::invalid(format!("{}:{number}: {why}", path.display())))?;
            }
        }
        let (has_list, lists_default) =
            (self.file.is_some() || !users.is_empty(), users.contains_key(DEFAULT_USER));
        if let Some(hash) = &self.password_hash {
            // Redis would ignore the password, even if that leaves the server open.
            let user = users.entry(DEFAULT_USER.to_owned()).or_insert_with(User::open);
            let differs = !user.is_nopass && user.is_on && !user.hashes.contains(hash);
            if differs && !self.prefers_user {
                return Err(Error::invalid(
                    "requirepass is not a password of the user default, which is also defined: remove one of them",
                ));
            } else if differs {
                tracing::warn!(
                    "requirepass has no effect, because the user default is defined with other passwords"
                );
            } else if !user.hashes.contains(hash) {
                user.set_passwords([&user.hashes[..], std::slice::from_ref(hash)].concat());
            }
        }
        Ok(Definitions { fits: json_len(&users) <= USERS_LEN_MAX, users, has_list, lists_default })
    }
}
