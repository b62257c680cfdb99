//! What a node reports in each state, beside what Valkey reports in its nearest state.
//!
//! | column | Emberkeep | Valkey |
//! |---|---|---|
//! | loading | A single node starts. | A primary loads its dump file. |
//! | returning | A follower starts. | A replica loads its dump file. |
//! | copying | A new member copies the data. | A replica loads the file of its primary. |
//! | orphaned | A follower has lost the other members. | A replica has lost its primary. |
//! | detached | A follower's directory is detached. | A replica has started without its primary. |
//! | halted | A write of the log has failed. | A save has failed. |
//! | importing | `IMPORT BEGIN` | `import-mode yes` |
//!
//! A cell `a/b` is a known difference: Emberkeep reports `a`, and Valkey `b`. `-` is an absent field.
//! For a replica of Valkey, a real sentinel answers `SENTINEL`.

#![cfg(target_os = "linux")]
#![expect(clippy::disallowed_methods, reason = "it obstructs a file of Valkey")]

use std::{io::ErrorKind, net::SocketAddr, process::Command, time::Duration};

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use super::loading::Load;
use crate::support::{
    Cluster, Site, budget,
    gate::Gate,
    ports::free_address,
    process::Process,
    wait::{eventually, wait_for},
    wire::{Client, Value, ValueExt, words},
};

const STANDALONE: &str = "
                                         | loading         | returning        | copying       | orphaned      | detached          | halted     | importing
    AUTH default pw                      | waits/OK        | waits/OK         | waits/OK      | OK            | OK                | OK         | OK
    HELLO 3: role                        | master          | replica          | replica       | replica       | replica           | master     | master
    HELLO 3: mode                        | standalone      | standalone       | standalone    | standalone    | standalone        | standalone | standalone
    SELECT 1                             | OK              | OK               | OK            | OK            | OK                | OK         | OK
    CLIENT SETNAME app                   | OK              | OK               | OK            | OK            | OK                | OK         | OK
    CLIENT SETINFO LIB-NAME lib          | OK              | OK               | OK            | OK            | OK                | OK         | OK
    SUBSCRIBE news: 0                    | waits/subscribe | waits/subscribe  | ERR/subscribe | ERR/subscribe | subscribe         | subscribe  | subscribe
    PING                                 | LOADING         | LOADING          | LOADING       | PONG          | PONG              | MISCONF    | PONG
    GET absent                           | LOADING         | LOADING          | LOADING       | nil           | nil               | nil        | nil
    SET k v                              | LOADING         | LOADING/READONLY | READONLY      | READONLY      | READONLY          | MISCONF    | READONLY/OK
    INFO: loading                        | 1               | 1                | 1             | 0             | 0                 | 0          | 0
    INFO: role                           | master          | slave            | slave         | slave         | slave             | master     | master
    INFO: master_port                    | -               | 0/positive       | positive      | positive      | 0/positive        | -          | -
    INFO: master_link_status             | -               | down             | down          | down          | down              | -          | -
    INFO: master_link_down_since_seconds | -               | -1               | -1            | positive      | -1                | -          | -
    INFO: master_sync_in_progress        | -               | 0                | 1             | 0             | 0                 | -          | -
    INFO: cluster_enabled                | 0               | 0                | 0             | 0             | 0                 | 0          | 0
    ROLE: 0                              | master          | slave            | slave         | slave         | slave             | master     | master
    ROLE: 3                              | -               | connect          | sync          | connect       | connect           | -          | -
    SENTINEL MASTER mymaster: flags      | LOADING/ERR     | LOADING/master   | ERR/master    | master,s_down | ERR/master,s_down | ERR        | ERR
    CLUSTER INFO                         | LOADING/ERR     | LOADING/ERR      | ERR           | ERR           | ERR               | ERR        | ERR";

/// With `--redis-cluster`, and with `cluster-enabled yes`.
const CLUSTER: &str = "
                                | loading        | returning     | copying       | orphaned | detached     | halted  | importing
    HELLO 3: mode               | cluster        | cluster       | cluster       | cluster  | cluster      | cluster | cluster
    READONLY                    | OK             | OK            | OK            | OK       | OK           | OK      | OK
    INFO: cluster_enabled       | 1              | 1             | 1             | 1        | 1            | 1       | 1
    INFO: loading               | 1              | 1             | 1             | 0        | 0            | 0       | 0
    CLUSTER INFO: cluster_state | LOADING/fail   | LOADING/fail  | LOADING/ok    | fail     | ok/fail      | ok      | ok
    CLUSTER NODES: myself       | LOADING/master | LOADING/slave | LOADING/slave | slave    | master/slave | master  | master";

/// One side of a table.
#[derive(Clone, Copy)]
struct Table {
    is_cluster: bool,
    is_valkey: bool,
}

