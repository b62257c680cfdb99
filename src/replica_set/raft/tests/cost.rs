//! The number of syncs that consensus needs, counted on real ledgers over simulated disks.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use emberkeep_storage::internal::{
    ledger::{Found, Ledger},
    sim::{disk::SimDisk, faults::Call},
    vfs::Vfs,
};
use openraft::{
    EntryPayload,
    async_runtime::watch::WatchReceiver,
    storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt},
};
use tokio::time::{sleep, timeout};

use super::{Calls, From, Groups};
use crate::replica_set::{
    raft::{
        Ballot, Consensus, Data, Group,
        log::Log,
        types::{Entry, LogId, Member},
    },
    timing::Timing,
};

const GROUPS: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_group_costs_each_member_one_sync_of_its_ledger_and_none_of_its_data() {
    let calls = Calls::default();
    let (mut members, mut stores) = (BTreeMap::new(), Vec::new());
    for id in 1..=3 {
        let me = Member { name: format!("n{id}"), ..Member::default() };
        let (disk, data) = (SimDisk::new(), Arc::new(Groups::default()));
        let from = Arc::new(From { name: me.name.clone(), calls: calls.clone() });
        let member = Consensus::start((id, me.clone()), Timing::default(), open(&disk), data.clone(), from)
            .await
            .unwrap();
        // On a loaded machine an election could add the syncs of its votes.
        member.set_ballot(Ballot { is_reluctant: id != 1, ..Ballot::default() });
        calls.members.lock().unwrap().insert(me.name.clone(), member);
        members.insert(id, me);
        stores.push((disk, data));
    }
    let leader = calls.members.lock().unwrap()["n1"].clone();
    leader.form(members).await.unwrap();
    let wait = leader.raft.wait(Some(TIMEOUT));
    let term = wait.current_leader(1, "the election").await.unwrap().current_term;
    // Returns when all members have synced and applied the group, so that no two groups share a sync.
    let commit = async |last| {
        leader.propose(term, group(last), || true).await.unwrap();
        while stores.iter().any(|(_, data)| data.last() < last) || !is_durable_everywhere(&leader, last) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let counts = || [0, 1, 2].map(|member| syncs(&stores[member].0));

    timeout(TIMEOUT, commit(1)).await.unwrap();
    let before = counts();
    for number in 1..=GROUPS {
        timeout(TIMEOUT, commit(1 + number)).await.unwrap();
        assert_eq!(counts(), before.map(|count| count + number));
    }
    assert!(stores.iter().all(|(_, data)| *data.syncs.lock().unwrap() == 0));

    let members = std::mem::take(&mut *calls.members.lock().unwrap());
    for member in members.values() {
        member.stop().await.unwrap();
    }
}

#[tokio::test]
async fn groups_that_arrive_during_a_sync_share_the_next_one() {
    let disk = SimDisk::new();
    let (ledger, found) = open(&disk);
    let mut log = Log::new(ledger, found).unwrap();
    let entry =
        |index| [Entry { log_id: LogId::new(1.into(), index), payload: EntryPayload::Normal(group(index)) }];
    // The first append also creates a file.
    log.blocking_append(entry(0)).await.unwrap();
    let before = syncs(&disk);

    let ((begins, begun), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let released = Mutex::new(released);
    disk.on_sync(Box::new(move || {
        begins.send(()).ok();
        released.lock().unwrap().recv().ok();
    }));
    log.append(entry(1), IOFlushed::noop()).await.unwrap();
    begun.recv_timeout(TIMEOUT).unwrap();
    for index in 2..=GROUPS {
        log.append(entry(index), IOFlushed::noop()).await.unwrap();
    }
    drop(release);
    log.close().await.unwrap();
    assert_eq!(syncs(&disk) - before, 2);
}

/// Whether every member, the leader included, has reported the sync of this group.
fn is_durable_everywhere(leader: &Consensus, last: u64) -> bool {
    let now = leader.raft.metrics().borrow_watched().clone();
    let matched = now.replication.unwrap();
    matched.values().all(|other| *other == matched[&now.id])
        && leader.progress().values().all(|progress| progress.behind.is_some_and(|(lsn, _)| lsn.0 == last))
}

fn open(disk: &SimDisk) -> (Ledger, Found) {
    let dir = Path::new("/data");
    disk.create_dir(dir).unwrap();
    // All groups fit into one file.
    Ledger::open_with(Arc::new(disk.clone()), dir, 1 << 20, 1).unwrap()
}

fn syncs(disk: &SimDisk) -> u64 {
    disk.calls(Call::Sync) + disk.calls(Call::SyncDir)
}

fn group(last: u64) -> Group {
    Group { last, frames: vec![7; 100].into() }
}
