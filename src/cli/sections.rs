//! Groups the settings, for `--help` and `docs/configuration.md`.

use clap::Arg;

const SECTIONS: [(&str, &str); 9] = [
    ("Settings file", "config"),
    (
        "Network",
        "port http-threads resp-port resp-threads bind unixsocket unixsocketperm cors-origin allow-host idle-timeout max-unread notify-keyspace-events redeliver consumer-keys",
    ),
    (
        "Memory and TTL",
        "max-memory max-resident tier-dir max-items eviction default-ttl max-age compress compress-level compress-threshold",
    ),
    (
        "Security",
        "admin-key-file requirepass aclfile insecure-no-auth rate-limit tls-cert tls-key tls-client-ca peer-key-file second-peer-key-file",
    ),
    (
        "Durability",
        "data-dir fsync memory-only fsync-interval halt-grace segment-size checkpoint-size checkpoint-interval max-replay \
         checkpoint-rate scrub-rate format-version",
    ),
    (
        "Replication and clusters",
        "replica-of peers join replace-after heal-interval node-id zone sentinel-name sentinel-port election-timeout min-write-level redis-cluster discard-after \
         default-read-level advertise advertise-resp replica-log",
    ),
    ("Autoscaling", "autoscale autoscale-hit-ratio autoscale-grow-after autoscale-shrink-after set-size"),
    ("Scripts", "scripts script-time script-memory"),
    ("Logging", "log-format log-level log-requests log-slow"),
];

/// The flags that `-h` lists.
const COMMON: [&str; 6] = ["config", "port", "bind", "data-dir", "fsync", "max-memory"];

/// Gives a setting its heading. Other flags stay as they are.
pub(super) fn arrange(arg: Arg) -> Arg {
    let name = arg.get_long().unwrap_or_default();
    let section = SECTIONS.iter().find(|(_, names)| names.split(' ').any(|known| known == name));
    match section {
        Some((heading, _)) => {
            let is_rare = !COMMON.contains(&name);
            arg.help_heading(*heading).hide_short_help(is_rare)
        }
        None => arg,
    }
}

#[cfg(test)]
mod tests {
    use std::{fmt::Write as _, fs};

    use clap::CommandFactory;

    use super::*;
    use crate::cli::{args::Args, sources};

    #[test]
    fn short_help_fits_a_screen_and_long_help_has_headings() {
        let (short, long) =
            (Args::command().render_help().to_string(), Args::command().render_long_help().to_string());
        assert!(short.lines().count() <= 50 && short.contains("--help"), "{short}");
        assert!(SECTIONS.iter().all(|(heading, _)| long.contains(&format!("\n{heading}:\n"))), "{long}");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
    fn configuration_md_says_what_the_flags_say() {
        const MARK: &str = "<!-- The rest is generated from the flags. -->\n";
        let (path, all) = (concat!(env!("CARGO_MANIFEST_DIR"), "/docs/configuration.md"), sources::all());
        assert_eq!(
            all.iter().find(|arg| arg.get_help_heading().is_none()).map(Arg::get_id),
            None,
            "it has no section"
        );
        let text = fs::read_to_string(path).unwrap();
        let mut right = text.split_once(MARK).expect("the page has the mark").0.to_owned() + MARK;
        for (heading, names) in SECTIONS {
            write!(right, "\n## {heading}\n\n| flag | default | meaning |\n| --- | --- | --- |\n").unwrap();
            for name in names.split(' ') {
                let arg = all.iter().find(|arg| arg.get_long() == Some(name)).unwrap();
                let help = arg.get_help().unwrap().to_string();
                let (about, default) = help.rsplit_once(" [default: ").unwrap_or((&help, ""));
                let choices: Vec<_> =
                    arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
                let value = match arg.get_value_names() {
                    _ if !arg.get_action().takes_values() => String::new(),
                    Some([value]) if choices.is_empty() => format!(" {value}"),
                    _ => format!(" {}", choices.join("\\|")),
                };
                writeln!(right, "| `--{name}{value}` | {} | {about} |", default.trim_end_matches(']'))
                    .unwrap();
            }
        }
        if std::env::var_os("BLESS").is_some() {
            return fs::write(path, &right).unwrap();
        }
        assert!(
            text == right,
            "docs/configuration.md is not what the flags say: BLESS=1 cargo test --lib configuration_md writes it"
        );
    }
}
