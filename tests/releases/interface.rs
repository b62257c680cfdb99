//! Every name that a release offered still exists. Additions pass, removals fail.
//!
//! A line of a list is a kind and its words. Each test first checks that its probe notices a name that does not exist.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use emberkeep::metrics::METRICS;
use emberkeep_client::resp::Value;
use tonic::{Code, Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use super::node::{ADMIN_KEY, Node};
use crate::support::{client::connect, place::Place, process::binary};

const LISTS: &[&str] = &[
    include_str!("36d5ad6/interface.txt"),
    include_str!("84258ad/interface.txt"),
    include_str!("23ada547/interface.txt"),
    include_str!("0.2.0/interface.txt"),
];

#[track_caller]
fn check(kind: &str, unknown: &[&str], mut exists: impl FnMut(&[&str]) -> bool) {
    let mut exists = |line: &str| exists(&line.split(' ').collect::<Vec<_>>());
    for line in unknown {
        assert!(!exists(line), "the probe accepts {line}");
    }
    let lines = LISTS.iter().flat_map(|list| list.lines());
    let released: BTreeSet<_> = lines.filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')).collect();
    assert!(!released.is_empty());
    let removed: Vec<_> = released.into_iter().filter(|line| !exists(line)).collect();
    assert!(removed.is_empty(), "removed since a release: {removed:#?}");
}

/// Whether the binary succeeds, and its output on both streams.
fn run(arguments: &[&str], environment: &[(&str, &str)]) -> (bool, String) {
    let done = Command::new(binary())
        .args(arguments)
        .env_clear()
        .envs(environment.iter().copied())
        .output()
        .unwrap();
    (done.status.success(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

#[test]
fn subcommands_and_flags_remain() {
    check("command", &["nonesuch", "wal nonesuch", "serve --nonesuch"], |words| {
        let (command, flags) = words.split_at(words.partition_point(|word| !word.starts_with('-')));
        let (exists, help) = run(&[command, &["--help"]].concat(), &[]);
        let listed: BTreeSet<_> = help
            .lines()
            .flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')))
            .map(|flag| flag.trim_end_matches(','))
            .collect();
        // An alias or a hidden flag. Help is requested twice, in case the flag takes the first as its value.
        let is_accepted = |flag: &str| {
            let (succeeds, output) = run(&[command, &[flag, "--help", "--help"]].concat(), &[]);
            succeeds || output.contains("a value is required") || output.contains("invalid value")
        };
        exists && flags.iter().all(|flag| listed.contains(flag) || is_accepted(flag))
    });
}

#[test]
fn settings_are_still_read_from_the_environment() {
    check("setting", &["EMBERKEEP_NONESUCH"], |words| {
        let show = |environment: &[(&str, &str)]| run(&["config", "show", "--origin"], environment);
        // A variable that is read is either named as an origin, or its value is refused.
        let (succeeds, output) = show(&[(words[0], "1")]);
        !succeeds || output.contains(&format!("environment {}", words[0]))
    });
}

/// These have no common effect to probe, so the name must be a string literal in the source.
#[test]
fn other_environment_variables_remain() {
    fn source(path: &Path) -> String {
        match fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| source(&entry.unwrap().path())).collect(),
            Err(_) if path.extension().is_some_and(|end| end == "rs") => fs::read_to_string(path).unwrap(),
            Err(_) => String::new(),
        }
    }
    let source = source(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    check("variable", &["EMBERKEEP_NONESUCH"], |words| source.contains(&format!("\"{}\"", words[0])));
}

#[test]
fn http_routes_and_their_methods_remain() {
    let place = Place::new();
    let mut server = place.serve();
    check("http", &["GET /nonesuch", "PUT /health"], |words| {
        // No route has this method, so no handler runs, and the refusal lists the methods.
        let reply = server.request(hyper::Method::TRACE, &words[1].replace(['{', '*', '}'], ""), b"");
        reply
            .header("allow")
            .is_some_and(|methods| methods.split(',').any(|method| method.trim() == words[0]))
    });
}

#[test]
fn grpc_calls_remain() {
    let place = Place::new();
    let mut server = place.serve();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let endpoint = Channel::from_shared(format!("http://{}", server.address().unwrap())).unwrap();
    let mut client = Grpc::new(runtime.block_on(endpoint.connect()).unwrap());
    check("grpc", &["/emberkeep.v1.Cache/Nonesuch"], |words| {
        runtime.block_on(async {
            client.ready().await.unwrap();
            let (path, codec) = (words[0].parse().unwrap(), ProstCodec::<(), ()>::default());
            // The message is empty, which some calls refuse.
            let reply = client.server_streaming(Request::new(()), path, codec).await;
            reply.err().is_none_or(|status| status.code() == Code::InvalidArgument)
        })
    });
}

#[test]
fn redis_commands_and_subcommands_remain() {
    let place = Place::new();
    // Only a member of a set answers SENTINEL. The rest goes to a single node, which is ready at once.
    let mut nodes = ["a", "b", "c"].map(|name| Node::new(place.dir.path(), name.into(), [0, 0], vec![]));
    let peers = nodes.each_ref().map(|node| format!("http://{}", node.http.address)).join(",");
    for node in &mut nodes {
        node.flags = vec![format!("--peers={peers}")];
        node.start(binary());
    }
    nodes.iter_mut().for_each(Node::wait_listening);
    let mut single = Node::new(place.dir.path(), "single".into(), [0, 0], vec!["--redis-cluster".into()]);
    single.start(binary());
    single.wait_listening();
    let [mut to_single, mut to_member] = [&single, &nodes[0]].map(|node| {
        let mut connection = connect(node.redis.address).unwrap();
        assert!(!connection.command(&["AUTH", ADMIN_KEY]).unwrap().is_error());
        connection
    });
    check("redis", &["NONESUCH", "CLIENT NONESUCH"], |words| {
        let (question, name) = match words {
            [command, subcommand] => ([*command, "HELP"], subcommand.to_string()),
            _ => (["COMMAND", "LIST"], words[0].to_lowercase()),
        };
        let connection = if words[0] == "SENTINEL" { &mut to_member } else { &mut to_single };
        let Value::Array(lines) = connection.command(&question).unwrap() else { return false };
        lines.iter().any(|line| match line {
            Value::Simple(usage) => usage.split(' ').next() == Some(&name),
            other => *other == Value::Bulk(name.clone().into()),
        })
    });
}

/// Reads the list that `/metrics` is rendered from, because no single node has a sample of every metric.
#[test]
fn metrics_keep_their_names_types_and_labels() {
    let unknown = ["emberkeep_nonesuch gauge", "emberkeep_items counter", "emberkeep_items gauge nonesuch"];
    check("metric", &unknown, |words| {
        METRICS.iter().any(|metric| {
            metric.full_name() == words[0]
                && metric.kind.as_str() == words[1]
                && words[2..].iter().all(|label| metric.labels.contains(label))
        })
    });
}
