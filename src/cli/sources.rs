//! Where settings come from: flags, then the environment, then a file, then defaults.
//!
//! There is one list of settings, the table in `settings`. `--max-memory 4GiB` is the same as
//! `EMBERKEEP_MAX_MEMORY=4GiB` in the environment and `max-memory = "4GiB"` in the file. Settings of the environment
//! and the file are added to the command line as flags, so the same code checks every value. An error names the place
//! where the value was given. It never quotes a line of the file, which may have a password under any name.

use std::{collections::BTreeMap, ffi::OsString, fmt, path::Path};

use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, error::ErrorKind, parser::ValueSource};
use emberkeep_client::internal::input;
use toml::de::{DeTable, DeValue};

use super::{secrets, serve_flags::ServeFlags};
use crate::{
    error::{Error, Result},
    name,
};

/// Other environment variables that are read, and their flags.
const OTHER_NAMES: [(&str, &str); 2] = [("CACHE_PORT", "port"), ("CACHE_PEERS", "peers")];
/// Other names in a file, and their flags.
pub(super) const ALIASES: [(&str, &str); 2] = [("max-size-bytes", "max-memory"), ("capacity", "max-items")];
/// The most characters of a name, or of a value, that an error repeats.
const SHOWN_MAX: usize = 200;
/// The setting whose value is never shown.
pub(super) const SECRET: &str = "requirepass";
/// Settings of Redis, by which its file is recognised.
const OF_REDIS: [&str; 9] = [
    "maxmemory",
    "maxmemory-policy",
    "appendonly",
    "save",
    "requirepass",
    "daemonize",
    "protected-mode",
    "dir",
    "port",
];

/// A setting that was given, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Given {
    /// The name of its flag, without dashes.
    pub(super) name: String,
    /// The value as it was written.
    pub(super) value: String,
    pub(super) from: Source,
    /// The file names it more than once. The last one counts.
    pub(super) is_repeated: bool,
}

impl Given {
    /// Returns the value, or a placeholder for a password.
    pub(super) fn shown_value(&self) -> &str {
        if self.name == SECRET { secrets::REDACTED } else { &self.value }
    }
}

/// Where a setting was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Flag,
    /// The name of the environment variable.
    Environment(String),
    File(FileSpan),
}

/// A place in a file, for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileSpan {
    file: String,
    line: usize,
    column: usize,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Flag => f.write_str("command line"),
            Source::Environment(name) => write!(f, "environment {name}"),
            Source::File(place) => write!(f, "{}:{}", place.file, place.line),
        }
    }
}

/// The settings that exist: one for each flag of `serve`.
pub(super) fn all() -> Vec<Arg> {
    let command = ServeFlags::augment_args(Command::new(name::PRODUCT));
    command.get_arguments().filter(|arg| arg.get_long().is_some()).cloned().collect()
}

/// All settings that were given. `matches` overrides the environment, and the environment overrides the file.
///
/// # Errors
/// `InvalidArgument`, with the place and what would be right.
pub(super) fn given(
    matches: &ArgMatches,
    environment: &dyn Fn(&str) -> Option<OsString>,
) -> Result<Vec<Given>> {
    let all = all();
    let mut found = BTreeMap::new();
    if let Some(path) = config_file(matches, environment) {
        for given in in_file(Path::new(&path), &all)? {
            found.insert(given.name.clone(), Given { is_repeated: found.contains_key(&given.name), ..given });
        }
    }
    for given in in_environment(&all, environment)? {
        found.insert(given.name.clone(), given);
    }
    for arg in &all {
        let id = arg.get_id().as_str();
        if matches.value_source(id) == Some(ValueSource::CommandLine) {
            let raw = matches.get_raw(id).into_iter().flatten();
            let value = raw.map(|value| value.to_string_lossy()).collect::<Vec<_>>().join(",");
            let name = name_of(arg).to_owned();
            found.insert(name.clone(), Given { name, value, from: Source::Flag, is_repeated: false });
        }
    }
    Ok(found.into_values().collect())
}

/// A message for each setting that the file names twice.
pub(super) fn repeated(given: &[Given]) -> impl Iterator<Item = String> {
    let repeated = given.iter().filter(|given| given.is_repeated);
    repeated.map(|given| {
        let value = secrets::without_logins(given.shown_value().to_owned(), &[&given.value]);
        format!("{}: {} is set more than once, and {value:?} counts", given.from, given.name)
    })
}

