//! Warns of `EMBERKEEP_*` variables that have no effect, such as a misspelt setting.
//!
//! They are not errors, because the environment may be shared with another release. A warning never has the value, which may be a
//! password.

use std::{
    env,
    io::{self, Write},
};

use super::{secrets, sources};
use crate::{name, settings::ROWS};

/// The variables that the server or a tool reads besides the settings, without the prefix.
const OTHERS: [&str; 8] =
    ["ADMIN_KEY", "CLIENT_CERT", "CLIENT_KEY", "KEY", "LOG", "PEER_KEY", "SECOND_PEER_KEY", "URL"];
/// Likely guesses whose nearest name would be the wrong one. The aliases of a settings file count too.
const GUESSES: [(&str, &str); 6] = [
    ("api-key", "key"),
    ("auth", "requirepass"),
    ("dir", "data-dir"),
    ("host", "bind"),
    ("http-port", "port"),
    ("password", "requirepass"),
];
/// The beginnings of the variables that only this program and its tests set. They are never suggested.
const INTERNAL: [&str; 3] = ["DEV_PARENT", "RECOVERY_MANDATE", "TEST_"];

/// Returns a warning for each unknown variable of this process.
pub(super) fn warnings() -> impl Iterator<Item = String> {
    variables().filter_map(|(variable, value)| warning(&variable, &value))
}

/// Prints the warnings where no server log exists.
pub(super) fn print_warnings() {
    warnings().for_each(print);
}

/// Prints only the warnings about a misspelt address or key. Tools run in scripts, which may have variables of their own.
pub(super) fn print_tool_warnings() {
    let typos = variables().filter(|(variable, _)| suffix(variable).and_then(typo_of).is_some());
    typos.filter_map(|(variable, value)| warning(&variable, &value)).for_each(print);
}

fn print(warning: String) {
    writeln!(io::stderr(), "{}: warning: {warning}", name::PRODUCT).ok();
}

fn variables() -> impl Iterator<Item = (String, String)> {
    env::vars_os().map(|(variable, value)| (variable.display().to_string(), value.display().to_string()))
}

fn suffix(variable: &str) -> Option<&str> {
    variable.strip_prefix(name::ENV)?.strip_prefix('_')
}

/// Returns the name in [`OTHERS`] that is at most one edit away.
fn typo_of(given: &str) -> Option<&'static str> {
    OTHERS.into_iter().find(|known| strsim::osa_distance(known, &given.to_uppercase()) <= 1)
}

fn warning(variable: &str, value: &str) -> Option<String> {
    let given = suffix(variable)?;
    let known = ROWS.iter().map(|row| sources::variable_suffix(row.name)).chain(OTHERS.map(str::to_owned));
    let known = Vec::from_iter(known);
    if known.iter().any(|known| known == given)
        || INTERNAL.iter().any(|internal| given.starts_with(internal))
        || is_service_link(given, value)
    {
        return None;
    }
    let nearest = sources::nearest(known.iter().map(String::as_str), &given.to_uppercase())?;
    let guessed = GUESSES.into_iter().chain(sources::ALIASES).find_map(|(guess, name)| {
        sources::variable_suffix(guess).eq_ignore_ascii_case(given).then(|| sources::variable_suffix(name))
    });
    let nearest = guessed.as_deref().or(typo_of(given)).unwrap_or(nearest);
    Some(format!(
        "the unknown variable {} is ignored, did you mean {}_{nearest}?",
        secrets::name_only(variable),
        name::ENV
    ))
}

/// Whether Kubernetes sets this variable for a service whose name begins with `emberkeep`.
fn is_service_link(variable: &str, value: &str) -> bool {
    let words = Vec::from_iter(variable.split('_'));
    match words[..] {
        [.., "SERVICE", "HOST"]
        | [.., "PORT", _, "TCP" | "UDP" | "SCTP"]
        | [.., "PORT", _, "TCP" | "UDP" | "SCTP", "PROTO" | "PORT" | "ADDR"] => true,
        [.., "PORT"] if value.contains("://") => true,
        _ => words.windows(2).any(|pair| pair == ["SERVICE", "PORT"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_has_the_nearest_name_and_no_value() {
        for (given, nearest) in [
            ("MAXMEMORY", "MAX_MEMORY"),
            ("max-memory", "MAX_MEMORY"),
            ("EVICTION_POLICY", "EVICTION"),
            ("ADMINKEY", "ADMIN_KEY"),
            ("API_KEY", "KEY"),
            ("DIR", "DATA_DIR"),
            ("PASSWORD", "REQUIREPASS"),
            ("RSP_PORT", "RESP_PORT"),
            ("REQUIREPASS: s3cret", "REQUIREPASS"),
        ] {
            let text = warning(&format!("EMBERKEEP_{given}"), "s3cret").unwrap();
            assert!(text.ends_with(&format!("EMBERKEEP_{nearest}?")) && !text.contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn the_variables_of_kubernetes_give_no_warning() {
        for service in ["EMBERKEEP", "EMBERKEEP_PRIMARY", "EMBERKEEP_SET_1"] {
            for (suffix, value) in [
                ("SERVICE_HOST", "10.0.0.1"),
                ("SERVICE_PORT", "8080"),
                ("SERVICE_PORT_REDIS_PRIMARY", "7379"),
                ("PORT", "tcp://10.0.0.1:8080"),
                ("PORT_8080_TCP", "tcp://10.0.0.1:8080"),
                ("PORT_8080_TCP_PROTO", "tcp"),
                ("PORT_8080_TCP_PORT", "8080"),
                ("PORT_8080_TCP_ADDR", "10.0.0.1"),
            ] {
                assert_eq!(warning(&format!("{service}_{suffix}"), value), None);
            }
        }
    }

    #[test]
    fn the_variables_that_the_help_names_give_no_warning() {
        fn check(command: &mut clap::Command) {
            let help = command.render_long_help().to_string();
            let mut words = help.split(|c: char| !c.is_ascii_uppercase() && c != '_');
            assert_eq!(words.find_map(|word| warning(word, "1")), None);
            command.get_subcommands_mut().for_each(check);
        }
        check(&mut super::super::help::command());
    }
}
