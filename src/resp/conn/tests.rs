//! Commands on a connection without a socket. The cases of the cost sweep count allocated and logged bytes instead of time.

mod permission;

use std::{collections::BTreeMap, sync::Arc};

use emberkeep_storage::{Components, Fsync, Settings};

use super::{
    outbox::Outbox,
    run::{Next, Runner},
};
use crate::{
    net::budget::Budget,
    node::{Node, Opening, upgrade::FORMAT_MAX},
    resp::{
        RedisConf,
        command::{row::Run, table::TABLE},
        fail::Fail,
        long_values::LongReply,
        session::Session,
        shared::Shared,
        wire::{
            reply::{Proto, Reply},
            request::OwnedArgs,
        },
    },
    settings::Config,
};

const CASES: &str = include_str!("../../../benches/costs/cases.txt");
const FILL: &str = include_str!("../../../benches/costs/fill.lua");
/// Elements of the small and the large keys. A copy of a large one takes at least 160,000 bytes.
const SIZES: [usize; 2] = [200, 10_000];

/// The growth, the keys and the commands of each case.
fn cases() -> impl Iterator<Item = [&'static str; 3]> {
    CASES
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(|line| Vec::from_iter(line.split(" | ")).try_into().unwrap())
}

#[test]
fn every_command_on_data_has_a_case_in_the_cost_sweep() {
    let names: Vec<_> = cases()
        .flat_map(|[.., commands]| commands.split("; "))
        .filter_map(|line| line.split(' ').next())
        .collect();
    for command in TABLE.iter().filter(|command| matches!(command.run, Run::Keys(_) | Run::Script)) {
        assert!(
            names.contains(&&*command.name.to_uppercase()),
            "add {} to benches/costs/cases.txt",
            command.name
        );
    }
}

/// A connection without a socket, so that its commands allocate in the thread of the test.
struct Direct {
    shared: Shared,
    session: Session,
    _dir: tempfile::TempDir,
}

impl Direct {
    async fn open() -> Direct {
        let (dir, address) = (tempfile::tempdir().unwrap(), ([127, 0, 0, 1], 1).into());
        let settings = Settings { fsync: Fsync::Never, ..Settings::new(dir.path().join("data")) };
        let node = Arc::new(
            Node::open(settings, Components::os().unwrap(), Opening::Primary, Default::default()).unwrap(),
        );
        node.config().mark_format(FORMAT_MAX).await.unwrap();
        let counters = node.traffic().serve_redis(|| TABLE.iter().map(|command| command.name).collect());
        let config = Config { script_time: std::time::Duration::MAX, ..Config::default() };
        let shared = Shared::new(
            node,
            Arc::new(Budget::new(1 << 30)),
            (config, RedisConf::default()),
            (address, false),
            counters,
        );
        Direct { session: Session::new(shared.connect(address, address).unwrap()), shared, _dir: dir }
    }

    fn ask<'a>(&mut self, words: impl IntoIterator<Item = &'a str>) -> Outbox {
        let (mut args, mut outbox) = (OwnedArgs::default(), Outbox::default());
        words.into_iter().for_each(|word| args.push(word.as_bytes()));
        loop {
            match Runner::default().run(&self.shared, &mut self.session, args.args(), &mut outbox) {
                Next::Go => return outbox,
                Next::Again(Fail::NoRoom(bytes)) => self.shared.node.engine().ready(bytes).wait().unwrap(),
                other => panic!("{other:?}"),
            }
        }
    }

    fn run<'a>(&mut self, words: impl IntoIterator<Item = &'a str>) {
        let outbox = self.ask(words);
        assert!(!outbox.replies.starts_with(b"-"), "{}", outbox.replies.escape_ascii());
    }

    /// Allocated and logged bytes: the least of some repetitions, because buffers grow and nodes split now and then.
    fn cost(&mut self, commands: &str, numbers: std::ops::Range<usize>) -> [u64; 2] {
        numbers.fold([u64::MAX; 2], |[allocated, logged], number| {
            let lines: Vec<_> = commands
                .split("; AGAIN; ")
                .zip(2 * number..)
                .map(|(half, number)| half.replace('%', &number.to_string()))
                .collect();
            let before = self.shared.node.storage().stats().log_bytes;
            let counted = allocation_counter::measure(|| {
                lines.iter().flat_map(|half| half.split("; ")).for_each(|line| self.run(line.split(' ')))
            });
            [
                allocated.min(counted.bytes_total),
                logged.min(self.shared.node.storage().stats().log_bytes - before),
            ]
        })
    }
}

