//! Plants secrets in settings, files and commands, also in wrong ones, and searches the outputs for them.
//!
//! A reply may repeat what its own client has sent, as in Redis. The text and the arguments of a script are data.

#![expect(clippy::disallowed_methods, reason = "real files")]

use std::{fs, path::Path, process::Command};

use crate::support::{
    Cluster, Node, ReplyExt, Run, Security, Site,
    security::{ADMIN_KEY, PEER_KEY},
    wait::eventually,
    wire::{Client, ValueExt},
};

/// Each planted password contains this text.
const MARK: &str = "s3cret";
const VERBOSE: [&str; 3] = ["--log-level=trace", "--log-requests", "--log-slow=1ms"];

/// Fails with every line that has a secret.
#[track_caller]
fn assert_hidden(outputs: &[String], more: &[&str]) {
    let secrets = [&[MARK, ADMIN_KEY, PEER_KEY], more].concat();
    let lines = outputs.iter().flat_map(|output| output.lines());
    let leaks = Vec::from_iter(lines.filter(|line| secrets.iter().any(|secret| line.contains(secret))));
    assert!(leaks.is_empty(), "secrets are shown:\n{}", leaks.join("\n"));
}

fn files_in(path: &Path) -> Vec<String> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_in(&entry.unwrap().path())).collect(),
        Err(_) => vec![String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned()],
    }
}

fn redis_server(node: &Node, arguments: &[&str]) -> Command {
    let mut command = node.site.tool("redis-server");
    command.args(arguments).args(["--bind", "127.0.0.1", "--port", &node.resp.port().to_string()]);
    command
}

#[test]
fn a_wrong_settings_file_is_reported_without_its_secrets() {
    let site = Site::new();
    fs::write(site.path("settings"), "requirepass = 's3cret'").unwrap();
    let node = site.start("data", &["--config=settings", "--log-level=trace"]);
    let (mut other, mut outputs) = (site.node("other", &["--config=settings"]), vec![]);
    let files = r#"require_pass = "s3cret"
        admin-key = "s3cret"
        peer_key = ["s3cret"]
        REQUIREPASS = "s3cret"
        requirepass = { value = "s3cret" }
        security.password = "s3cret"
        password = s3cret
        password = "s3cret
        password: s3cret
        masterauth s3cret
        s3cret
        "requirepass s3cret" = true
        requirepass = """⏎s3cret\q"""
        requirepass = [⏎s3cret]
        fsync = "x" # The password is s3cret.
        replica-of = "URL"
        peers = ["URL", "URL"]
        {"fsync": "x", "password": "s3cret"}
        {"requirepass":⏎s3cret}"#;
    for (text, count) in files.lines().zip(1..) {
        let text = text.replace('⏎', "\n").replace("URL", &format!("http://ada:s3cret@{}", node.http));
        fs::write(site.path("settings"), text).unwrap();
        let tools =
            ["config check", "config show"].map(|tool| site.run(&format!("{tool} --config settings")));
        outputs
            .extend(tools.iter().chain([&other.refused()]).map(|run| run.is(2, &["settings, line "]).text()));
        node.signal("HUP");
        eventually(|| node.output().matches("no setting was changed").count() == count);
    }
    outputs.push(node.output());
    assert_hidden(&outputs, &[]);
}

