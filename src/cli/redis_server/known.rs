//! The directives of Redis and Valkey that are not applied: those without an effect here, and those that are refused.

use super::directives::{Directive, Directives};
use crate::{error::Result, glob};

/// These directives tune what this server lacks or decides itself. None of them affects access or durability.
const WITHOUT_EFFECT: &str = "\
    active-defrag-* active-expire-effort activedefrag activerehashing always-show-logo \
    aof-disable-auto-gc aof-rewrite-* aof-timestamp-enabled aof-use-rdb-preamble array-* auto-aof-rewrite-* *cpulist bind-source-addr \
    client-output-buffer-limit client-query-buffer-limit cluster-* crash-* disable-thp dual-channel-replication-enabled \
    dynamic-hz enable-debug-command enable-module-command enable-protected-configs events-per-io-thread \
    extended-redis-compatibility hash-max-* hash-seed hide-user-data-from-log hll-sparse-max-bytes hz ignore-warnings \
    io-threads-do-reads jemalloc-bg-thread key-memory-histograms latency-tracking* lazyfree-* lfu-* list-compress-depth \
    list-max-* locale-collate log-format log-timestamp-format lookahead lua-* masterauth masteruser max-new-* \
    maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples min-*-max-lag mptcp no-appendfsync-on-rewrite \
    oom-score-adj* prefetch-batch-max-size primaryauth primaryuser proc-title-template propagation-error-behavior \
    rdb-* rdbchecksum rdbcompression rdma-* repl-* replica-* sanitize-dump-payload set-max-* set-proc-title \
    shutdown-* slave-* slot-migration-* slowlog-entry-* stop-writes-on-bgsave-error stream-* syslog-* tcp-backlog \
    tcp-keepalive tls-auto-reload-interval tls-client-* tls-cluster tls-dh-params-file tls-prefer-server-ciphers \
    tls-replication tls-session-* tracking-table-max-keys vset-* zset-max-*";

/// Each row has directive names, the one value that is accepted because it has no effect, and the reason for refusing others.
const REFUSED: [(&str, &str, &str); 10] = [
    (
        "replicaof slaveof",
        "no one",
        "to take over from a Redis, run `emberkeep import --follow`; for copies, form a replica set (docs/replication.md)",
    ),
    (
        "cluster-enabled sentinel",
        "no",
        "replica sets and clusters are formed with --peers and --join (docs/replication.md)",
    ),
    (
        "min-replicas-to-write min-slaves-to-write",
        "0",
        "form a replica set, which acknowledges a write when a majority has it (docs/replication.md)",
    ),
    ("loadmodule", "", "this server has no modules"),
    ("unixsocketgroup", "", "give the directory of the socket that group, with the setgid bit"),
    ("tls-protocols", "tlsv1.2 tlsv1.3", "this server always offers TLS 1.2 and 1.3"),
    (
        "tls-ciphers tls-ciphersuites tls-ca-cert-dir tls-key-file-pass",
        "",
        "TLS takes a certificate, a key without a passphrase and a CA file, and chooses its ciphers",
    ),
    ("tls-auth-clients-user", "off", "a certificate does not log a user in"),
    ("import-mode", "no", "`emberkeep import --follow` begins import mode"),
    ("rdma-port socket-mark-id", "0", "this server lacks it"),
];

/// How the log names a directive without an effect. A wildcard also accepts a name that has a password stuck to it.
pub(super) fn label(Directive { name, words, place }: &Directive) -> String {
    let is_plain =
        name.len() <= 60 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_plain && !words.is_empty() { name.clone() } else { format!("({place})") }
}

/// Succeeds if the directive may stay without an effect.
pub(super) fn check(directive: &Directive, all: &Directives, has_tls: bool) -> Result<()> {
    let is_among = |patterns: &str| {
        patterns.split(' ').any(|pattern| glob::matches(pattern.as_bytes(), directive.name.as_bytes()))
    };
    match REFUSED.iter().find(|(names, ..)| is_among(names)) {
        _ if !has_tls
            && is_among(
                "tls-cert-file tls-key-file tls-ca-cert-* tls-auth-clients* tls-protocols tls-cipher*",
            ) =>
        {
            Ok(())
        }
        _ if !has_tls
            && is_among("tls-replication tls-cluster")
            && directive.choice(&["yes", "no"])? == "yes" =>
        {
            Err(directive.refuse("it needs tls-port, which encrypts the links between nodes too"))
        }
        Some((_, neutral, _)) if directive.words.join(&b' ').eq_ignore_ascii_case(neutral.as_bytes()) => {
            Ok(())
        }
        Some((.., why)) => Err(directive.refuse(why)),
        None if is_among(WITHOUT_EFFECT) || is_among("databases tls-ca-cert-file appendfsync") => Ok(()),
        None => {
            let lists = REFUSED
                .iter()
                .map(|(names, ..)| *names)
                .chain([WITHOUT_EFFECT, "include rename-command user"]);
            let names = lists.flat_map(|names| names.split(' ')).filter(|name| !name.contains('*'));
            Err(directive.unknown(names.map(str::to_owned).chain(all.used_names())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::ROWS;

    #[test]
    fn the_directive_of_a_setting_is_listed_nowhere_else() {
        let lists = REFUSED.iter().map(|(names, ..)| *names).chain([WITHOUT_EFFECT]);
        let mut listed = Vec::from_iter(lists.flat_map(|names| names.split(' ')));
        for (name, _) in ROWS.iter().filter_map(|row| row.directive) {
            assert!(!listed.contains(&name), "{name}");
            listed.push(name);
        }
    }
}