/// A list without empty entries, or white space around them. Other values stay as they are.
fn tidied(arg: &Arg, value: String) -> String {
    match arg.get_action() {
        ArgAction::Append => {
            value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Vec<_>>().join(",")
        }
        _ => value,
    }
}

fn is_empty_list(name: &str, value: &str) -> bool {
    value.is_empty()
        && all().iter().any(|arg| name_of(arg) == name && matches!(arg.get_action(), ArgAction::Append))
}

fn shortened(text: &str) -> String {
    let end = text.char_indices().nth(SHOWN_MAX).map(|(at, _)| at);
    end.map_or_else(|| text.to_owned(), |end| format!("{}…", &text[..end]))
}

/// The settings that were not on the command line, as arguments.
pub(super) fn arguments(given: &[Given]) -> impl Iterator<Item = OsString> {
    let added = given.iter().filter(|given| given.from != Source::Flag);
    added.filter_map(|given| argument(&given.name, &given.value)).map(OsString::from)
}

/// A switch has no value: `false` leaves it out.
fn argument(name: &str, value: &str) -> Option<String> {
    let is_switch =
        all().iter().any(|arg| name_of(arg) == name && matches!(arg.get_action(), ArgAction::SetTrue));
    match (is_switch, value) {
        (true, "false") => None,
        _ if is_empty_list(name, value) => None,
        (true, _) => Some(format!("--{name}")),
        (false, value) => Some(format!("--{name}={value}")),
    }
}

fn name_of(arg: &Arg) -> &str {
    arg.get_long().expect("all settings have a long flag")
}

/// Returns the name of a flag's environment variable, without the prefix.
pub(super) fn variable_suffix(flag: &str) -> String {
    flag.to_uppercase().replace('-', "_")
}

/// Returns the name that is most like a misspelt one.
pub(super) fn nearest<'a>(names: impl Iterator<Item = &'a str>, given: &str) -> Option<&'a str> {
    names.max_by(|a, b| strsim::jaro_winkler(a, given).total_cmp(&strsim::jaro_winkler(b, given)))
}

fn config_file(matches: &ArgMatches, environment: &dyn Fn(&str) -> Option<OsString>) -> Option<OsString> {
    let by_flag = matches.get_raw("config").and_then(|mut raw| raw.next().map(ToOwned::to_owned));
    by_flag.or_else(|| environment(name::ENV_CONFIG).filter(|path| !path.is_empty()))
}

