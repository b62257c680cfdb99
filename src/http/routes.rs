//! All endpoints, one row each. A new one needs a row here and a function. A test generates `docs/http.md` from the rows.
//!
//! A handler refuses unknown parameters (`Query::parse`). A handler that writes passes its `Written` to `headers::put_written`.
//! `service` then holds the reply until the write has reached its durability level.

use std::{pin::Pin, sync::Arc};

use axum::{
    extract::Request as HttpRequest,
    handler::Handler,
    http::{HeaderValue, Method, header},
    response::{IntoResponse, Response},
};
use hyper::body::Incoming;

use super::{
    App, api_keys, batch, cluster, compat, config, durability,
    error::{
        self,
        Dialect::{self, Compat, Problem},
    },
    explain, history, hot_keys, listing, log, metrics, probes, replica_set, replication, snapshots, stats,
    status, ui, values, watch,
};
use crate::{
    name,
    node::{access::Right, error::Result, traffic::Endpoint},
};

/// An endpoint.
pub(super) struct Route {
    pub(super) method: Method,
    /// The handler parses the path from the first brace on.
    pub(super) path: &'static str,
    pub(super) terms: Terms,
    run: Run,
    #[cfg_attr(not(test), expect(dead_code, reason = "for docs/http.md, which a test writes"))]
    pub(super) summary: &'static str,
    /// A command that works on a new server after the commands of the earlier rows. May be empty.
    #[cfg_attr(not(test), expect(dead_code, reason = "for docs/http.md, which a test writes"))]
    pub(super) example: &'static str,
}

type Run = fn(HttpRequest, Arc<App>) -> Pin<Box<dyn Future<Output = Response> + Send>>;

impl Route {
    fn is_at(&self, path: &str) -> bool {
        match self.path.split_once('{') {
            Some((prefix, _)) => path.starts_with(prefix),
            None => self.path == path,
        }
    }
}

/// What applies to a request before its handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    pub(super) does: Does,
    /// The right that the client's key must have.
    pub(super) needs: Right,
    /// The format of errors.
    pub(super) errors: Dialect,
    pub(super) within: Within,
}

/// The deadline for the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Within {
    /// The deadline of a request.
    Request,
    /// The deadline of an export, which continues if the client disconnects.
    Export,
    /// The deadline of a request for the begin of the reply, which then has no end.
    Stream,
}
use Within::{Export, Request, Stream};

/// What a request does. This determines which node answers, and whether a page of another site may send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Does {
    /// Reads entries. Any node answers, but with the consistency level QUORUM or ALL only the primary does.
    Read,
    /// Changes entries: only the primary does.
    Write,
    /// Changes the members of the replica set, its primary, or the sets of the cluster: only the primary does.
    Arrange,
    /// Reports on this node.
    Report,
    /// Changes this node, or writes to its disk.
    Operate,
    /// Serves other nodes and backups.
    Peer,
}
use Does::{Arrange, Operate, Peer, Read, Report, Write};

impl Does {
    /// Pages of other sites may not send such a request.
    pub(super) fn changes_state(self) -> bool {
        matches!(self, Write | Arrange | Operate)
    }
}

macro_rules! routes {
    ($($method:ident $path:expr, $does:ident $needs:ident $errors:ident $within:ident $run:path, $summary:literal $example:literal;)*) => {
        pub(super) static ROUTES: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            terms: Terms { does: $does, needs: Right::$needs, errors: $errors, within: $within },
            run: |request, app| Handler::call($run, request, app),
            summary: $summary,
            example: $example,
        }),*];
    };
}