#[tokio::test]
async fn small_commands_allocate_and_log_no_more_on_large_keys() {
    let (mut direct, mut costs) = (Direct::open().await, BTreeMap::<_, Vec<_>>::new());
    // Scripts by digest and functions run the code of `EVAL`.
    let cases: Vec<_> = cases()
        .filter(|[growth, _, commands]| {
            *growth == "1" && !commands.contains("$sha") && !commands.starts_with("FCALL")
        })
        .collect();
    for (size, group) in SIZES
        .into_iter()
        .flat_map(|size| cases.chunk_by(|one, next| one[1] == next[1]).map(move |group| (size, group)))
    {
        let keys = || group[0][1].split(' ');
        direct.run(["FLUSHALL"]);
        for key in keys() {
            direct.run(["EVAL", FILL, "0", key, &size.to_string(), "text"]);
            direct.run(["COPY", key, "original", "REPLACE"]);
        }
        for [.., commands] in group {
            direct.run(["DEL", "new"]);
            direct.run(["COPY", "original", keys().next_back().unwrap(), "REPLACE"]);
            for (commands, numbers) in
                [(commands.to_string(), 1..6), (format!("MULTI; {commands}; AGAIN; {commands}; EXEC"), 6..11)]
            {
                let cost = direct.cost(&commands, numbers);
                costs.entry(commands).or_default().push(cost);
            }
        }
    }
    // A deeper tree has a longer path to copy, and a dense HyperLogLog has 12 KiB.
    costs.retain(|_, both| both[1][0] > both[0][0] + 64_000 || both[1][1] > both[0][1] + 200);
    assert!(costs.is_empty(), "allocated and logged bytes on small and large keys: {costs:?}");
}

#[tokio::test]
async fn a_copying_member_does_not_claim_that_there_is_no_password() {
    let mut direct = Direct::open().await;
    direct.shared.node.engine().demote().unwrap();
    for (is_complete, wanted) in [(false, "-LOADING "), (true, "-ERR AUTH <password> called without")] {
        direct.shared.node.log().replication().set_complete(is_complete);
        let reply = direct.ask(["AUTH", "pw"]).replies.escape_ascii().to_string();
        assert!(reply.starts_with(wanted), "{reply}");
    }
}

#[tokio::test]
async fn reads_of_a_hot_compressed_value_allocate_only_their_replies() {
    let (mut direct, value) = (Direct::open().await, "a page ".repeat(4000));
    direct.run(["SET", "page", &value]);
    for command in ["GET page", "MGET page", "GETEX page"] {
        let [allocated, _] = direct.cost(command, 0..4);
        assert!(allocated < value.len() as u64 + 2000, "{command}: {allocated}");
    }
}

#[tokio::test]
async fn a_long_compressed_reply_is_left_to_another_thread_until_it_is_hot() {
    let mut direct = Direct::open().await;
    for command in ["GET", "MGET", "GETEX"] {
        direct.run(["SET", "page", &"a page ".repeat(100_000)]);
        let is_slow = [(); 3].map(|()| {
            let mut replies = direct.ask([command, "page"]).replies;
            let (storage, due) = (direct.shared.node.storage(), direct.session.due.take());
            let is_slow = matches!(due, Some(LongReply::Offloaded(_)));
            due.iter().for_each(|due| due.write(storage, &mut Reply::new(&mut replies, Proto::Two)).unwrap());
            assert_eq!(replies.len() / 100, 7000);
            is_slow
        });
        assert_eq!(is_slow, [true, true, false], "{command}");
    }
}
