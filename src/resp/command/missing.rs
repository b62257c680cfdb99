//! Commands of redis-server that are deliberately not supported, with the explanation that a client gets.

/// The explanations, each with its commands.
pub(crate) static MISSING: &[(&str, &[&str])] = &[
    (
        "it has no counterpart in this server",
        &["failover", "debug", "pfdebug", "pfselftest", "restore-asking"],
    ),
    (
        "this server does not replicate as Redis does: `emberkeep export FILE.rdb` writes a dump file",
        &["psync"],
    ),
];

/// The name and the explanation, if the command is in the list.
pub(crate) fn why_not(name: &[u8]) -> Option<(&'static str, &'static str)> {
    let lower = name.to_ascii_lowercase();
    let of = |names: &[&'static str]| names.iter().find(|known| known.as_bytes() == lower).copied();
    MISSING.iter().find_map(|(what, names)| Some((of(names)?, *what)))
}

/// Further commands of Redis 8.8 and Valkey 9.1, and further subcommands of ours.
const OTHERS: [(&str, &str); 8] = [
    (
        "",
        "clusterscan hotkeys trimslots xcfgset xidmprecord vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem \
          vsetattr vsim arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop \
          arring arscan arseek arset",
    ),
    ("client", "capa import-source"),
    (
        "cluster",
        "addslots addslotsrange bumpepoch cancelslotmigrations count-failure-reports delslots delslotsrange failover flushslot \
                 flushslots forget getslotmigrations links meet migrateslots migration myshardid replicate reset saveconfig \
                 set-config-epoch setslot slot-stats syncslots",
    ),
    ("command", "getkeysandflags"),
    ("latency", "graph"),
    ("memory", "malloc-stats"),
    ("module", "load loadex unload"),
    ("script", "debug"),
];

const MODULES: [&str; 8] = ["bf", "cf", "cms", "ft", "json", "tdigest", "topk", "ts"];

/// Whether other servers have this `command` or `command|subcommand`, and this one lacks it. An ACL rule may name it.
pub(crate) fn is_missing(name: &str) -> bool {
    let (command, word) = name.split_once('|').unwrap_or((name, ""));
    let is_listed = |parent, name| {
        OTHERS.iter().any(|(of, names)| *of == parent && names.split(' ').any(|known| known == name))
    };
    let is_of_module =
        command.split_once('.').is_some_and(|(module, name)| !name.is_empty() && MODULES.contains(&module));
    is_of_module
        || why_not(command.as_bytes()).is_some()
        || is_listed("", command)
        || is_listed(command, word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::command::table::find;

    #[test]
    fn what_is_missing_on_purpose_has_a_reason_and_is_missing() {
        for (reason, names) in MISSING {
            for name in *names {
                assert!(find(name.as_bytes()).is_none(), "{name}");
                assert_eq!(why_not(name.to_uppercase().as_bytes()), Some((*name, *reason)), "{name}");
            }
        }
        assert_eq!(why_not(b"nonsense"), None);
    }
}