fn in_environment(all: &[Arg], environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Vec<Given>> {
    let mut found = Vec::new();
    for arg in all.iter().filter(|arg| name_of(arg) != "config") {
        let own = format!("{}_{}", name::ENV, variable_suffix(name_of(arg)));
        let other =
            OTHER_NAMES.iter().filter(|(_, flag)| *flag == name_of(arg)).map(|(name, _)| (*name).to_owned());
        for variable in std::iter::once(own).chain(other) {
            let Some(value) = environment(&variable) else { continue };
            let value = tidied(arg, value.to_string_lossy().into_owned());
            // Kubernetes and Docker set EMBERKEEP_PORT to this for a service of that name.
            if value.is_empty() || value.starts_with("tcp://") {
                continue;
            }
            let from = Source::Environment(variable.clone());
            let given = Given { name: name_of(arg).to_owned(), value, from, is_repeated: false };
            check(arg, &given.value).map_err(|why| Error::invalid(format!("{variable}: {why}")))?;
            found.push(given);
            break;
        }
    }
    Ok(found)
}

fn in_file(path: &Path, all: &[Arg]) -> Result<Vec<Given>> {
    let shown = path.display().to_string();
    let text = input::read_text(path)
        .map_err(|e| Error::invalid(format!("cannot read the settings in {shown}: {e}")))?;
    let entries = if text.trim_start().starts_with('{') { of_json(&text) } else { of_toml(&text) };
    let mut entries = entries.map_err(|e| e.at(&shown, &text))?;
    entries.sort_by_key(|entry| entry.name_at);
    let mut found = Vec::new();
    for Entry { name, name_at, value, value_at } in entries {
        let place = |at| FileSpan::of(&shown, &text, at);
        let flag = name.replace('_', "-");
        let flag =
            ALIASES.iter().find(|(alias, _)| *alias == flag).map_or(flag, |(_, flag)| (*flag).to_owned());
        let Some(arg) = all.iter().find(|arg| name_of(arg) == flag && flag != "config") else {
            if value == Err(NO_SECTIONS) {
                return Err(place(name_at).error(NO_SECTIONS));
            }
            let (name, flag) = (shortened(&secrets::name_only(&name)), shortened(&flag).to_lowercase());
            let nearest = nearest(all.iter().map(name_of), &flag);
            let hint = nearest.map_or_else(String::new, |nearest| format!(", did you mean {nearest}?"));
            return Err(place(name_at).error(&format!("there is no setting {name:?}{hint}")));
        };
        let value = tidied(arg, value.map_err(|why| place(value_at).error(why))?);
        check(arg, &value).map_err(|why| place(value_at).error(&why))?;
        found.push(Given { name: flag, value, from: Source::File(place(value_at)), is_repeated: false });
    }
    Ok(found)
}

/// Checks one value by the definition of its flag. Returns it as an argument, or a message for the user.
pub(super) fn check_named(name: &str, value: &str) -> Result<Option<String>, String> {
    let all = all();
    let arg =
        all.iter().find(|arg| name_of(arg) == name).ok_or_else(|| format!("there is no setting {name:?}"))?;
    let value = match (arg.get_action(), value) {
        (ArgAction::SetTrue, "yes") => "true",
        (ArgAction::SetTrue, "no") => "false",
        _ => value,
    };
    check(arg, value).map(|()| argument(name, value))
}

fn check(arg: &Arg, value: &str) -> Result<(), String> {
    if matches!(arg.get_action(), ArgAction::SetTrue) {
        return match value {
            "true" | "false" => Ok(()),
            _ => Err(format!("{} is true or false, got={value:?}", name_of(arg))),
        };
    }
    if is_empty_list(name_of(arg), value) {
        return Ok(());
    }
    let command = ServeFlags::augment_args(Command::new(name::PRODUCT));
    let one = [name::PRODUCT.to_owned(), format!("--{}={value}", name_of(arg))];
    match command.try_get_matches_from(one) {
        // Rules about several flags are checked when all are known.
        Err(error)
            if !matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::ArgumentConflict) =>
        {
            let text = secrets::without_logins(error.to_string(), &[value]);
            // What follows the first paragraph is about the command line.
            let why = text.split("\n\n").next().unwrap_or_default();
            let words: Vec<&str> = why.split_whitespace().collect();
            let why = words.join(" ");
            Err(why.strip_prefix("error: ").unwrap_or(&why).to_owned())
        }
        _ => Ok(()),
    }
}

/// A line of the file: a name and a value, each with its byte offset. The value is an error if no flag takes its type.
struct Entry {
    name: String,
    name_at: usize,
    value: Result<String, &'static str>,
    value_at: usize,
}

/// A syntax error of the file, and its byte offset.
struct Unreadable {
    why: String,
    at: usize,
}

impl Unreadable {
    fn at(&self, file: &str, text: &str) -> Error {
        let is_of_redis = |line: &str| {
            !line.contains('=') && line.split_once(' ').is_some_and(|(name, _)| OF_REDIS.contains(&name))
        };
        let why = match text.lines().any(is_of_redis) {
            true => "this looks like a redis.conf, not TOML: `emberkeep redis-server FILE` reads it",
            false => &self.why,
        };
        FileSpan::of(file, text, self.at).error(why)
    }
}

const NO_SECTIONS: &str = "all settings must be at the top level, without sections";

fn of_toml(text: &str) -> Result<Vec<Entry>, Unreadable> {
    let table = DeTable::parse(text)
        .map_err(|e| Unreadable { why: e.message().to_owned(), at: e.span().map_or(0, |span| span.start) })?;
    let entry = |name: &toml::Spanned<std::borrow::Cow<'_, str>>, value: &toml::Spanned<DeValue<'_>>| Entry {
        name: name.get_ref().to_string(),
        name_at: name.span().start,
        value: text_of(value.get_ref()),
        value_at: value.span().start,
    };
    Ok(table.get_ref().iter().map(|(name, value)| entry(name, value)).collect())
}