// method path, does needs errors within handler, summary example
routes! {
    PUT "/v1/keys/{*key}", Write Writer Problem Request values::put, "Stores the body under a key. The entry never expires, unless `?ttl=` or `?expires_at=` is given; `?keepttl=true` keeps the deadline of the old entry." "curl -X PUT -d hello localhost:8080/v1/keys/greeting?ttl=1h";
    GET "/v1/keys/{*key}", Read Reader Problem Request values::get, "Returns the bytes of a value." "curl localhost:8080/v1/keys/greeting";
    HEAD "/v1/keys/{*key}", Read Reader Problem Request values::head, "Returns the headers of a value: version, time to live, type." "curl -I localhost:8080/v1/keys/greeting";
    DELETE "/v1/keys/{*key}", Write Writer Problem Request values::delete, "Deletes a key." "curl -X DELETE localhost:8080/v1/keys/greeting";
    PUT "/v1/keys64/{*key}", Write Writer Problem Request values::put, "The same, with the key in base64url, so that it can have any bytes." "curl -X PUT -d hello localhost:8080/v1/keys64/_wAB";
    GET "/v1/keys64/{*key}", Read Reader Problem Request values::get, "" "curl localhost:8080/v1/keys64/_wAB";
    HEAD "/v1/keys64/{*key}", Read Reader Problem Request values::head, "" "curl -I localhost:8080/v1/keys64/_wAB";
    DELETE "/v1/keys64/{*key}", Write Writer Problem Request values::delete, "" "curl -X DELETE localhost:8080/v1/keys64/_wAB";
    GET "/v1/keys", Read Reader Problem Request listing::list, "Lists the keys that begin with `?prefix=`, with length, version, deadline and type. `&limit=` is the number of keys per page: 100 by default, at most 1000. `&cursor=` with the `cursor` of the previous reply returns the next page; after the last page it is null." "curl 'localhost:8080/v1/keys?prefix=a&limit=10'";
    GET "/v1/explain/{*key}", Read Reader Problem Request explain::explain, "Explains why a key is gone: `expired`, `evicted` (and because of which limit), `deleted`, or `never_seen` as far back as the log reaches. The reply also has the explanation as a sentence." "curl localhost:8080/v1/explain/greeting";
    GET "/v1/explain64/{*key}", Read Reader Problem Request explain::explain, "" "curl localhost:8080/v1/explain64/_wAB";
    GET "/v1/watch", Read Reader Problem Stream watch::watch, "Streams changes as server-sent events. [More](#follow-changes)." "";
    POST "/v1/batch", Write Writer Problem Request batch::run, "Runs up to 10,000 operations: `get`, `put` with `value` or `value64`, `ttl`, `if_version` and `if_absent`, and `delete`. The reply is 200 with `{\"results\":[…]}`. Each result has its own `status`, and `code` and `detail` if the operation failed. A batch is not a transaction: each operation succeeds or fails on its own." "curl -d '{\"ops\":[{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"},{\"op\":\"get\",\"key\":\"a\"}]}' localhost:8080/v1/batch";
    GET "/set", Write Writer Compat Request compat::set_by_query, "Stores text." "curl 'localhost:8080/set?key=user:123&value=John'";
    POST "/set", Write Writer Compat Request compat::set_by_body, "Stores a value from JSON." "curl -d '{\"key\":\"user:123\",\"value\":\"John Doe\",\"ttl\":3600}' localhost:8080/set";
    GET "/get", Read Reader Compat Request compat::get, "Returns a value, or a JSON object with the value, its version and time to live if the client accepts JSON." "curl localhost:8080/get?key=user:123";
    POST "/delete", Write Writer Compat Request compat::delete, "Deletes a key." "curl -X POST localhost:8080/delete?key=user:123";
    DELETE "/delete", Write Writer Compat Request compat::delete, "The same." "";
    GET "/save", Operate Admin Compat Export compat::save, "Exports all databases into a file in the data directory." "curl localhost:8080/save";
    POST "/save", Operate Admin Compat Export compat::save, "The same; `{\"file\":NAME}` names the file." "curl -X POST localhost:8080/save";
    GET "/load", Write Admin Compat Export compat::load, "Loads an exported file into the cache. Replaces the values that were written since." "curl localhost:8080/load";
    POST "/load", Write Admin Compat Export compat::load, "The same; `{\"file\":NAME}` names the file." "curl -X POST localhost:8080/load";
    GET "/", Report Anyone Compat Request status::root, "Returns a short text about this server. Redirects browsers to `/ui`." "curl localhost:8080/";
    GET "/ui", Report Anyone Problem Request ui::get, "The dashboard for a browser: safety of the data, nodes, load, keys." "";
    GET "/ui/{file}", Report Anyone Problem Request ui::get, "Its files." "";
    GET "/health", Report Anyone Compat Request status::health, "Whether data is safe and served; 503 if not." "curl localhost:8080/health";
    GET "/livez", Report Anyone Problem Request probes::livez, "200 while the process is alive, even while it loads data." "curl localhost:8080/livez";
    GET "/readyz", Report Anyone Problem Request probes::readyz, "200 if this node can serve clients; 503 while it loads data or shuts down, if its log has stopped, or if it is [cut off from its replica set](cluster.md#status). `?verbose` lists the reasons." "curl localhost:8080/readyz?verbose";
    GET "/stats", Report Reader Compat Request status::stats, "Counters, in one list." "curl localhost:8080/stats";
    GET "/v1/stats", Report Reader Problem Request stats::stats, "Counters in groups, and the use of memory." "curl localhost:8080/v1/stats";
    GET "/metrics", Report Reader Compat Request metrics::text, "All metrics, for Prometheus; [what they mean](metrics.md)." "curl localhost:8080/metrics";
    GET "/metrics/json", Report Reader Compat Request metrics::json, "The same as JSON, with quantiles." "curl localhost:8080/metrics/json";
    GET "/v1/hotkeys", Report Reader Problem Request hot_keys::list, "The most frequently read keys on this node, with their share of the reads in the last 10 to 20 seconds. The share is estimated from a sample of the reads. In that sample, the true share is lower by at most `error`." "curl localhost:8080/v1/hotkeys";
    GET "/v1/history", Report Reader Problem Request history::history, "Statistics for each of the last 900 seconds, oldest first: requests, errors, latencies, hits, evictions, memory." "curl localhost:8080/v1/history";
    GET "/v1/slow", Report Admin Problem Request history::slow, "Requests of both ports that took longer than 10 ms, the newest first." "curl localhost:8080/v1/slow";
    GET "/v1/config", Report Reader Problem Request config::get, "The settings." "curl localhost:8080/v1/config";
    PATCH "/v1/config", Operate Admin Problem Request config::patch, "Changes settings until the next restart, all or none: `eviction`, `max_memory`, `fsync_interval`, `rate_limit`, `log_level`. A replica set [keeps the first two](cluster.md#settings-of-the-set) for all its nodes." "curl -X PATCH -d '{\"eviction\":\"lru\"}' localhost:8080/v1/config";
    GET "/v1/durability", Report Reader Problem Request durability::durability, "What is on the disk, and what a crash now would lose." "curl localhost:8080/v1/durability";
    POST "/v1/snapshots", Operate Admin Problem Export snapshots::create, "Takes a snapshot, and replies when it is verified. `?wait=true` is required." "curl -X POST localhost:8080/v1/snapshots?wait=true";
    GET "/v1/replication", Report Reader Problem Request replication::get, "The role of this node, its primary, its replicas, and their lag." "curl localhost:8080/v1/replication";
    GET "/v1/api-keys", Report Admin Problem Request api_keys::list, "Lists the API keys of clients, without their secrets." "curl localhost:8080/v1/api-keys";
    POST "/v1/api-keys", Write Admin Problem Request api_keys::add, "Creates an API key. Only this reply contains the secret." "";
    DELETE "/v1/api-keys/{name}", Write Admin Problem Request api_keys::revoke, "Revokes an API key, by its name or id." "";
    POST "/v1/promote", Operate Admin Problem Request replication::promote, "Promotes this replica to primary." "";
    GET name::REDIS_MANUAL_PATH, Report Anyone Problem Request status::redis_manual, "What the Redis port supports." "curl localhost:8080/docs/redis";
    GET "/v1/log", Peer Admin Problem Request log::log, "The log, for replicas and backups." "";
    GET "/v1/log/status", Peer Admin Problem Request log::status, "The data set and the log position of this node." "";
    GET "/v1/log/snapshot", Peer Admin Problem Request log::snapshot, "The description of a snapshot." "";
    GET "/v1/log/snapshot/{begin}/{file}", Peer Admin Problem Request log::file, "A file of a snapshot." "";
    POST "/v1/log/backup", Peer Admin Problem Request log::backup, "A backup is complete. The node keeps its time, for the metric." "";
    POST "/v1/log/successor", Peer Admin Problem Request log::successor, "Another node was promoted, so this one stops taking writes." "";
    GET "/cluster/status", Report Reader Compat Request replica_set::status, "The members of the replica set with state and lag, its primary, and whether writes can commit. A single node lists itself." "";
    POST "/cluster/nodes", Arrange Admin Problem Export replica_set::add, "Adds the node at `?url=` to the replica set. It replaces the node `&replaces=`, or else the one with the same name or address. Replies when the new node has the data and votes." "";
    DELETE "/cluster/nodes/{name}", Arrange Admin Problem Export replica_set::remove, "Removes a node from the replica set, by its name." "";
    POST "/cluster/primary", Arrange Admin Problem Request replica_set::transfer, "Makes the node `?name=` the primary of the replica set, without losing writes. Replies when that is done." "";
    POST "/cluster/sets/{number}", Arrange Admin Problem Request cluster::weigh, "Changes the share of the keys that a replica set has. With `?weight=2` it has twice as many as with `1`. With `0` all its keys move to other sets, and then it can be stopped." "";
    DELETE "/cluster/sets/{number}", Arrange Admin Problem Request cluster::forget, "Removes a replica set that has lost all its disks. The entries that only it had are lost. Refused while the set answers." "";
    GET "/v1/cluster/link", Peer Admin Problem Request cluster::link, "A connection for requests between replica sets." "";
    GET "/v1/set/hello", Peer Admin Problem Request replica_set::hello, "Describes this node to nodes that want to form a replica set with it." "";
    GET "/v1/set/link", Peer Admin Problem Request replica_set::link, "A connection for requests between the members of a replica set." "";
}

