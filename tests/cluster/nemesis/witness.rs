//! Writes to every set through every node, all the time, and compares the outcome with the verdict of that node.

use std::time::{Duration, Instant};

use super::TELL_MAX;
use crate::support::{Endpoint, Load, endpoint::key_target};

/// A slower write counts as failed.
const PATIENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(250);

/// Fails if a verdict is wrong for too long. Each correct verdict records whether writes worked.
///
/// `nodes` return their current addresses, and `keys` has one key of each set.
pub fn start(
    nodes: impl IntoIterator<Item: Fn() -> Endpoint + Send + 'static>,
    keys: &[String],
) -> Load<bool> {
    let mut load = Load::new(PAUSE);
    for locate in nodes {
        let (keys, mut wrong) = (keys.to_vec(), None::<(bool, Instant)>);
        load.spawn(move |node, _| {
            let (mut client, begun) = (locate().client().with_timeout(PATIENCE), Instant::now());
            let works = keys.iter().all(|key| client.ok("PUT", &key_target(key), &[], b"").is_ok());
            let verdict = &client.json("/health")["verdict"];
            // A node that is down, or still starts, claims nothing.
            let claim = verdict["writes"].as_bool();
            wrong = (claim == Some(!works))
                .then(|| wrong.filter(|(before, _)| *before == works).unwrap_or((works, begun)));
            assert!(
                wrong.is_none_or(|(_, since)| since.elapsed() <= TELL_MAX),
                "node{node} is wrong, works={works}: {verdict}"
            );
            claim.filter(|claim| *claim == works)
        });
    }
    load
}