#[test]
fn help_config_and_doctor_show_no_secret_of_any_source() {
    let node = Site::with(Security::Keys).node("data", &[]);
    let (site, mut outputs) = (&node.site, vec![]);
    fs::write(site.path("settings"), "requirepass = 's3cret'").unwrap();
    fs::write(site.path("twice"), r#"{"requirepass": "s3cret-1", "requirepass": "s3cret-2"}"#).unwrap();
    let doctor = format!("doctor --port {} --resp-port {}", node.http.port(), node.resp.port());
    for tool in ["--help", "config check", "config show --origin", &doctor] {
        for (flags, variable) in
            [("--requirepass s3cret", ""), ("--config settings", ""), ("--config twice", ""), ("", MARK)]
        {
            let mut command = site.tool(&format!("{tool} {flags}"));
            command.envs(site.security.node_variables()).env("EMBERKEEP_REQUIREPASS", variable);
            outputs.push(Run::of(command.env("EMBERKEEP_REQUIRE_PASS", MARK)).text());
        }
    }
    assert!(outputs.concat().contains("# requirepass = \"(redacted)\"  # environment"));
    assert_hidden(&outputs, &[]);
}

#[test]
fn wrong_flags_and_keys_are_reported_without_their_secrets() {
    let (mut node, mut outputs) = (Node::new(&[]), vec![]);
    fs::write(node.site.path("short"), MARK).unwrap();
    let pem = "-----BEGIN PRIVATE KEY-----\ns3cret\n-----END PRIVATE KEY-----";
    for flags in [
        &["--require-pass", "s3cret"][..],
        &["--admin-key=s3cret"],
        &["--requirepass s3cret"],
        &["--password s3cret=="],
        &["--requirepass:s3cret"],
        &["--requirepasss3cret"],
        &["requirepass=s3cret"],
        &["--requirepass", "two", "s3cret"],
        &["--requirepass=", "s3cret"],
        &["--requirepass=s3cret", "--requirepass=s3cret"],
        &["--admin-key-file=short"],
        &["--peer-key-file=short"],
        &["--tls-cert=short", "--tls-key=short"],
        &["--tls-cert=short", "--tls-key", pem],
        &["--tls-cert=short", &format!("--tls-key={pem}")],
    ] {
        outputs.push(node.set_flags(flags).refused().is(2, &[]).text());
    }
    for name in ["EMBERKEEP_ADMIN_KEY", "EMBERKEEP_PEER_KEY", "EMBERKEEP_SECOND_PEER_KEY"] {
        outputs.push(Node::new(&[]).with_variables(&[(name, MARK)]).refused().is(2, &[]).text());
    }
    let mut show = node.site.tool("config show --tls-cert=short");
    outputs.push(Run::of(show.env("EMBERKEEP_TLS_KEY", pem)).text());
    assert_hidden(&outputs, &[]);
}

#[test]
fn settings_and_tools_show_no_password_of_a_url() {
    let node = Node::start(&["--requirepass=other"]);
    let (site, own, mut outputs) = (&node.site, node.redis_url(), vec![]);
    for url in [
        format!("http://ada:s3cret@{}", node.http),
        format!("http://ada:s3cret@{0},http://bob:s3cret@{0}", node.http),
        format!("https://ada:s3cret,\"@/  \\s3cret@{}", node.http),
        format!("redis://:s3cret@{}", node.resp),
        format!("redis:/:s3cret@{}", node.resp),
        format!("redis://s3cret@{}", node.resp),
        format!("redis://{}/0?password=s3cret", node.resp),
    ] {
        let mut run = |command: &mut Command| outputs.push(Run::of(command).text());
        for name in
            ["replica-of", "peers", "join", "advertise", "advertise-resp", "cors-origin", "allow-host"]
        {
            let variable = format!("EMBERKEEP_{}", name.to_uppercase().replace('-', "_"));
            run(site.tool(&format!("config show --{name}")).arg(&url));
            run(site.tool("config show").env(variable, &url));
        }
        run(&mut redis_server(&node, &["--emberkeep-replica-of", &url]));
        run(site.tool(&format!("import --retries 0 --to {own}")).arg(&url));
        run(site.tool("restore --to restored").arg(&url));
        for tool in [
            "health",
            "cluster status",
            "key list",
            "backup saved",
            "export out.rdb",
            "bench --requests 1",
            &format!("import --retries 0 {own}"),
        ] {
            run(site.tool(tool).args(["--url", &url]));
            run(site.tool(tool).env("EMBERKEEP_URL", &url));
        }
    }
    outputs.push(node.output());
    assert_hidden(&outputs, &[]);
}

#[test]
fn wrong_files_of_redis_are_reported_without_their_secrets() {
    let (mut node, mut outputs) = (Node::new(&["--aclfile=file"]), vec![]);
    let lines = r#"require-pass s3cret
        requirepass s3cret s3cret
        requirepass=s3cret
        requirepass:s3cret
        requirepass:s3cret==
        requirepass"s3cret"
        requirepass "s3cret
        "requirepass s3cret"
        >s3cret
        emberkeep-admin-key s3cret
        sentinel auth-pass mymaster s3cret
        usr ada on >s3cret
        user ada on s3cret
        user ada on > s3cret
        user ada on #s3cret
        user ada on <s3cret
        user ada on (>s3cret)
        user ada on >s3cret +nothing"#;
    for line in lines.lines() {
        fs::write(node.site.path("file"), line).unwrap();
        outputs.push(node.refused().is(2, &["file:1"]).text());
        outputs.push(Run::of(&mut redis_server(&node, &["file"])).is(2, &["file:1"]).text());
    }
    assert_hidden(&outputs, &[]);
}

const COMMANDS: &str = "AUTH s3cret | AUTH ada s3cret-wrong | AUTH ada s3cret s3cret | AUHT s3cret
    HELLO 2 AUTH default s3cret | HELLO 2 AUTH s3cret | HELLO 2 AUHT ada s3cret | HELLO 2 ada s3cret | HELLO s3cret
    HELLO 2 AUTH default two s3cret | HELLO AUTH default s3cret
    CONFIG SET requirepass s3cret | CONFIG SET require-pass s3cret | CONFIG SET requirepass two s3cret
    CONFIG SET requirepass=s3cret | CONFIG SET timeout requirepass s3cret | CONFIG SET masterauth s3cret
    CONFIG SET timeout 0 admin-key s3cret | CONFIG STE requirepass s3cret | CONFIG GET requirepass s3cret
    CONFIG requirepass s3cret | CONFG SET requirepass s3cret
    ACL SETUSER bob on >s3cret | ACL SETUSER bob s3cret | ACL SETUSR bob >s3cret | ACL DRYRUN ada AUTH s3cret
    SENTINEL SET m auth-pass s3cret | SENTINEL SET m authpass s3cret | SENTINEL STE m auth-pass s3cret
    SENTINEL CONFIG SET sentinel-pass s3cret
    MIGRATE SELF none 0 1 AUTH s3cret | MIGRATE SELF none 0 1 AUTH2 ada s3cret | MIGRATE SELF none 0 1 AUTH ada s3cret
    MIGRATE SELF none 0 1 AUHT s3cret | MIGRATE SELF none AUTH s3cret
    COMMAND GETKEYS MIGRATE SELF none 0 1 AUTH s3cret";

/// Sends each command alone, in a transaction, and from a script.
fn send_secrets(node: &Node, client: &mut Client) {
    for line in COMMANDS.replace("SELF", &node.resp.to_string().replace(':', " ")).split(['|', '\n']) {
        for line in [line, "MULTI", line, "EXEC"] {
            client.say(line);
        }
        let words = Vec::from_iter(line.split_whitespace()).join("','").replace(MARK, "s3'..'cret");
        client.run(&["EVAL", &format!("return redis.call('{words}')"), "0"]);
    }
}

/// The replies of all routes that can be read and that end.
fn pages(node: &Node) -> Vec<String> {
    let api = node.json("/openapi.json");
    let routes = api["paths"].as_object().unwrap().iter().filter(|(_, methods)| methods["get"].is_object());
    let paths = routes.map(|(path, _)| path).filter(|path| !path.contains('{') && *path != "/v1/watch");
    let replies = Vec::from_iter(paths.map(|path| node.request("GET", path, b"")));
    assert!(replies.iter().filter(|reply| reply.status == 200).count() > 10);
    replies
        .iter()
        .map(|reply| format!("{:?}\n{}", reply.headers, String::from_utf8_lossy(&reply.body)))
        .collect()
}

fn new_api_key(node: &Node) -> String {
    let (json, body) = ([("content-type", "application/json")], br#"{"name": "shop", "role": "write"}"#);
    node.ask("POST", "/v1/api-keys", &json, body).unwrap().json()["key"].as_str().unwrap().to_owned()
}

#[test]
fn secrets_in_requests_reach_no_other_client_and_no_log_or_file() {
    let site = Site::with(Security::Keys);
    fs::write(site.path("users"), "user ada on >s3cret-of-ada ~* +ping").unwrap();
    let mut node = site.start("data", &[&VERBOSE[..], &["--requirepass=s3cret", "--aclfile=users"]].concat());
    let [mut admin, mut monitor, mut client, mut denied] = [(); 4].map(|()| node.connect());
    for setting in [
        "slowlog-log-slower-than 0 slowlog-max-len 1000",
        "commandlog-request-larger-than 1 commandlog-large-request-max-len 1000",
    ] {
        assert_eq!(admin.say(&format!("CONFIG SET {setting}")).to_string(), "+OK");
    }
    monitor.say("MONITOR");
    let key = new_api_key(&node);
    assert!(!node.connect_with(Some(&key)).unwrap().say("SET key value").is_error());
    assert!(!denied.say("AUTH ada s3cret-of-ada").is_error());
    assert!(denied.say("CONFIG SET requirepass s3cret").is_error());
    let mut outputs = vec![];
    for key in [&key, MARK] {
        for target in ["/v1/keys/key", "/v1/api-keys", "/v1/stats?api_key=s3cret"] {
            node.client().with_key(Some(key)).ask("GET", target, &[], b"").unwrap();
        }
    }
    send_secrets(&node, &mut client);
    admin.say("ECHO end");
    outputs.extend(
        std::iter::repeat_with(|| monitor.next().text()).take_while(|line| !line.ends_with("\"end\"")),
    );
    let reports = "SLOWLOG GET -1 | COMMANDLOG GET -1 large-request | ACL LOG 1000 | ACL LIST | ACL GETUSER bob \
        | CLIENT LIST | INFO everything | CONFIG GET * | LATENCY HISTOGRAM";
    for line in reports.split('|') {
        let reply = admin.say(line);
        assert!(!reply.is_error(), "{line}: {reply}");
        outputs.push(reply.to_string().replace("], [", "\n"));
    }
    for shown in ["\"HELLO\" \"2\"", "\"SENTINEL\", \"SET\"", "\"slowlog-max-len\", \"1000\""] {
        assert!(outputs.concat().contains(shown), "{shown}");
    }
    outputs.extend(pages(&node).iter().map(|page| page.replace("},", "\n")));
    outputs.extend(["backup saved", "key list"].map(|tool| node.run(tool).is(0, &[]).text()));
    node.stop();
    outputs.push(node.output());
    assert_hidden(&[outputs, files_in(&node.data_dir), files_in(&site.path("saved"))].concat(), &[&key]);
}

#[test]
fn the_members_of_a_set_show_and_store_no_secret() {
    let flags = [&VERBOSE[..], &["--requirepass=s3cret"]].concat();
    let mut set = Cluster::plan(&Site::with(Security::Keys), &[3], &flags).start();
    let follower = &set[(set.primary() + 1) % 3];
    let key = new_api_key(follower);
    eventually(|| follower.say("ACL SETUSER ada on >s3cret") == "+OK");
    let mut client = follower.client().with_key(Some(&key));
    eventually(|| client.ask("PUT", "/v1/keys/key", &[], b"value").unwrap().status < 300);
    let mut outputs = Vec::from_iter(set.iter().flat_map(pages));
    for node in set.iter_mut() {
        node.kill();
        outputs.extend(files_in(&node.data_dir).into_iter().chain([node.output()]));
    }
    assert_hidden(&outputs, &[&key]);
}

#[cfg(target_os = "linux")]
mod process_list {
    use super::*;
    use crate::support::process::Process;

    #[track_caller]
    fn assert_unlisted(process: &Process, kept: &str) {
        let line = fs::read_to_string(format!("/proc/{}/cmdline", process.id())).unwrap().replace('\0', " ");
        assert!(line.contains(kept), "{line}");
        assert_hidden(&[line, process.output()], &[]);
    }

    #[test]
    fn a_server_hides_its_password() {
        for flags in
            [&["--requirepass", "--s3cret"][..], &["--requirepass=--s3cret"], &["-requirepass", "--s3cret"]]
        {
            let node = Node::start(&[flags, &["--fsync", "never"]].concat());
            assert_unlisted(node.process(), "--fsync never");
            assert_eq!(node.say("AUTH --s3cret"), "+OK");
        }
    }

    /// With a logfile the server re-executes itself, which needs the real arguments.
    #[test]
    fn redis_server_hides_its_passwords_also_after_an_exec() {
        for arguments in [
            &["--requirepass", "s3cret"][..],
            &["--RequirePass s3cret", "--masterauth", "s3cret"],
            &["--emberkeep-requirepass", "s3cret"],
            &["--user", "default", "on", ">s3cret", "+@all"],
            &["--requirepass", "s3cret", "--logfile", "log", "--loglevel", "debug"],
        ] {
            let mut node = Node::new(&[]);
            node.spawn_by(&mut redis_server(&node, arguments));
            eventually(|| node.try_connect().is_ok_and(|mut client| !client.say("AUTH s3cret").is_error()));
            assert_unlisted(node.process(), &format!("--port {}", node.resp.port()));
            node.stop();
            assert_hidden(&files_in(node.site.dir()), &[]);
        }
    }

    #[test]
    fn an_import_hides_the_passwords_of_its_urls() {
        let nodes = [(); 2].map(|()| Node::start(&["--requirepass=s3cret"]));
        let [mut source, mut target] = nodes.each_ref().map(|node| node.connect_with(Some(MARK)).unwrap());
        assert!(!source.run(&["EVAL", "for n = 1, 1000 do redis.call('SET', n, n) end", "0"]).is_error());
        let (site, [from, to]) = (Site::new(), nodes.each_ref().map(|node| node.resp));
        let line = format!("import redis://:s3cret@{from} --to=default:s3cret@{to} --rate 5");
        let mut import = Process::start(&mut site.tool(&line));
        eventually(|| target.say("DBSIZE").to_string() != ":0");
        assert_unlisted(&import, &format!("@{from} --to="));
        import.kill();
        assert_hidden(&files_in(site.dir()), &[]);
    }
}
