//! Commands of redis-server that are deliberately not supported, with the explanation that a client gets.

/// The explanations, each with its commands.
pub static MISSING: &[(&str, &[&str])] = &[
    (
        "it has no counterpart in this server, which has no modules",
        &[
            "migrate",
            "module",
            "failover",
            "debug",
            "shutdown",
            "lolwut",
            "pfdebug",
            "pfselftest",
            "restore-asking",
        ],
    ),
    (
        "this server does not replicate as Redis does: `emberkeep export FILE.rdb` writes a dump file",
        &["psync"],
    ),
];

/// The name and the explanation, if the command is in the list.
pub fn why_not(name: &[u8]) -> Option<(&'static str, &'static str)> {
    let lower = name.to_ascii_lowercase();
    let of = |names: &[&'static str]| names.iter().find(|known| known.as_bytes() == lower).copied();
    MISSING.iter().find_map(|(what, names)| Some((of(names)?, *what)))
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