/// The endpoint of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// The index of its row; the number of rows if no row matches.
    pub(super) row: usize,
    /// The path in the row; `none` if no row has it.
    pub(super) path: &'static str,
    pub(super) terms: Terms,
    /// Reads a message and returns the request that it stands for, after the client was checked. `None`: the request is complete.
    pub(super) unpack: Option<Unpack>,
}

pub(super) type Unpack =
    for<'a> fn(&'a App, HttpRequest<Incoming>) -> Pin<Box<dyn Future<Output = Result<HttpRequest>> + 'a>>;

impl Place {
    /// Runs the handler of the row.
    pub(super) async fn run(self, request: HttpRequest, app: Arc<App>) -> Response {
        match ROUTES.get(self.row) {
            Some(route) => (route.run)(request, app).await,
            None => self.refuse(&request),
        }
    }

    fn refuse(self, request: &HttpRequest) -> Response {
        let of_path = || ROUTES.iter().filter(|route| route.path == self.path).map(|route| &route.method);
        if of_path().next().is_none() {
            return error::no_route(request.uri()).into_response();
        }
        let mut response = error::no_method(request.method()).into_response();
        let mut allowed: Vec<&str> = of_path().map(Method::as_str).collect();
        if allowed.contains(&"GET") && !allowed.contains(&"HEAD") {
            allowed.push("HEAD");
        }
        let allowed = HeaderValue::try_from(allowed.join(",")).expect("methods are letters");
        response.headers_mut().insert(header::ALLOW, allowed);
        response
    }
}

