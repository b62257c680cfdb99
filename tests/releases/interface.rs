//! Every name that a release offered still exists. Additions pass, removals fail.
//!
//! A line of a list is a kind and its words. Each test first checks that its probe notices a name that does not exist.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use emberkeep::metrics::METRICS;
use emberkeep_client::resp::Value;
use tonic::{Code, Request, client::Grpc, transport::Channel};
use tonic_prost::ProstCodec;

use crate::support::{Cluster, Node, Run, Security, Site, budget, process::binary};

const LISTS: &[&str] = &[
    include_str!("36d5ad6/interface.txt"),
    include_str!("84258ad/interface.txt"),
    include_str!("23ada547/interface.txt"),
    include_str!("0.2.0/interface.txt"),
    include_str!("3ec12258/interface.txt"),
    include_str!("af1d45ce/interface.txt"),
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

/// Runs the binary with only this environment.
fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Run {
    budget::reserve(1);
    Run::of(Command::new(binary()).args(arguments).env_clear().envs(environment.iter().copied()))
}

#[test]
fn subcommands_and_flags_remain() {
    check("command", &["nonesuch", "wal nonesuch", "serve --nonesuch"], |words| {
        let (command, flags) = words.split_at(words.partition_point(|word| !word.starts_with('-')));
        let Ok(help) = run(&[command, &["--help"]].concat(), &[]).ok() else { return false };
        let listed: BTreeSet<_> = help
            .lines()
            .flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')))
            .map(|flag| flag.trim_end_matches(','))
            .collect();
        // An alias or a hidden flag. Help is requested twice, in case the flag takes the first as its value.
        let is_accepted = |flag: &str| {
            let refusal = run(&[command, &[flag, "--help", "--help"]].concat(), &[]).ok().err();
            refusal.is_none_or(|text| text.contains("a value is required") || text.contains("invalid value"))
        };
        flags.iter().all(|flag| listed.contains(flag) || is_accepted(flag))
    });
}

#[test]
fn settings_are_still_read_from_the_environment() {
    check("setting", &["EMBERKEEP_NONESUCH"], |words| {
        // A variable that is read is either named as an origin, or its value is refused.
        let shown = run(&["config", "show", "--origin"], &[(words[0], "1")]);
        shown.code != Some(0) || shown.text().contains(&format!("environment {}", words[0]))
    });
}

/// These variables have no common effect to probe, so the name must be a string literal in the source.
#[test]
fn other_environment_variables_remain() {
    fn source(path: &Path) -> String {
        match fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| source(&entry.unwrap().path())).collect(),
            Err(_) if path.extension().is_some_and(|end| end == "rs") => fs::read_to_string(path).unwrap(),
            Err(_) => String::new(),
        }
    }
    let source =
        ["src", "client/src"].map(|dir| source(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir))).concat();
    check("variable", &["EMBERKEEP_NONESUCH"], |words| source.contains(&format!("\"{}\"", words[0])));
}

#[test]
fn http_routes_and_their_methods_remain() {
    let server = Node::start(&[]);
    check("http", &["GET /nonesuch", "PUT /health"], |words| {
        // No route has this method, so no handler runs, and the refusal lists the methods.
        let reply = server.request("TRACE", &words[1].replace(['{', '*', '}'], ""), b"");
        reply
            .header("allow")
            .is_some_and(|methods| methods.split(',').any(|method| method.trim() == words[0]))
    });
}

#[test]
fn grpc_calls_remain() {
    let server = Node::start(&[]);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let endpoint = Channel::from_shared(server.url()).unwrap();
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
    budget::reserve(4);
    let site = Site::with(Security::Keys);
    // Only a member of a set answers SENTINEL. The rest goes to a single node, which is ready at once.
    let mut set = Cluster::plan(&site, &[3], &[]);
    set.iter_mut().for_each(Node::spawn);
    set.iter_mut().for_each(Node::wait_serving);
    let single = site.start("single", &["--redis-cluster"]);
    let (mut to_single, mut to_member) = (single.connect(), set[0].connect());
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
