//! The lease by which a copy or a backup keeps the snapshot and the log of its source.
//!
//! A thread renews it, so a reader that is busy with its own disk does not lose it. The source ends it when the renewals stop
//! (`source::retention`).

use std::{
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use emberkeep_storage::Lsn;
use hyper::Request;

use super::peer::{NoReply, Peer};
use crate::sync::Mutex;

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// How long a tool waits until the source knows that the lease has ended.
const END_WAIT: Duration = Duration::from_secs(3);

/// The needs and the progress of a reader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Terms {
    /// The reader needs the log after this frame.
    pub after: Lsn,
    pub snapshot: Option<Lsn>,
    /// A backup has no node of its own, so the source reports its progress.
    pub backup: Option<BackupProgress>,
    pub has_ended: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupProgress {
    pub done: u64,
    pub left: Option<u64>,
    /// Counts the work that moves no bytes.
    pub steps: u64,
}

struct Shared {
    terms: Terms,
    snapshot_steps: Option<u64>,
}

/// A lease, which ends when it is dropped.
pub(crate) struct Lease {
    shared: Arc<Mutex<Shared>>,
    /// Dropping this sender wakes the thread.
    alive: mpsc::Sender<()>,
    /// Closes when the thread ends.
    ended: mpsc::Receiver<()>,
}

impl Lease {
    pub(crate) fn begin(source: Peer, terms: Terms) -> Lease {
        let ((alive, dropped), (running, ended)) = (mpsc::channel(), mpsc::channel());
        let shared = Arc::new(Mutex::new(Shared { terms, snapshot_steps: None }));
        let lease = Lease { shared: shared.clone(), alive, ended };
        let run = move || {
            if let Err(error) = renew_until(&dropped, &source, &shared) {
                tracing::warn!("the source may prune its log during the copy: {error}");
            }
            drop(running);
        };
        if let Err(error) = thread::Builder::new().name("lease".to_owned()).spawn(run) {
            tracing::warn!("the source may prune its log during the copy: {error}");
        }
        lease
    }

    /// Changes the terms of the next renewal.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Terms)) {
        change(&mut self.shared.lock().terms);
    }

    /// A number that grows while the source prepares a snapshot. `None` if it has not reported one.
    pub(crate) fn snapshot_steps(&self) -> Option<u64> {
        self.shared.lock().snapshot_steps
    }

    /// Ends the lease, and blocks briefly until the source knows.
    pub(crate) fn end(self) {
        drop(self.alive);
        self.ended.recv_timeout(END_WAIT).ok();
    }
}

fn renew_until(dropped: &mpsc::Receiver<()>, source: &Peer, shared: &Mutex<Shared>) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (id, mut has_ended) = (emberkeep_client::internal::peer::nonce(), false);
    loop {
        let terms = Terms { has_ended, ..shared.lock().terms };
        match runtime.block_on(renew(source, &id, terms)) {
            Ok(steps) => shared.lock().snapshot_steps = steps,
            Err(why) => tracing::debug!("the lease of a copy was not renewed: {why}"),
        }
        if has_ended {
            return Ok(());
        }
        has_ended = dropped.recv_timeout(RENEW_EVERY) == Err(mpsc::RecvTimeoutError::Disconnected);
    }
}

async fn renew(source: &Peer, id: &str, terms: Terms) -> Result<Option<u64>, NoReply> {
    let Terms { after, snapshot, backup, has_ended } = terms;
    let numbers = [
        ("snapshot", snapshot.map(|begin| begin.0)),
        ("done", backup.map(|backup| backup.done)),
        ("left", backup.and_then(|backup| backup.left)),
        ("steps", backup.map(|backup| backup.steps)),
    ];
    let mut target = format!("/v1/log/lease?id={id}&after={after}&end={has_ended}");
    target.extend(numbers.iter().filter_map(|(name, number)| Some(format!("&{name}={}", (*number)?))));
    let body = source.whole(source.send(Request::post(target)).await?).await?;
    Ok(serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default()["snapshot_steps"].as_u64())
}