impl Table {
    /// Waits until a server has reached a state: all cells of that column hold in one pass.
    #[track_caller]
    fn expect(self, state: &str, server: SocketAddr, sentinel: SocketAddr) {
        let text = if self.is_cluster { CLUSTER } else { STANDALONE };
        let rows =
            Vec::from_iter(text.lines().skip(1).map(|row| Vec::from_iter(row.split('|').map(str::trim))));
        let column = rows[0].iter().position(|name| *name == state).unwrap();
        let difference = |row: &Vec<&str>| {
            let (ours, theirs) = row[column].split_once('/').unwrap_or((row[column], row[column]));
            let wanted = if self.is_valkey { theirs } else { ours };
            let found = probe(
                if row[0].starts_with("SENTINEL") { sentinel } else { server },
                row[0],
                wanted == "waits",
            );
            let holds = match wanted {
                "positive" => found.parse().is_ok_and(|number: u64| number > 0),
                _ => found == wanted,
            };
            (!holds).then(|| format!("\n{} is {found}, and not {wanted}", row[0]))
        };
        wait_for(state, || {
            let differences = String::from_iter(rows[1..].iter().filter_map(difference));
            if differences.is_empty() { Ok(()) } else { Err(differences) }
        });
    }
}

/// Runs `COMMAND: part` on a new connection. Returns that part of the reply, or the code of an error.
fn probe(server: SocketAddr, row: &str, may_wait: bool) -> String {
    let (line, part) = row.split_once(": ").unwrap_or((row, ""));
    let reply = Client::try_connect(server).and_then(|mut client| {
        if may_wait {
            client.stream().set_read_timeout(Some(Duration::from_millis(100)))?;
        }
        client.command(&words(line))
    });
    let found = match reply {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            Some("waits".to_owned())
        }
        Err(error) => Some(error.to_string()),
        Ok(Value::Error(text)) => text.split(' ').next().map(str::to_owned),
        Ok(Value::Map(pairs)) => {
            pairs.iter().find(|(name, _)| name.text() == part).map(|(_, value)| value.text())
        }
        Ok(Value::Array(items)) => match part.parse::<usize>() {
            Ok(at) => items.get(at).map(ValueExt::text),
            Err(_) => items.chunks(2).find(|pair| pair[0].text() == part).map(|pair| {
                let flags = pair[1].text();
                Vec::from_iter(["master", "s_down"].into_iter().filter(|flag| flags.contains(flag))).join(",")
            }),
        },
        Ok(text @ Value::Bulk(_)) => text.text().split_whitespace().find_map(|word| {
            Some(word.strip_prefix(part)?.strip_prefix([':', ','])?.split(',').next()?.to_owned())
        }),
        Ok(other) => Some(other.to_string().trim_start_matches('+').to_owned()),
    };
    found.unwrap_or_else(|| "-".to_owned())
}

#[test]
fn each_state_is_reported_as_the_table_says() {
    budget::reserve(3);
    for is_cluster in [false, true] {
        let flags = is_cluster.then_some("--redis-cluster");
        let expect = |state: &str, at| Table { is_cluster, is_valkey: false }.expect(state, at, at);
        states_of_a_single_node(flags.as_slice(), expect);
        states_of_a_member(flags.as_slice(), expect);
    }
}

fn states_of_a_single_node(flags: &[&str], expect: impl Fn(&str, SocketAddr)) {
    let site = Site::new();
    let mut node = site.start("importing", flags);
    let load = Load::restart(&mut node);
    expect("loading", node.resp);
    load.finish(&mut node);
    assert_eq!(node.say("IMPORT BEGIN"), "+OK");
    expect("importing", node.resp);

    let mut node = site.node("halted", &[flags, &["--halt-grace=none"]].concat());
    node.launcher = ["sh", "-c", "trap '' XFSZ; exec \"$@\"", "sh"].map(String::from).into();
    node.serve();
    let no_bytes = Rlimit { current: Some(0), maximum: Some(0) };
    prlimit(Pid::from_raw(node.process().id() as i32), Resource::Fsize, no_bytes).unwrap();
    assert!(node.connect().say("SET k v").is_error());
    expect("halted", node.resp);
}