/// Finds the endpoint of a request, also if no row matches.
pub(super) fn place(method: &Method, path: &str) -> Place {
    let of_path = || ROUTES.iter().enumerate().filter(|(_, route)| route.is_at(path));
    let takes = |method: &Method| of_path().find(|(_, route)| route.method == *method);
    // A GET row also answers HEAD, unless HEAD has its own row.
    match takes(method).or_else(|| (method == Method::HEAD).then(|| takes(&Method::GET))?) {
        Some((row, route)) => Place { row, path: route.path, terms: route.terms, unpack: None },
        None => {
            let known = of_path().next().map(|(_, route)| (route.path, route.terms.errors));
            let (path, errors) = known.unwrap_or(("none", Problem));
            Place { row: ROUTES.len(), path, terms: unknown(method, errors), unpack: None }
        }
    }
}

/// The endpoints by which requests are counted: all rows, and one more for requests that match no row.
pub(super) fn endpoints() -> Vec<Endpoint> {
    let row = |route: &'static Route| Endpoint {
        method: route.method.as_str(),
        path: route.path,
        is_data: matches!(route.terms.does, Read | Write),
    };
    ROUTES.iter().map(row).chain([Endpoint { method: "other", path: "other", is_data: false }]).collect()
}

fn unknown(method: &Method, errors: Dialect) -> Terms {
    Terms {
        does: if method.is_safe() { Report } else { Operate },
        needs: Right::Reader,
        errors,
        within: Request,
    }
}

