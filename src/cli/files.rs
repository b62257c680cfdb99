//! The limit of open files: raised as far as the system permits, with a part reserved for the log.
//!
//! A connection is an open file, and so is a segment of the log. If clients could use up the limit, the
//! next segment could not be opened, and the log would stop: a few idle clients would end the server.
//!
//! Not here: what happens to connections above their limit (`net::port`).

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::{net::tunnel::OPENING_MAX, settings::Config};

/// Files reserved for the log, snapshots, exports, replicas (six files each), and connections that are being refused.
const KEPT: usize = 224;
/// Files reserved for each serving thread: its runtime waits for events in several files.
const KEPT_PER_THREAD: usize = 4;
/// `OPEN_MAX` of macOS, which reports an unlimited maximum but may refuse more than this.
const PORTABLE_MAX: u64 = 10_240;

/// Raises the limit of this process to its maximum. If that is too low, lowers the limits of connections.
pub(super) fn fit(config: &mut Config) {
    let allowed = raise();
    let (http, resp, kept) = wanted(config);
    let Some(shares) = shares(allowed, kept, http, resp) else { return };
    let each = files_per_client(config);
    let clients = (shares.1 / each).max(1);
    config.http.connections_max = shares.0;
    if let Some(resp) = &mut config.resp {
        resp.connections_max = clients;
    }
    tracing::warn!(
        "this process may have only {allowed} open files, so it accepts fewer connections: {} of HTTP instead of \
         {http}, {clients} of the Redis protocol instead of {}; for all of them, raise the limit to {} (ulimit -n, \
         LimitNOFILE)",
        shares.0,
        resp / each,
        http + resp + kept
    );
}

/// The number of files that this process may have open, and the number that all connections of these settings need.
pub(super) fn allowed_and_needed(config: &Config) -> (usize, usize) {
    let (http, resp, kept) = wanted(config);
    (raise(), http + resp + kept)
}

/// Files for HTTP connections, for Redis connections, and for everything else.
fn wanted(config: &Config) -> (usize, usize, usize) {
    let resp = config.resp.as_ref();
    let threads = config.http.threads + resp.map_or(0, |resp| resp.threads);
    let connections = (config.http.connections_max, resp.map_or(0, |resp| resp.connections_max));
    let opening = config.primary_port.map_or(0, |_| OPENING_MAX);
    (connections.0, connections.1 * files_per_client(config), KEPT + opening + KEPT_PER_THREAD * threads)
}

/// A client of `--primary-port` may also have a tunnel.
fn files_per_client(config: &Config) -> usize {
    1 + usize::from(config.primary_port.is_some())
}

/// Raises the limit of open files to its maximum, and returns it.
fn raise() -> usize {
    raise_by(getrlimit(Resource::Nofile), |limit| setrlimit(Resource::Nofile, limit).is_ok())
}

/// Returns the highest limit that `set` accepts. No number means no limit.
fn raise_by(Rlimit { current, maximum }: Rlimit, set: impl Fn(Rlimit) -> bool) -> usize {
    let candidates = [maximum, current.map(|files| files.max(PORTABLE_MAX))];
    let allowed = candidates.into_iter().find(|&current| set(Rlimit { current, maximum })).unwrap_or(current);
    allowed.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

/// The numbers of HTTP and Redis connections that fit into `allowed` files, in proportion to their settings; `None`
/// if all fit.
fn shares(allowed: usize, kept: usize, http: usize, resp: usize) -> Option<(usize, usize)> {
    let room = allowed.saturating_sub(kept);
    let wanted = http + resp;
    if wanted <= room {
        return None;
    }
    let share = |of: usize| (of * room / wanted).max(1);
    Some((share(http), share(resp)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_rises_where_the_reported_maximum_is_refused() {
        let start = Rlimit { current: Some(256), maximum: None };
        assert_eq!(raise_by(start, |limit| limit.current.is_some_and(|files| files <= 24_576)), 10_240);
        assert_eq!(raise_by(start, |_| true), usize::MAX);
        assert_eq!(raise_by(start, |_| false), 256);
    }

    #[test]
    fn connections_leave_files_for_the_log() {
        assert_eq!(shares(usize::MAX, KEPT, 4096, 10_000), None);
        assert_eq!(shares(4096 + 10_000 + KEPT, KEPT, 4096, 10_000), None);
        for allowed in [300, 1024, 4096, 4096 + 10_000 + KEPT - 1] {
            let (http, resp) = shares(allowed, KEPT, 4096, 10_000).unwrap();
            assert!(http + resp <= allowed - KEPT, "allowed={allowed}");
            assert!(http + resp + 2 >= allowed - KEPT && resp > 2 * http, "allowed={allowed}");
        }
        assert_eq!(shares(1024, KEPT, 4096, 0).unwrap().0, 1024 - KEPT);
    }

    #[test]
    fn each_port_keeps_at_least_one_connection() {
        assert_eq!(shares(3, KEPT, 4096, 10_000), Some((1, 1)));
    }
}