fn states_of_a_member(flags: &[&str], expect: impl Fn(&str, SocketAddr)) {
    let flags = [flags, &["--replica-log=0", "--segment-size=1MiB", "--compress=none"]].concat();
    let (gate, mut set) = (Gate::default(), Cluster::plan(&Site::new(), &[3], &flags));
    // The node with data founds the set. Its log is pruned, so the others copy its snapshot.
    set[0].peers.clear();
    set[0].serve();
    assert_eq!(set[0].say("ACL SETUSER app on >pw"), "+OK");
    let first_segment = set[0].data_dir.join(format!("wal/{:020}.wal", 1));
    assert!(first_segment.exists());
    eventually(|| {
        assert_eq!(set[0].put("ballast", &vec![1; 600_000]).status / 100, 2);
        set[0].say("SAVE") == "+OK" && !first_segment.exists()
    });
    set[0].stop();
    gate.close_for("GET /v1/log/snapshot/");
    let urls = Vec::from_iter(set.iter().map(|node| gate.before(node)));
    for (node, url) in set.iter_mut().zip(&urls) {
        node.flags.push(format!("--advertise={url}"));
        node.peers.clone_from(&urls);
        node.spawn();
    }
    gate.wait_until_reached();
    set[1].wait_serving();
    expect("copying", set[1].resp);
    let logins = ["pw", "wrong"].map(|password| {
        let mut client = set[1].connect();
        client.send(format!("ECHO a\r\nAUTH app {password}\r\n"));
        client.next();
        client
    });
    gate.open();
    assert_eq!(logins.map(|mut client| client.next().is_error()), [false, true]);

    let follower = (set.settle() + 1) % 3;
    let load = Load::restart(&mut set[follower]);
    expect("returning", set[follower].resp);
    load.finish(&mut set[follower]);

    let last = (set.settle() + 1) % 3;
    eventually(|| set[last].say("SENTINEL CKQUORUM mymaster").starts_with("+OK"));
    // The other follower dies first, so that it cannot elect this one.
    [1, 2].into_iter().for_each(|step| set[(last + step) % 3].kill());
    expect("orphaned", set[last].resp);

    set[last].kill();
    set[last].run_offline("cluster detach").is(0, &[]);
    set[last].serve();
    expect("detached", set[last].resp);
}

/// A valkey-server that keeps its ports and its directory.
struct Valkey {
    process: Option<Process>,
    at: SocketAddr,
    bus: u16,
    site: Site,
    is_cluster: bool,
}

impl Valkey {
    /// Loading takes minutes with these settings, and the server answers meanwhile.
    const SLOW: &str = "key-load-delay 10000\nloading-process-events-interval-bytes 1024";

    fn new(is_cluster: bool) -> Valkey {
        Valkey {
            process: None,
            at: free_address(),
            bus: free_address().port(),
            site: Site::new(),
            is_cluster,
        }
    }

    fn restart(&mut self, settings: &str) {
        self.process = None;
        let (file, cluster) = (self.site.path("valkey.conf"), if self.is_cluster { "yes" } else { "no" });
        let usual = format!(
            "bind 127.0.0.1\nport {}\ncluster-enabled {cluster}\ncluster-port {}\ncluster-node-timeout 2000\n\
             enable-debug-command yes\nrdbcompression no\nrepl-diskless-sync-delay 0\n",
            self.at.port(),
            self.bus
        );
        std::fs::write(&file, usual + settings).unwrap();
        let mut command = Command::new("valkey-server");
        command
            .current_dir(self.site.dir())
            .arg(file)
            .args(settings.starts_with("sentinel").then_some("--sentinel"));
        self.process = Some(Process::start(&mut command));
    }

    /// Repeats a command until it succeeds.
    fn insist(&self, line: &str) -> Value {
        wait_for(line, || match Client::try_connect(self.at)?.command(&words(line))? {
            Value::Error(text) => Err(std::io::Error::other(text)),
            reply => Ok(reply),
        })
    }
}

#[test]
#[ignore = "needs valkey-server 9"]
fn valkey_reports_its_nearest_states_as_the_table_says() {
    budget::reserve(3);
    for is_cluster in [false, true] {
        let table = Table { is_cluster, is_valkey: true };
        let [mut primary, mut replica, mut sentinel] = [is_cluster, is_cluster, false].map(Valkey::new);
        let place = format!("127.0.0.1 {}", primary.at.port());
        primary.restart("");
        if is_cluster {
            primary.insist("CLUSTER ADDSLOTSRANGE 0 16383");
        }
        primary.insist("DEBUG POPULATE 20000 key 1024");
        primary.insist("SAVE");
        primary.restart(Valkey::SLOW);
        table.expect("loading", primary.at, primary.at);
        primary.restart("import-mode yes");
        table.expect("importing", primary.at, primary.at);

        // One sentinel is no quorum, so it promotes no replica.
        sentinel.restart(&format!(
            "sentinel monitor mymaster {place} 2\nsentinel down-after-milliseconds mymaster 2000"
        ));
        let follow = if is_cluster { String::new() } else { format!("replicaof {place}\n") };
        replica.restart(&(follow.clone() + Valkey::SLOW));
        if is_cluster {
            replica.insist(&format!("CLUSTER MEET {place} {}", primary.bus));
            replica.insist(&format!("CLUSTER REPLICATE {}", primary.insist("CLUSTER MYID").text()));
        }
        table.expect("copying", replica.at, sentinel.at);
        replica.restart(&(follow.clone() + Valkey::SLOW));
        table.expect("returning", replica.at, sentinel.at);
        replica.restart(&follow);
        eventually(|| probe(replica.at, "INFO: master_link_status", false) == "up");

        primary.site.remove("dump.rdb");
        std::fs::create_dir(primary.site.path("dump.rdb")).unwrap();
        primary.insist("BGSAVE");
        table.expect("halted", primary.at, primary.at);
        drop(primary);
        table.expect("orphaned", replica.at, sentinel.at);
        replica.restart(&follow);
        table.expect("detached", replica.at, sentinel.at);
    }
}
