//! All endpoints, one row each. The router, `/openapi.json` and `docs/http.md` are made from the rows.
//!
//! A handler refuses unknown parameters (`Query::parse`). The handler of a `Write` returns a `Pending` reply, usually from
//! `headers::put_written`. The layer `dispatch` then holds the reply until the write has reached its levels.

use axum::{extract::Request as HttpRequest, http::Method, response::Response};

use super::{
    admin::{
        api_keys, cluster, config, counters, durability, exports, history, hot_keys, metrics, probes,
        replica_set, replication, snapshots, stats, status, zone_routes,
    },
    api::{batch, compat, explain, listing, updates, values, watch},
    endpoint::{Group, Policy, Route, Subject, Timeout, write_handler},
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

macro_rules! handler {
    (Write $handler:path) => {
        write_handler($handler)
    };
    ($kind:ident $handler:path) => {
        $handler
    };
}

macro_rules! routes {
    ($([$group:ident] $($method:ident $path:expr, $kind:ident $subject:ident $needs:ident $errors:ident $timeout:ident $handler:path,
        [$($parameter:ident)*] [$($body:ident)?] [$($status:literal $reply:ident)*], $($name:ident)? $summary:literal $example:literal;)*)*) => {
        pub(super) static ROUTES: &[Route] = &[$($(Route {
            group: Group::$group,
            name: concat!($(stringify!($name))?),
            method: Method::$method,
            path: $path,
            policy: Policy { kind: Kind::$kind, subject: Subject::$subject, needs: Right::$needs, errors: Dialect::$errors, timeout: Timeout::$timeout },
            handler: |request, app| axum::handler::Handler::call(handler!($kind $handler), request, app),
            parameters: &[$(stringify!($parameter)),*],
            body: concat!($(stringify!($body))?),
            replies: &[$(($status, stringify!($reply))),*],
            summary: $summary,
            example: $example,
        },)*)*];
    };
}

// method path, kind subject needs errors timeout handler, [parameters] [body] [replies], name summary example
routes! {
    [Keys]
    PUT "/v1/keys/{*key}", Write Path Writer Problem Request values::put, [db ttl expires_at keepttl if_match if_none_match] [Value] [201 Written 204 Written], put_value "Stores the body. It never expires, unless `?ttl=` or `?expires_at=` is given; `?keepttl=true` keeps the old deadline." "curl -X PUT -d hello localhost:8080/v1/keys/greeting?ttl=1h";
    GET "/v1/keys/{*key}", Read Path Reader Problem Request values::get, [db cursor page_limit if_match if_none_match] [] [200 Value 304 Empty], get_value "Returns the bytes of a value, or a page of a [collection](#collections)." "curl localhost:8080/v1/keys/greeting";
    HEAD "/v1/keys/{*key}", Read Path Reader Problem Request values::head, [db cursor page_limit if_match if_none_match] [] [200 Empty 304 Empty], get_metadata "Returns only the headers: version, TTL and type." "curl -I localhost:8080/v1/keys/greeting";
    PATCH "/v1/keys/{*key}", Write Path Writer Problem Request updates::touch, [db ttl expires_at if_match if_none_match] [] [204 Written], set_ttl "Changes only the TTL of a key of any type, to `?ttl=` or `?expires_at=`. `?ttl=none` removes it. The key gets a new version." "curl -X PATCH localhost:8080/v1/keys/greeting?ttl=2h";
    DELETE "/v1/keys/{*key}", Write Path Writer Problem Request values::delete, [db if_match if_none_match] [] [204 Written], delete_key "Deletes a key." "curl -X DELETE localhost:8080/v1/keys/greeting";
    PUT "/v1/keys64/{*key}", Write Path Writer Problem Request values::put, [db ttl expires_at keepttl if_match if_none_match] [Value] [201 Written 204 Written], put_value_base64 "" "curl -X PUT -d hello localhost:8080/v1/keys64/_wAB";
    GET "/v1/keys64/{*key}", Read Path Reader Problem Request values::get, [db cursor page_limit if_match if_none_match] [] [200 Value 304 Empty], get_value_base64 "" "curl localhost:8080/v1/keys64/_wAB";
    HEAD "/v1/keys64/{*key}", Read Path Reader Problem Request values::head, [db cursor page_limit if_match if_none_match] [] [200 Empty 304 Empty], get_metadata_base64 "" "curl -I localhost:8080/v1/keys64/_wAB";
    PATCH "/v1/keys64/{*key}", Write Path Writer Problem Request updates::touch, [db ttl expires_at if_match if_none_match] [] [204 Written], set_ttl_base64 "" "curl -X PATCH localhost:8080/v1/keys64/_wAB?ttl=2h";
    DELETE "/v1/keys64/{*key}", Write Path Writer Problem Request values::delete, [db if_match if_none_match] [] [204 Written], delete_key_base64 "" "curl -X DELETE localhost:8080/v1/keys64/_wAB";
    POST "/v1/incr/{*key}", Write Path Writer Problem Request updates::increment, [db by ttl expires_at] [] [200 Text], increment "Adds 1, or the integer `?by=`, to a counter, and returns its new value. A new counter begins at 0 and gets `?ttl=` or `?expires_at=`; an existing one keeps its TTL. The error is `wrong-type` if the value or the sum is not an integer of 64 bits." "curl -X POST 'localhost:8080/v1/incr/visits?by=5&ttl=1m'";
    POST "/v1/incr64/{*key}", Write Path Writer Problem Request updates::increment, [db by ttl expires_at] [] [200 Text], increment_base64 "" "curl -X POST localhost:8080/v1/incr64/_wAC";
    GET "/v1/keys", Read Listing Reader Problem Request listing::list, [db prefix prefix64 only_key pattern data_type largest limit cursor] [] [200 Keys], list_keys "Lists keys, selected by `?prefix=`, `?match=` (a pattern of `SCAN`), `?type=` or `?key=`. A page has up to `?limit=` keys (100 by default, at most 1000); with `?largest=true` they are the largest that it has scanned. Send its `cursor` as `?cursor=` to the same node until it is null. A page can be empty, a key can appear twice, and a restart invalidates the cursor." "curl 'localhost:8080/v1/keys?prefix=a&limit=10'";
    GET "/v1/explain/{*key}", Read Path Reader Problem Request explain::explain, [db] [] [200 Explanation], explain_key "Explains why a key is gone: `expired`, `evicted`, `deleted`, or `never_seen` as far back as the log reaches." "curl localhost:8080/v1/explain/greeting";
    GET "/v1/explain64/{*key}", Read Path Reader Problem Request explain::explain, [db] [] [200 Explanation], explain_key_base64 "" "curl localhost:8080/v1/explain64/_wAB";
    GET "/v1/watch", Read Watch Reader Problem Stream watch::watch, [db prefix prefix64 since events values set last_event_id] [] [200 Events], watch_changes "Streams changes as server-sent events." "";
    POST "/v1/batch", Write Batch Reader Problem Request batch::run, [db] [Batch] [200 Results], run_batch "Runs up to 10,000 operations: `get`, `put` (with `value`, `ttl`, `if_version`, `if_absent`), `delete`, `incr` (with `by`, `ttl`) and `touch` (with `ttl`). `key64` and `value64` take base64url without padding, and a `value` that is not a string is stored as JSON. A batch is not a transaction: each operation needs its own permission, and has its own `status`." "curl -d '{\"ops\":[{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"},{\"op\":\"get\",\"key\":\"a\"}]}' localhost:8080/v1/batch";

    [Simple]
    GET "/set", Write Field Writer Compat Request compat::set_by_query, [key key64 value value64 ttl] [] [200 Stored], set_from_query "Stores text." "curl 'localhost:8080/set?key=user:123&value=John'";
    POST "/set", Write Field Writer Compat Request compat::set_by_body, [] [Set] [200 Stored], set_from_json "Stores a value from JSON." "curl -d '{\"key\":\"user:123\",\"value\":\"John Doe\",\"ttl\":3600}' localhost:8080/set";
    GET "/get", Read Field Reader Compat Request compat::get, [key key64 cursor page_limit] [] [200 Value 304 Empty], get_by_query "Returns a value, with its version and TTL if the client accepts JSON." "curl localhost:8080/get?key=user:123";
    POST "/delete", Write Field Writer Compat Request compat::delete, [key key64] [Key] [200 Deleted], delete_by_post "Deletes a key." "curl -X POST localhost:8080/delete?key=user:123";
    DELETE "/delete", Write Field Writer Compat Request compat::delete, [key key64] [Key] [200 Deleted], delete_by_query "Deletes a key." "";
    GET "/save", Save Here Admin Compat Export exports::save, [file] [] [200 Saved], save_by_get "Exports all databases into a file in the data directory of the primary, which `file` can name." "curl localhost:8080/save";
    POST "/save", Save Here Admin Compat Export exports::save, [file] [File] [200 Saved], save "Exports all databases into a file in the data directory of the primary, which `file` can name." "curl -X POST localhost:8080/save";
    GET "/load", Write File Admin Compat Export exports::load, [file] [] [200 Loaded], load_by_get "Loads an exported `file`, and replaces the values that were written since." "curl localhost:8080/load";
    POST "/load", Write File Admin Compat Export exports::load, [file] [File] [200 Loaded], load "Loads an exported `file`, and replaces the values that were written since." "curl -X POST localhost:8080/load";

    [Monitoring]
    GET "/", Report Here Anyone Compat Request status::root, [] [] [200 Text 303 Empty], get_summary "Describes this server, and redirects browsers to `/ui`." "curl localhost:8080/";
    GET "/ui", Report Here Anyone Problem Request ui::get, [] [] [200 Asset], get_dashboard "Serves the dashboard." "";
    GET "/ui/{file}", Report Here Anyone Problem Request ui::get, [] [] [200 Asset], get_dashboard_file "Serves the dashboard." "";
    GET "/health", Report Here Anyone Compat Request status::health, [] [] [200 Health 503 Health], get_health "Returns the verdict on the cluster and the checks of this node, with 503 if a check fails." "curl localhost:8080/health";
    GET "/livez", Report Here Anyone Problem Request probes::livez, [] [] [200 Text], check_liveness "Returns 200 while the process is alive." "curl localhost:8080/livez";
    GET "/readyz", Report Here Anyone Problem Request probes::readyz, [verbose] [] [200 Text 503 Unready], check_readiness "Returns 503 while this node loads data, shuts down, has a stopped log or is cut off from its set. `?verbose` lists the reasons." "curl localhost:8080/readyz?verbose";
    GET "/stats", Report Here Reader Compat Request counters::get, [] [] [200 FlatStats], get_flat_stats "Returns the counters in one list." "curl localhost:8080/stats";
    GET "/v1/stats", Report Here Reader Problem Request stats::stats, [] [] [200 Stats], get_stats "Returns the counters in groups, and the use of memory." "curl localhost:8080/v1/stats";
    GET "/metrics", Report Here Reader Compat Request metrics::text, [] [] [200 Text], get_prometheus_metrics "Returns all metrics for Prometheus." "curl localhost:8080/metrics";
    GET "/metrics/json", Report Here Reader Compat Request metrics::json, [] [] [200 Metrics], get_metrics "Returns all metrics as JSON, with quantiles." "curl localhost:8080/metrics/json";
    GET "/v1/hotkeys", Report Here Reader Problem Request hot_keys::list, [] [] [200 HotKeys], list_hot_keys "Lists this node's most read keys of the last 10 to 20 seconds. Their `share` of the sampled reads is too high by at most `error`. A `copied` key is served from a local copy." "curl localhost:8080/v1/hotkeys";
    GET "/v1/history", Report Here Reader Problem Request history::history, [] [] [200 History], get_history "Returns statistics for each of the last 900 seconds." "curl localhost:8080/v1/history";
    GET "/v1/slow", Report Here Admin Problem Request history::slow, [] [] [200 SlowRequests], list_slow_requests "Lists requests of both ports that took over 10 ms." "curl localhost:8080/v1/slow";
    GET "/v1/durability", Report Here Reader Problem Request durability::durability, [] [] [200 Durability], get_durability "Reports what a crash would lose now." "curl localhost:8080/v1/durability";
    GET "/v1/replication", Report Here Reader Problem Request replication::get, [] [] [200 Replication], get_replication "Returns this node's role, primary and replicas, with their lag." "curl localhost:8080/v1/replication";

    [Administration]
    GET "/v1/config", Report Here Reader Problem Request config::get, [] [] [200 Config], get_config "Returns the settings." "curl localhost:8080/v1/config";
    PATCH "/v1/config", Operate Here Admin Problem Request config::patch, [] [Config] [200 Config], change_config "Changes settings, all or none. `eviction` and `max_memory` are stored with the data, for all nodes that have it. `fsync_interval`, `rate_limit` and `log_level` hold until the next restart. `never_evict` replaces the protected prefixes of the cluster permanently, and `max_key_size` and `max_value_size` raise its limits. These three need a request of their own." "curl -X PATCH -d '{\"eviction\":\"lru\"}' localhost:8080/v1/config";
    POST "/v1/snapshots", Operate Here Admin Problem Export snapshots::create, [wait] [] [201 Snapshot], take_snapshot "Takes a snapshot, and replies when it is verified." "curl -X POST localhost:8080/v1/snapshots";
    GET "/v1/api-keys", Report Here Admin Problem Request api_keys::list, [] [] [200 ApiKeys], list_api_keys "Lists the API keys, without their secrets." "curl localhost:8080/v1/api-keys";
    POST "/v1/api-keys", Write Cluster Admin Problem Request api_keys::add, [] [ApiKey] [201 NewApiKey], create_api_key "Creates an API key from JSON with `name`, `role`, and optionally `prefix` and `databases`. Only this reply contains the secret." "";
    DELETE "/v1/api-keys/{name}", Write Cluster Admin Problem Request api_keys::revoke, [] [] [200 Revoked], revoke_api_key "Revokes an API key, by its name or id." "";
    POST "/v1/promote", Operate Here Admin Problem Request replication::promote, [] [] [200 Promotion], promote "Makes this read replica the primary by a handover, which loses no write." "";
    POST "/v1/promote/force", Operate Here Admin Problem Request replication::force_promotion, [] [] [200 Promotion], force_promotion "Promotes this read replica even without a handover, which gives up the writes that it lacks." "";
    GET name::REDIS_MANUAL_PATH, Report Here Anyone Problem Request status::redis_manual, [] [] [200 Text], get_redis_manual "Lists what the Redis port supports." "curl localhost:8080/docs/redis";
    GET "/openapi.json", Report Here Anyone Problem Request describe, [] [] [200 Document], get_openapi "Describes this API in OpenAPI 3.1." "curl localhost:8080/openapi.json";

    [Cluster]
    GET "/cluster/overview", Report Here Reader Problem Peers replica_set::overview, [] [] [200 Overview], get_overview "Returns the verdict, the totals, every node and the running operations, on any topology." "curl localhost:8080/cluster/overview";
    GET "/cluster/status", Report Here Reader Compat Request replica_set::status, [] [] [200 ClusterStatus], get_cluster_status "Returns the members of the replica set, their state and lag, and whether writes can commit." "";
    POST "/cluster/nodes", Arrange Here Admin Problem Export replica_set::add, [url replaces] [] [200 Added], add_node "Adds the node at `?url=`, in place of the node `&replaces=` or of one with the same name or address. The reply comes when it has the data. With two addresses, a single node founds a replica set." "";
    DELETE "/cluster/nodes/{name}", Arrange Here Admin Problem Export replica_set::remove, [] [] [200 Removed], remove_node "Removes a node from the replica set." "";
    POST "/cluster/primary", Arrange Here Admin Problem Request replica_set::transfer, [name] [] [200 Transferred], transfer_primary "Makes the node `?name=` the primary, without losing writes." "";
    POST "/cluster/sets/{number}", Arrange Cluster Admin Problem Request cluster::weigh, [weight] [] [200 Weight], set_weight "Gives a set a share of the keys in proportion to `?weight=`. With 0, all its keys move to other sets." "";
    DELETE "/cluster/sets/{number}", Arrange Cluster Admin Problem Request cluster::forget, [] [] [200 Forgotten], forget_set "Removes a set that has lost all its disks, and gives up its keys. It is refused while the set answers." "";
    POST "/cluster/upgrade", Arrange Here Admin Problem Export cluster::upgrade, [format_to] [] [200 Upgraded], upgrade_format "Raises the format version of all sets to `?to=`, by default the newest. There is no way back. The error names each set whose members do not all answer and support that version." "";
    POST "/cluster/zones", Arrange Cluster Admin Problem Request zone_routes::set, [primary voting] [] [200 Zones], set_zones "Sets the zone of the primaries (`?primary=`, any by default) and the zones that vote (`&voting=a,b`, all by default). The change is complete when `zones.pending` of `/cluster/status` is empty." "";
    POST "/cluster/switch", Arrange Cluster Admin Problem Request zone_routes::switch, [zone] [] [200 Zones], switch_zone "Starts moving the primaries to `?zone=`, and all votes too if it has none. No write is lost." "";
    POST "/cluster/recover", Operate Here Admin Problem Export zone_routes::recover, [zone accept_data_loss allow_missing] [] [200 Recovery], recover_zone "Reports the last write of each set in this node's `?zone=`, after the loss of the voting site. With `&accept_data_loss=true` the members there continue without the others." "";

    [Peers]
    GET "/v1/log", Peer Here Admin Problem Request log::log, [] [] [], "The log, for replicas and backups." "";
    GET "/v1/log/status", Peer Here Admin Problem Request log::status, [] [] [], "The data set and the log position of this node." "";
    GET "/v1/log/snapshot", Peer Here Admin Problem Request log::snapshot, [] [] [], "The description of a snapshot." "";
    GET "/v1/log/snapshot/{begin}/{file}", Peer Here Admin Problem Request log::file, [] [] [], "A file of a snapshot." "";
    POST "/v1/log/lease", Peer Here Admin Problem Request log::lease, [] [] [], "Keeps a snapshot and the log for a running copy or backup." "";
    POST "/v1/log/backup", Peer Here Admin Problem Request log::backup, [] [] [], "A backup is complete. The node keeps its time, for the metric." "";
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
    use std::{collections::BTreeSet, fmt::Write as _, fs};

    use super::*;

    /// Lists the endpoints of a group, and then their examples. Neighbours with the same summary share an item.
    fn section(group: Group) -> String {
        let routes = ROUTES.iter().filter(|route| route.group == group);
        let described = Vec::from_iter(routes.clone().filter(|route| !route.summary.is_empty()));
        let name = |route: &&Route| format!("`{} {}`", route.method, route.path.replace("{*key}", "KEY"));
        let mut text = String::new();
        for same in described.chunk_by(|one, next| one.summary == next.summary) {
            let (names, (initial, rest)) =
                (Vec::from_iter(same.iter().map(name)), same[0].summary.split_at(1));
            writeln!(text, "* {} {}{rest}", names.join(" or "), initial.to_lowercase()).unwrap();
        }
        let examples = Vec::from_iter(routes.map(|route| route.example).filter(|line| !line.is_empty()));
        if !examples.is_empty() {
            writeln!(text, "\n```sh\n{}\n```", examples.join("\n")).unwrap();
        }
        text
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
    fn http_md_says_what_the_rows_say() {
        const BEGIN: &str = "<!-- Generated from the routes. -->\n";
        const END: &str = "<!-- End of the generated part. -->\n";
        const REST: &str = "<!-- The rest is generated from the routes. -->\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/http.md");
        let text = fs::read_to_string(path).unwrap();
        let [begin, end, rest] = [BEGIN, END, REST].map(|mark| text.find(mark).expect(mark));
        let mut right =
            format!("{}{BEGIN}\n{}\n{}{REST}", &text[..begin], section(Group::Keys), &text[end..rest]);
        for routes in ROUTES.chunk_by(|one, next| one.group == next.group) {
            let heading = match routes[0].group {
                Group::Keys | Group::Peers => continue,
                Group::Simple => "Simple routes",
                Group::Monitoring => "Monitoring",
                Group::Administration => "Administration",
                Group::Cluster => "Clusters",
            };
            write!(right, "\n## {heading}\n\n{}", section(routes[0].group)).unwrap();
        }
        if std::env::var_os("BLESS").is_some() {
            return fs::write(path, &right).unwrap();
        }
        assert!(
            text == right,
            "docs/http.md is not what the rows say: BLESS=1 cargo test --lib http_md writes it"
        );
    }

    #[test]
    fn each_route_for_clients_has_a_group_and_a_name_of_its_own() {
        let mut names = BTreeSet::from([""]);
        for Route { path, group, name, policy, .. } in ROUTES {
            assert_eq!(*group == Group::Peers, policy.kind == Kind::Peer, "{path}");
            assert!(*group == Group::Peers || names.insert(name), "{path}");
        }
    }
}