#[cfg(test)]
mod tests {
    use std::{fmt::Write as _, fs};

    use super::*;

    #[test]
    fn each_request_has_the_terms_of_its_row() {
        let terms = |method: Method, path| place(&method, path).terms;
        let does = |method, path| terms(method, path).does;
        assert_eq!(does(Method::GET, "/v1/keys/a/b"), Read);
        assert_eq!(does(Method::PUT, "/v1/keys/"), Write);
        assert_eq!(does(Method::GET, "/set"), Write);
        assert_eq!(does(Method::HEAD, "/set"), Write, "a GET also answers HEAD");
        let of_head = place(&Method::HEAD, "/v1/keys/a").row;
        assert_eq!(ROUTES[of_head].method, Method::HEAD, "a HEAD of its own comes first");
        assert_eq!(does(Method::GET, "/v1/log/snapshot/7/0"), Peer);
        assert_eq!(does(Method::POST, "/nonsense"), Operate);
        assert_eq!(terms(Method::PUT, "/stats").errors, Compat, "the style is that of the path");
        assert_eq!(
            [terms(Method::POST, "/save"), terms(Method::GET, "/get")].map(|terms| terms.within),
            [Export, Request]
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
    fn http_md_says_what_the_rows_say() {
        const ENDPOINTS: &str = "## Endpoints\n\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/http.md");
        let text = fs::read_to_string(path).unwrap();
        let (by_hand, _) = text.split_once(ENDPOINTS).expect("the page has this section");
        let mut right = by_hand.to_owned() + ENDPOINTS;
        for Route { method, path, terms, summary, example, .. } in ROUTES {
            if terms.does == Peer {
                continue;
            }
            let path = path.replace("{*key}", "KEY");
            let summary = if summary.is_empty() { "As above." } else { summary };
            write!(right, "### {method} {path}\n\n{summary}\n\n").unwrap();
            if !example.is_empty() {
                write!(right, "```sh\n{example}\n```\n\n").unwrap();
            }
        }
        right.truncate(right.trim_end().len());
        right.push('\n');
        if std::env::var_os("BLESS").is_some() {
            return fs::write(path, &right).unwrap();
        }
        assert!(
            text == right,
            "docs/http.md is not what the rows say: BLESS=1 cargo test --lib http_md writes it"
        );
    }
}
