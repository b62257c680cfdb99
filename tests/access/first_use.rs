//! The mistakes of a new user get a message that names the remedy.

use super::{run_as, with_key};
use crate::support::{Cluster, Node, ReplyExt, Run, Site, security::ADMIN_KEY, wait::eventually};

#[test]
fn a_misspelt_variable_gives_a_warning_without_its_value() {
    let variables = [("EMBERKEEP_ADMINKEY", ADMIN_KEY), ("EMBERKEEP_SERVICE_PORT", "8080")];
    let warning = "EMBERKEEP_ADMINKEY is ignored, did you mean EMBERKEEP_ADMIN_KEY?";
    let mut node = Node::new(&[]).with_variables(&variables);
    let run = |line, code| Run::of(node.site.tool(line).envs(variables)).is(code, &[warning]).text();
    let (checked, refused) = (run("config check", 0), run("--compress-level 20", 2));
    node.serve();
    node.says(warning);
    let mut health = node.site.tool(&format!("health --url {}", node.url()));
    assert!(Run::of(health.env("EMBERKEEP_ULR", node.url())).err.contains("did you mean EMBERKEEP_URL?"));
    for text in [checked, refused, node.output()] {
        assert!(!text.contains(ADMIN_KEY) && !text.contains("SERVICE_PORT"), "{text}");
    }
}

#[test]
fn with_only_a_password_refusals_name_the_admin_key_file() {
    let node = Node::start(&["--requirepass", "s3cret"]);
    for key in [None, Some("s3cret")] {
        let reply = node.client().with_key(key).ask("GET", "/metrics", &[], b"").unwrap();
        let text = String::from_utf8_lossy(&reply.body);
        assert!(reply.status == 401 && text.contains("--admin-key-file"), "{text}");
    }
    for tool in ["key add --name shop --role read", "backup copy", "export dump.rdb", "bench"] {
        let text = run_as(&node, "s3cret", tool).ok().unwrap_err();
        assert!(text.contains("--admin-key-file"), "{tool}: {text}");
    }
}

#[test]
fn an_empty_key_list_speaks_of_api_keys() {
    run_as(&with_key(), ADMIN_KEY, "key list").is(0, &["there are no API keys"]);
}

#[test]
fn a_primary_without_a_quorum_does_not_call_itself_a_replica() {
    let mut set = Cluster::set(&[]);
    let primary = set.primary();
    (0..3).filter(|node| *node != primary).for_each(|node| set[node].kill());
    eventually(|| {
        let Ok(reply) = set[primary].ask("PUT", "/v1/keys/a", &[], b"1") else { return false };
        assert!(!String::from_utf8_lossy(&reply.body).contains("This node is a replica"));
        reply.status == 503 && reply.json()["title"] == "No primary is available"
    });
}

#[test]
fn missing_parents_of_a_relative_data_directory_are_created() {
    let site = Site::new();
    let mut node = site.node("cache", &[]);
    node.data_dir = "a/b/cache".into();
    node.serve();
    assert!(site.path("a/b/cache/wal").is_dir());
    assert_eq!(site.start("e/f/cache", &["--memory-only"]).request("POST", "/save", b"").status, 200);
}
