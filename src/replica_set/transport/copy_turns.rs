//! Lets the members of another zone copy the data one after the other.
//!
//! A copied snapshot is unusable until the log behind it has arrived. If all members copied at once, a recovery might find no data.

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use tokio::time::timeout;

use crate::{replica_set::timing::REPORT_EVERY, sync::Mutex};

#[derive(Default)]
pub(super) struct CopyTurns(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl CopyTurns {
    /// Runs a copy after the earlier ones of its zone. `None` if its member `is_silent`, which must not hold up the others.
    pub(super) fn take<C: Future, S: Fn() -> bool>(
        &self,
        zone: String,
        copy: C,
        is_silent: S,
    ) -> impl Future<Output = Option<C::Output>> + use<C, S> {
        let turns = self.0.lock().entry(zone).or_default().clone();
        async move {
            let (_turn, mut copy) = (turns.lock().await, pin!(copy));
            while !is_silent() {
                if let Ok(done) = timeout(REPORT_EVERY, &mut copy).await {
                    return Some(done);
                }
            }
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_zone_has_one_copy_at_a_time_and_none_waits_for_a_silent_member() {
        let (turns, begun) = (CopyTurns::default(), Instant::now());
        let now = || begun.elapsed().as_secs();
        let copies = [("west", 3), ("west", 99), ("west", 99), ("north", 99)].map(|(zone, dies_at)| {
            let copy = async {
                sleep(Duration::from_secs(10)).await;
                now()
            };
            turns.take(zone.to_owned(), copy, move || now() >= dies_at)
        });
        assert_eq!(join_all(copies).await, [None, Some(13), Some(23), Some(10)]);
    }
}
