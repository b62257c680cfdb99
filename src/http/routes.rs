//! All endpoints, one row each. The router, `/openapi.json` and `docs/http.md` are made from the rows.
//!
//! A handler refuses unknown parameters (`Query::parse`). A handler that writes passes its `Written` to `headers::put_written`.
//! The layer `dispatch` then holds the reply until the write has reached its levels.

use axum::{extract::Request as HttpRequest, http::Method, response::Response};

use super::{
    admin::{
        api_keys, cluster, config, durability, exports, history, hot_keys, metrics, probes, replica_set,
        replication, snapshots, stats, status, zone_routes,
    },
    api::{batch, compat, explain, listing, updates, values, watch},
    endpoint::{Policy, Route, Subject, Timeout},
    message::{
        error::{Dialect, Result},
        json::json_reply,
        query::Query,
    },
    openapi,
    peer::{links, log},
    ui,
};
use crate::{
    name,
    node::{access::Right, traffic::Endpoint},
    service::call::Kind,
};

macro_rules! routes {
    ($($method:ident $path:expr, $kind:ident $subject:ident $needs:ident $errors:ident $timeout:ident $handler:path,
        [$($parameter:ident)*] [$($body:ident)?] [$($status:literal $reply:ident)*], $summary:literal $example:literal;)*) => {
        pub(super) static ROUTES: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            policy: Policy { kind: Kind::$kind, subject: Subject::$subject, needs: Right::$needs, errors: Dialect::$errors, timeout: Timeout::$timeout },
            handler: |request, app| axum::handler::Handler::call($handler, request, app),
            parameters: &[$(stringify!($parameter)),*],
            body: concat!($(stringify!($body))?),
            replies: &[$(($status, stringify!($reply))),*],
            summary: $summary,
            example: $example,
        }),*];
    };
}