fn text_of(value: &DeValue<'_>) -> Result<String, &'static str> {
    match value {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Integer(number) => Ok(number.to_string()),
        DeValue::Float(number) => Ok(number.to_string()),
        DeValue::Boolean(is_on) => Ok(is_on.to_string()),
        DeValue::Array(values) => {
            let texts: Result<Vec<String>, _> = values.iter().map(|value| text_of(value.get_ref())).collect();
            Ok(texts?.join(","))
        }
        DeValue::Datetime(_) => Err("no setting is a date"),
        DeValue::Table(_) => Err(NO_SECTIONS),
    }
}

/// The members of a JSON object in their order. A map would hide a name that is there twice.
struct Members(Vec<(String, serde_json::Value)>);

impl<'de> serde::Deserialize<'de> for Members {
    fn deserialize<D: serde::Deserializer<'de>>(json: D) -> Result<Members, D::Error> {
        json.deserialize_map(Members(Vec::new()))
    }
}

impl<'de> serde::de::Visitor<'de> for Members {
    type Value = Members;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: serde::de::MapAccess<'de>>(mut self, mut map: A) -> Result<Members, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

fn of_json(text: &str) -> Result<Vec<Entry>, Unreadable> {
    use serde_json::Value;

    fn text_of(value: &Value) -> Result<String, &'static str> {
        match value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(_) | Value::Bool(_) => Ok(value.to_string()),
            Value::Array(values) => Ok(values.iter().map(text_of).collect::<Result<Vec<_>, _>>()?.join(",")),
            Value::Null => Err("null is not a value: leave out the setting"),
            Value::Object(_) => Err(NO_SECTIONS),
        }
    }
    let Members(table) = serde_json::from_str(text).map_err(|e| {
        let line_begins =
            text.split_inclusive('\n').take(e.line().saturating_sub(1)).map(str::len).sum::<usize>();
        Unreadable { why: e.to_string(), at: line_begins + e.column().saturating_sub(1) }
    })?;
    let entry = |(name, value): &(String, Value)| {
        // The parser reports no positions. The name is searched in the text: no known name needs an escape.
        let quoted = format!("\"{name}\"");
        let at = text.find(&quoted).unwrap_or_default();
        Entry { name: name.clone(), name_at: at, value: text_of(value), value_at: at }
    };
    Ok(table.iter().map(entry).collect())
}

impl FileSpan {
    fn of(file: &str, text: &str, at: usize) -> FileSpan {
        // An offset in bytes can be inside a character.
        let before = &text[..text.floor_char_boundary(at)];
        FileSpan {
            file: file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: before.chars().rev().take_while(|c| *c != '\n').count() + 1,
        }
    }

