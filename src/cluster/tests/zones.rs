//! Slot moves between sets that have remote members.

use std::{collections::BTreeSet, sync::atomic::AtomicBool};

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::*;
use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        recovery::{RecoveryStep, Survivor},
        zone_state::ZonedSet,
    },
    placement::zone_policy::ZonePolicy,
};

/// A link that fails when the old set first freezes its slots, until the test repairs it.
struct Link {
    old: Arc<Node>,
    has_failed: AtomicBool,
    is_repaired: AtomicBool,
}

impl Link {
    fn is_frozen(&self) -> bool {
        self.old.topology().placement().is_some_and(|placement| !placement.frozen.is_empty())
    }
}

impl ZonedSet for Link {
    fn sync_remote(&self, within: Duration) -> BoxFuture<'_, Result<BTreeSet<String>>> {
        self.has_failed.fetch_or(self.is_frozen(), Ordering::SeqCst);
        Box::pin(async move {
            if self.has_failed.load(Ordering::SeqCst) && !self.is_repaired.load(Ordering::SeqCst) {
                sleep(within).await;
                return Err(Error::new(Code::Behind, "the link is down"));
            }
            Ok(BTreeSet::new())
        })
    }

    fn recover(&self, _: RecoveryStep) -> BoxFuture<'_, Result<Survivor>> {
        unreachable!("no site is lost")
    }
}

#[tokio::test(start_paused = true)]
async fn a_move_that_loses_the_link_after_its_freeze_is_cancelled_within_two_seconds_and_waits() {
    for set in [0, 1] {
        lose_the_link_of(set).await;
    }
}

async fn lose_the_link_of(set: usize) {
    let world = World::new(0, None, &[0; 2]);
    (0..2).for_each(|at| world.start(at));
    settle(&world, 2).await.unwrap();
    // The old set is not the first, so it has to be told.
    let [new, old] = [0, 1].map(|at| world.running(at).unwrap().0);
    let link = Arc::new(Link { old: old.node.clone(), has_failed: false.into(), is_repaired: false.into() });
    [&new, &old][set].node.topology().share_zones(Arc::<Link>::downgrade(&link));
    new.node
        .topology()
        .store_zone_policy(ZonePolicy { voting: ["east".to_owned()].into(), ..ZonePolicy::default() })
        .await
        .unwrap();
    let served = || old.node.topology().placement().unwrap().served().len();
    let before = served();
    new.weigh(1, 3).await.unwrap();
    let (begun, step, mut frozen) = (Instant::now(), Duration::from_millis(10), Duration::ZERO);
    while begun.elapsed() < Duration::from_secs(15) {
        sleep(step).await;
        frozen += step * link.is_frozen().into();
    }
    assert!((step..Duration::from_secs(2)).contains(&frozen) && served() == before, "{frozen:?}");
    link.is_repaired.store(true, Ordering::SeqCst);
    sleep(Duration::from_secs(10)).await;
    assert!(served() < before);
    (0..2).for_each(|at| drop(world.state().machines[at].running.take()));
}