// method path, kind subject needs errors timeout handler, [parameters] [body] [replies], summary example
routes! {
    PUT "/v1/keys/{*key}", Write Path Writer Problem Request values::put, [db ttl expires_at keepttl if_match if_none_match] [Value] [201 Written 204 Written], "Stores the body under a key. The entry never expires, unless `?ttl=` or `?expires_at=` is given; `?keepttl=true` keeps the deadline of the old entry." "curl -X PUT -d hello localhost:8080/v1/keys/greeting?ttl=1h";
    GET "/v1/keys/{*key}", Read Path Reader Problem Request values::get, [db cursor page_limit if_match if_none_match] [] [200 Value 304 Empty], "Returns the bytes of a value, or a page of a [collection](#collections)." "curl localhost:8080/v1/keys/greeting";
    HEAD "/v1/keys/{*key}", Read Path Reader Problem Request values::head, [db cursor page_limit if_match if_none_match] [] [200 Empty 304 Empty], "Returns the headers of a value: version, time to live, type." "curl -I localhost:8080/v1/keys/greeting";
    PATCH "/v1/keys/{*key}", Write Path Writer Problem Request updates::touch, [db ttl expires_at if_match if_none_match] [] [204 Written], "Changes only the TTL of a key of any type, to `?ttl=` or `?expires_at=`. `?ttl=none` removes it. The key gets a new version." "curl -X PATCH localhost:8080/v1/keys/greeting?ttl=2h";
    DELETE "/v1/keys/{*key}", Write Path Writer Problem Request values::delete, [db if_match if_none_match] [] [204 Written], "Deletes a key." "curl -X DELETE localhost:8080/v1/keys/greeting";
    PUT "/v1/keys64/{*key}", Write Path Writer Problem Request values::put, [db ttl expires_at keepttl if_match if_none_match] [Value] [201 Written 204 Written], "The same, with the key in base64url, so that it can have any bytes." "curl -X PUT -d hello localhost:8080/v1/keys64/_wAB";
    GET "/v1/keys64/{*key}", Read Path Reader Problem Request values::get, [db cursor page_limit if_match if_none_match] [] [200 Value 304 Empty], "" "curl localhost:8080/v1/keys64/_wAB";
    HEAD "/v1/keys64/{*key}", Read Path Reader Problem Request values::head, [db cursor page_limit if_match if_none_match] [] [200 Empty 304 Empty], "" "curl -I localhost:8080/v1/keys64/_wAB";
    PATCH "/v1/keys64/{*key}", Write Path Writer Problem Request updates::touch, [db ttl expires_at if_match if_none_match] [] [204 Written], "" "curl -X PATCH localhost:8080/v1/keys64/_wAB?ttl=2h";
    DELETE "/v1/keys64/{*key}", Write Path Writer Problem Request values::delete, [db if_match if_none_match] [] [204 Written], "" "curl -X DELETE localhost:8080/v1/keys64/_wAB";
    POST "/v1/incr/{*key}", Write Path Writer Problem Request updates::increment, [db by ttl expires_at] [] [200 Text], "Adds 1, or the integer `?by=`, to a counter, and returns its new value. A new counter begins at 0 and gets `?ttl=` or `?expires_at=`; an existing one keeps its TTL. The error is `wrong-type` if the value or the sum is not an integer of 64 bits." "curl -X POST 'localhost:8080/v1/incr/visits?by=5&ttl=1m'";
    POST "/v1/incr64/{*key}", Write Path Writer Problem Request updates::increment, [db by ttl expires_at] [] [200 Text], "" "curl -X POST localhost:8080/v1/incr64/_wAC";
    GET "/v1/keys", Read Listing Reader Problem Request listing::list, [db prefix prefix64 only_key pattern data_type largest limit cursor] [] [200 Keys], "Lists the keys that begin with `?prefix=`, with length, version, deadline and type. `&limit=` is the number of keys per page: 100 by default, at most 1000. `&cursor=` with the `cursor` of the previous reply returns the next page; after the last page it is null. `&match=` takes a pattern as `SCAN` does, `&type=` a type such as `string` or `zset`, and `?key=` one exact name. With `&largest=true` a page has the largest keys of the part that it has scanned. A search stops after about 25 ms, so a page can be empty although more follow. A key may be listed twice. A cursor is valid only on the node that returned it, until that restarts." "curl 'localhost:8080/v1/keys?prefix=a&limit=10'";
    GET "/v1/explain/{*key}", Read Path Reader Problem Request explain::explain, [db] [] [200 Explanation], "Explains why a key is gone: `expired`, `evicted` (and because of which limit), `deleted`, or `never_seen` as far back as the log reaches. The reply also has the explanation as a sentence." "curl localhost:8080/v1/explain/greeting";
    GET "/v1/explain64/{*key}", Read Path Reader Problem Request explain::explain, [db] [] [200 Explanation], "" "curl localhost:8080/v1/explain64/_wAB";
    GET "/v1/watch", Read Watch Reader Problem Stream watch::watch, [db prefix prefix64 since events values set last_event_id] [] [200 Events], "Streams changes as server-sent events." "";
    POST "/v1/batch", Write Batch Reader Problem Request batch::run, [db] [Batch] [200 Results], "Runs up to 10,000 operations: `get`, `put` with `value` or `value64`, `ttl`, `if_version` (a string) and `if_absent`, `delete`, `incr` with `by` and `ttl`, and `touch` with `ttl`. `key64` and `value64` are base64url without padding. A `value` that is no string is stored as JSON; a put names no other content type. The reply is 200 with `{\"results\":[…]}`. Each result has its own `status`, and `code` and `detail` if the operation failed. A batch is not a transaction: each operation succeeds or fails on its own, and needs its own permission." "curl -d '{\"ops\":[{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"},{\"op\":\"get\",\"key\":\"a\"}]}' localhost:8080/v1/batch";
    GET "/set", Write Field Writer Compat Request compat::set_by_query, [key key64 value value64 ttl] [] [200 Ok], "Stores text." "curl 'localhost:8080/set?key=user:123&value=John'";
    POST "/set", Write Field Writer Compat Request compat::set_by_body, [] [Set] [200 Ok], "Stores a value from JSON." "curl -d '{\"key\":\"user:123\",\"value\":\"John Doe\",\"ttl\":3600}' localhost:8080/set";
    GET "/get", Read Field Reader Compat Request compat::get, [key key64 cursor page_limit] [] [200 Value 304 Empty], "Returns a value, or a JSON object with the value, its version and time to live if the client accepts JSON." "curl localhost:8080/get?key=user:123";
    POST "/delete", Write Field Writer Compat Request compat::delete, [key key64] [Key] [200 Ok], "Deletes a key." "curl -X POST localhost:8080/delete?key=user:123";
    DELETE "/delete", Write Field Writer Compat Request compat::delete, [key key64] [Key] [200 Ok], "The same." "";
    GET "/save", Operate Here Admin Compat Export exports::save, [file] [] [200 Ok], "Exports all databases into a file in the data directory." "curl localhost:8080/save";
    POST "/save", Operate Here Admin Compat Export exports::save, [file] [File] [200 Ok], "The same; `{\"file\":NAME}` names the file." "curl -X POST localhost:8080/save";
    GET "/load", Write File Admin Compat Export exports::load, [file] [] [200 Ok], "Loads an exported file into the cache. Replaces the values that were written since." "curl localhost:8080/load";
    POST "/load", Write File Admin Compat Export exports::load, [file] [File] [200 Ok], "The same; `{\"file\":NAME}` names the file." "curl -X POST localhost:8080/load";
    GET "/", Report Here Anyone Compat Request status::root, [] [] [200 Text 303 Empty], "Returns a short text about this server. Redirects browsers to `/ui`." "curl localhost:8080/";
    GET "/ui", Report Here Anyone Problem Request ui::get, [] [] [200 Value], "The dashboard for a browser: safety of the data, nodes, load, keys." "";
    GET "/ui/{file}", Report Here Anyone Problem Request ui::get, [] [] [200 Value], "Its files." "";
    GET "/health", Report Here Anyone Compat Request status::health, [] [] [200 Health 503 Health], "The verdict on the whole cluster, and the checks of this node; 503 if one of those fails." "curl localhost:8080/health";
    GET "/livez", Report Here Anyone Problem Request probes::livez, [] [] [200 Text], "200 while the process is alive, even while it loads data." "curl localhost:8080/livez";
    GET "/readyz", Report Here Anyone Problem Request probes::readyz, [verbose] [] [200 Text 503 Value], "200 if this node can serve clients; 503 while it loads data or shuts down, if its log has stopped, or if it is cut off from its replica set. `?verbose` lists the reasons." "curl localhost:8080/readyz?verbose";
    GET "/stats", Report Here Reader Compat Request status::stats, [] [] [200 Report], "Counters, in one list." "curl localhost:8080/stats";
    GET "/v1/stats", Report Here Reader Problem Request stats::stats, [] [] [200 Report], "Counters in groups, and the use of memory." "curl localhost:8080/v1/stats";
    GET "/metrics", Report Here Reader Compat Request metrics::text, [] [] [200 Text], "All metrics, for Prometheus." "curl localhost:8080/metrics";
    GET "/metrics/json", Report Here Reader Compat Request metrics::json, [] [] [200 Report], "The same as JSON, with quantiles." "curl localhost:8080/metrics/json";
    GET "/v1/hotkeys", Report Here Reader Problem Request hot_keys::list, [] [] [200 Report], "The most frequently read keys on this node, with their database `db` and their share of the reads in the last 10 to 20 seconds. The share is estimated from a sample of the reads. In that sample, the true share is lower by at most `error`. `copied` says that this node answers reads of the key from a copy." "curl localhost:8080/v1/hotkeys";
    GET "/v1/history", Report Here Reader Problem Request history::history, [] [] [200 Report], "Statistics for each of the last 900 seconds, oldest first: requests, errors, latencies, hits, evictions, memory." "curl localhost:8080/v1/history";
    GET "/v1/slow", Report Here Admin Problem Request history::slow, [] [] [200 Report], "Requests of both ports that took longer than 10 ms, the newest first." "curl localhost:8080/v1/slow";
    GET "/v1/config", Report Here Reader Problem Request config::get, [] [] [200 Report], "The settings." "curl localhost:8080/v1/config";
    PATCH "/v1/config", Operate Here Admin Problem Request config::patch, [] [Config] [200 Report], "Changes settings until the next restart, all or none: `eviction`, `max_memory`, `fsync_interval`, `rate_limit`, `log_level`. A replica set keeps the first two for all its nodes. `never_evict` replaces the protected prefixes of the cluster permanently, and `max_key_size` and `max_value_size` raise its limits. These three need a request of their own." "curl -X PATCH -d '{\"eviction\":\"lru\"}' localhost:8080/v1/config";
    GET "/v1/durability", Report Here Reader Problem Request durability::durability, [] [] [200 Report], "What is on the disk, and what a crash now would lose." "curl localhost:8080/v1/durability";
    POST "/v1/snapshots", Operate Here Admin Problem Export snapshots::create, [wait] [] [201 Report], "Takes a snapshot, and replies when it is verified." "curl -X POST localhost:8080/v1/snapshots";
    GET "/v1/replication", Report Here Reader Problem Request replication::get, [] [] [200 Report], "The role of this node, its primary, its replicas, and their lag." "curl localhost:8080/v1/replication";
    GET "/v1/api-keys", Report Here Admin Problem Request api_keys::list, [] [] [200 ApiKeys], "Lists the API keys of clients, without their secrets." "curl localhost:8080/v1/api-keys";
    POST "/v1/api-keys", Write Cluster Admin Problem Request api_keys::add, [] [ApiKey] [201 NewApiKey], "Creates an API key from JSON with `name`, `role`, and optionally `prefix` and `databases`. Only this reply contains the secret." "";
    DELETE "/v1/api-keys/{name}", Write Cluster Admin Problem Request api_keys::revoke, [] [] [200 Report], "Revokes an API key, by its name or id." "";
    POST "/v1/promote", Operate Here Admin Problem Request replication::promote, [] [] [200 Report], "Promotes this replica to primary." "";
    GET name::REDIS_MANUAL_PATH, Report Here Anyone Problem Request status::redis_manual, [] [] [200 Text], "What the Redis port supports." "curl localhost:8080/docs/redis";
    GET "/openapi.json", Report Here Anyone Problem Request describe, [] [] [200 Report], "This API in OpenAPI 3.1." "curl localhost:8080/openapi.json";
    GET "/v1/log", Peer Here Admin Problem Request log::log, [] [] [], "The log, for replicas and backups." "";
    GET "/v1/log/status", Peer Here Admin Problem Request log::status, [] [] [], "The data set and the log position of this node." "";
    GET "/v1/log/snapshot", Peer Here Admin Problem Request log::snapshot, [] [] [], "The description of a snapshot." "";
    GET "/v1/log/snapshot/{begin}/{file}", Peer Here Admin Problem Request log::file, [] [] [], "A file of a snapshot." "";
    POST "/v1/log/lease", Peer Here Admin Problem Request log::lease, [] [] [], "Keeps a snapshot and the log for a running copy or backup." "";
    POST "/v1/log/backup", Peer Here Admin Problem Request log::backup, [] [] [], "A backup is complete. The node keeps its time, for the metric." "";
    POST "/v1/log/successor", Peer Here Admin Problem Request log::successor, [] [] [], "Another node was promoted, so this one stops taking writes." "";
    GET "/cluster/status", Report Here Reader Compat Request replica_set::status, [] [] [200 Report], "The members of the replica set with state and lag, its primary, and whether writes can commit. A single node lists itself." "";
    POST "/cluster/nodes", Arrange Here Admin Problem Export replica_set::add, [url replaces] [] [200 Report], "Adds the node at `?url=` to the replica set. It replaces the node `&replaces=`, or else the one with the same name or address. Replies when the new node has the data, and votes if its zone does." "";
    DELETE "/cluster/nodes/{name}", Arrange Here Admin Problem Export replica_set::remove, [] [] [200 Report], "Removes a node from the replica set, by its name." "";
    POST "/cluster/primary", Arrange Here Admin Problem Request replica_set::transfer, [name] [] [200 Report], "Makes the node `?name=` the primary of the replica set, without losing writes. Replies when that is done." "";
    POST "/cluster/sets/{number}", Arrange Cluster Admin Problem Request cluster::weigh, [weight] [] [200 Report], "Changes the share of the keys that a replica set has. With `?weight=2` it has twice as many as with `1`. With `0` all its keys move to other sets, and then it can be stopped." "";
    DELETE "/cluster/sets/{number}", Arrange Cluster Admin Problem Request cluster::forget, [] [] [200 Report], "Removes a replica set that has lost all its disks. The entries that only it had are lost. Refused while the set answers." "";
    POST "/cluster/upgrade", Arrange Here Admin Problem Export cluster::upgrade, [format_to] [] [200 Report], "Upgrades the data of all replica sets, or of a single node, to format version 2, which collections need, or to the version in `to`. Preview 2 reads only version 1, preview 3 up to 2, and release 0.2.0 up to 3. A set with a member that cannot read it or does not answer is not upgraded, and the error names it." "";
    POST "/cluster/zones", Arrange Cluster Admin Problem Request zone_routes::set, [primary voting] [] [200 Report], "Sets the zone of the primaries with `?primary=`, and the zones that vote with `&voting=a,b`; a missing one means any or all. Replies when that is stored. All sets follow it when `zones.pending` of `/cluster/status` is empty." "";
    POST "/cluster/switch", Arrange Cluster Admin Problem Request zone_routes::switch, [zone] [] [200 Report], "Makes `?zone=` the zone of the primaries, and the only voting one if it does not vote yet. No write is lost. Replies when that is stored." "";
    POST "/cluster/recover", Operate Here Admin Problem Export zone_routes::recover, [zone accept_data_loss allow_missing] [] [200 Report], "After the loss of the voting site: reports the last write of each set in `?zone=`, which must be that of this node. With `&accept_data_loss=true` the members there restart, and continue without the others." "";
    GET "/v1/cluster/link", Peer Here Admin Problem Request links::cluster_link, [] [] [], "A connection for requests between replica sets." "";
    GET "/v1/messages", Peer Here Admin Problem Request links::messages, [] [] [], "The messages of publish and subscribe, for the other nodes." "";
    GET "/v1/tunnel", Peer Here Admin Problem Request links::tunnel, [] [] [], "A connection for one Redis client of the primary port of another node." "";
    GET "/v1/set/hello", Peer Here Admin Problem Request links::hello, [] [] [], "Describes this node to nodes that want to form a replica set with it." "";
    GET "/v1/set/link", Peer Here Admin Problem Request links::set_link, [] [] [], "A connection for requests between the members of a replica set." "";
}

async fn describe(request: HttpRequest) -> Result<Response> {
    Query::parse(request.uri().query(), &[])?;
    Ok(json_reply(openapi::document(ROUTES)))
}

/// The endpoints by which requests are counted: all rows, and one more for requests that match no row.
pub(super) fn endpoints() -> Vec<Endpoint> {
    let row = |route: &'static Route| Endpoint {
        method: route.method.as_str(),
        path: route.path,
        is_data: matches!(route.policy.kind, Kind::Read | Kind::Write),
    };
    ROUTES.iter().map(row).chain([Endpoint { method: "other", path: "other", is_data: false }]).collect()
}

#[cfg(test)]
mod tests {
    use std::{fmt::Write as _, fs};

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
    fn http_md_says_what_the_rows_say() {
        const ENDPOINTS: &str = "## Endpoints\n\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/http.md");
        let text = fs::read_to_string(path).unwrap();
        let (by_hand, _) = text.split_once(ENDPOINTS).expect("the page has this section");
        let mut right = by_hand.to_owned() + ENDPOINTS;
        for Route { method, path, policy, summary, example, .. } in ROUTES {
            if policy.kind == Kind::Peer {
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