    fn error(&self, why: &str) -> Error {
        let FileSpan { file, line, column } = self;
        let why = if why.len() > 3 * SHOWN_MAX { &shortened(why) } else { why };
        Error::invalid(format!("{file}, line {line}, column {column}: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn matches(argv: &[&str]) -> ArgMatches {
        let command = ServeFlags::augment_args(Command::new(name::PRODUCT));
        command.get_matches_from(std::iter::once(&name::PRODUCT).chain(argv))
    }

    fn format_settings(given: &[Given]) -> Vec<String> {
        given.iter().map(|given| format!("{}={} {}", given.name, given.value, given.from)).collect()
    }

    #[expect(clippy::disallowed_methods, reason = "a file of this test")]
    fn file(text: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        file
    }

    #[test]
    fn a_flag_wins_over_the_environment_and_that_over_the_file() {
        for text in [
            "port = 1\nmax_memory = \"1GiB\"\nfsync = 'never'\nallow-host = ['a.b', 'c.d']\nmemory-only = false\n",
            "{\"port\": 1, \"max_memory\": \"1GiB\", \"fsync\": \"never\",\n \"allow-host\": [\"a.b\", \"c.d\"], \"memory-only\": false}",
        ] {
            let file = file(text);
            let path = file.path().to_str().unwrap();
            let environment = |name: &str| match name {
                "EMBERKEEP_PORT" => Some("2".into()),
                "EMBERKEEP_MAX_MEMORY" => Some("2GiB".into()),
                _ => None,
            };
            let given = given(&matches(&["--port", "3", "--config", path]), &environment).unwrap();
            let found = format_settings(&given);
            assert!(found[0].starts_with("allow-host=a.b,c.d ") && found[0].contains(path), "{found:?}");
            assert!(found.contains(&"port=3 command line".to_owned()), "{found:?}");
            assert!(
                found.contains(&"max-memory=2GiB environment EMBERKEEP_MAX_MEMORY".to_owned()),
                "{found:?}"
            );
            let added: Vec<_> = arguments(&given).collect();
            assert_eq!(added, ["--allow-host=a.b,c.d", "--fsync=never", "--max-memory=2GiB"]);
        }
    }

    #[test]
    fn a_mistake_is_shown_at_its_place_with_what_would_be_right() {
        for (text, told) in [
            (
                "port = 1\nmax_memroy = 1\n",
                &["line 2, column 1:", "max_memroy", "did you mean max-memory?"][..],
            ),
            ("max-memory = \"lots\"", &["line 1, column 14:", "lots", "such as 60%"]),
            ("[server]\nport = 1", &["without sections"]),
            ("memory-only = 'maybe'", &["true or false"]),
            ("port = ", &["line 1"]),
            ("{\"port\": 1,\n}", &["line 2"]),
            ("{\"prt\": 1}", &["did you mean port?"]),
            ("é = 1", &["line 1"]),
            ("{\"é\"é: 1}", &["line 1"]),
        ] {
            let file = file(text);
            let error = given(&matches(&["--config", file.path().to_str().unwrap()]), &|_| None).unwrap_err();
            for told in told {
                assert!(error.detail().contains(told), "{text}: {error}");
            }
        }
        let error =
            given(&matches(&[]), &|name| (name == "EMBERKEEP_FSYNC").then(|| "x".into())).unwrap_err();
        assert!(error.detail().contains("EMBERKEEP_FSYNC") && error.detail().contains("always"), "{error}");
    }

    #[test]
    fn a_file_is_read_as_editors_save_it() {
        let read =
            |text: &str| given(&matches(&["--config", file(text).path().to_str().unwrap()]), &|_| None);
        for text in [
            "\u{feff}{\"max_size_bytes\": 1048576,\r\n\"peers\": []}",
            "\u{feff}max-memory = 1048576\r\npeers = []\r\n",
        ] {
            let added: Vec<_> = arguments(&read(text).unwrap()).collect();
            assert_eq!(added, ["--max-memory=1048576"]);
        }
        let twice = read("max_memory = '64MiB'\nmax-memory = '4GiB'").unwrap();
        assert!(
            repeated(&twice)
                .next()
                .unwrap()
                .ends_with(":2: max-memory is set more than once, and \"4GiB\" counts")
        );
        assert_eq!(repeated(&read(r#"{"port": 1, "port": 2}"#).unwrap()).count(), 1);
        let deep = format!("{{\"port\":{}{}}}", "[".repeat(200_000), "]".repeat(200_000));
        for (text, told) in [
            (&*deep, "recursion"),
            ("maxmemory 2gb", "redis.conf"),
            (&" ".repeat(5 << 20), "longer than 4 MiB"),
        ] {
            let error = read(text).unwrap_err().to_string();
            assert!(error.contains(told) && error.len() < 1000, "{error}");
        }
        let peers =
            given(&matches(&[]), &|name| (name == "CACHE_PEERS").then(|| "a:1, b:2,".into())).unwrap();
        assert_eq!(arguments(&peers).collect::<Vec<_>>(), ["--peers=a:1,b:2"]);
    }

    #[test]
    fn what_kubernetes_sets_for_a_service_is_no_port() {
        let environment = |name: &str| (name == "EMBERKEEP_PORT").then(|| "tcp://10.0.0.1:8080".into());
        assert_eq!(given(&matches(&[]), &environment).unwrap(), []);
        let environment = |name: &str| (name == "CACHE_PORT").then(|| ":8081".into());
        assert_eq!(
            format_settings(&given(&matches(&[]), &environment).unwrap()),
            ["port=:8081 environment CACHE_PORT"]
        );
    }
}
