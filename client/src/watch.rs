//! Reports changes of entries as they happen.
//!
//! Each replica set has its own stream. A task for each set remembers the position behind the last change. When a connection is
//! lost, it continues there on any node of the set, so no change is missing or repeated. A set that joins the cluster later is
//! followed from the beginning of its log.
//!
//! A slow application costs no memory: the tasks wait for it, and the log of the server is the buffer.

use std::{collections::BTreeSet, time::Duration};

use tokio::{
    sync::mpsc,
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep},
};

use crate::{
    cache::Cache,
    change::Change,
    error::{Error, ErrorKind, Result},
    follower::{Follower, number},
    text::encode64,
};

/// Maximum number of changes that wait for the application.
const WAITING_MAX: usize = 64;
/// Interval of the checks for new replica sets.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The changes of all keys with a prefix, as they happen. Created by [`Cache::watch`].
#[derive(Debug)]
pub struct Watch {
    changes: mpsc::Receiver<Result<Change>>,
    /// The task that follows the replica sets.
    following: JoinHandle<()>,
    /// The error that has ended the watch.
    ended: Option<Error>,
}

impl Cache {
    /// Follows the changes of all keys that begin with these bytes. Every change after the return of this function is reported.
    /// To keep a copy of entries, follow the rules at [`Change`].
    ///
    /// ```no_run
    /// # async fn example(cache: emberkeep_client::Cache) -> emberkeep_client::Result<()> {
    /// let mut changes = cache.watch("price/").await?;
    /// loop {
    ///     let change = changes.next().await?;
    ///     println!("{change:?}");
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// `Unavailable` if a replica set does not answer; `Denied`; `Invalid` if the server keeps no log.
    pub async fn watch(&self, prefix: impl AsRef<[u8]>) -> Result<Watch> {
        self.begin_watch(format!("prefix64={}", encode64(prefix.as_ref()))).await
    }

    /// As [`watch`](Self::watch), with the new values.
    ///
    /// # Errors
    /// As [`watch`](Self::watch).
    pub async fn watch_values(&self, prefix: impl AsRef<[u8]>) -> Result<Watch> {
        self.begin_watch(format!("prefix64={}&values=true", encode64(prefix.as_ref()))).await
    }

    async fn begin_watch(&self, parameters: String) -> Result<Watch> {
        let deadline = Instant::now() + self.terms.timeout;
        // With an outdated map, an existing set would look like a new one, and its old changes would be reported.
        let map = self.shared.router.directory.latest_map(deadline).await?;
        let (sender, changes) = mpsc::channel(WAITING_MAX);
        let newcomer = Follower::from_the_beginning(
            self.shared.clone(),
            sender,
            self.terms.with_database(parameters, '&'),
        );
        let mut followers = JoinSet::new();
        for set in &map.sets {
            let mut follower = newcomer.of_set(number(set));
            let stream = follower.begin_now(deadline).await?;
            followers.spawn(follower.follow(Some(stream)));
        }
        let known = map.sets.iter().map(number).collect();
        let following = tokio::spawn(follow_new_sets(newcomer, known, followers));
        Ok(Watch { changes, following, ended: None })
    }
}

impl Watch {
    /// Waits for the next change. Dropping the future loses no change.
    ///
    /// # Errors
    /// `Gap` if changes are missing, because the application or the connection was away for longer than the log reaches back:
    /// discard everything that you derived from this watch, and start a new one. `Denied` if the API key was revoked.
    /// `Undecryptable` if a single value cannot be decrypted: the next call continues behind it. A lost connection is no error.
    pub async fn next(&mut self) -> Result<Change> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        let ended = || Err(Error::new(ErrorKind::Gap, "the runtime has ended this watch"));
        let change = self.changes.recv().await.unwrap_or_else(ended);
        if let Err(error) = &change
            && error.kind() != ErrorKind::Undecryptable
        {
            self.following.abort();
            self.ended = Some(error.clone());
        }
        change
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.following.abort();
    }
}

/// Follows sets that join the cluster. When this task is aborted, all `followers` end.
async fn follow_new_sets(newcomer: Follower, mut known: BTreeSet<u16>, mut followers: JoinSet<()>) {
    loop {
        sleep(LOOK_EVERY).await;
        let sets = newcomer.sets().await;
        for set in sets.into_iter().filter(|set| known.insert(*set)) {
            followers.spawn(newcomer.of_set(set).follow(None));
        }
    }
}
