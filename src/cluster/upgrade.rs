//! Upgrades the format of all replica sets. Each has its own gate (`node::upgrade`).

use futures_util::future::join_all;

use super::{
    handlers::Cluster,
    message::{Reply, Request},
    sets::ask,
};
use crate::node::{
    error::{Code, Error, Result},
    upgrade::FORMAT_COLLECTIONS,
};

impl Cluster {
    /// Upgrades every set that can be upgraded.
    ///
    /// # Errors
    /// `NeedsUpgrade`, which names the other sets and their reasons. Without a cluster, those of this set.
    pub(crate) async fn upgrade_format(&self, version: u16) -> Result<()> {
        let Some(placement) = self.node.placement().filter(|placement| !placement.is_awaited()) else {
            return self.node.upgrade_format_to(version).await;
        };
        let (map, own) = (&placement.map, placement.own);
        let request =
            &if version == FORMAT_COLLECTIONS { Request::Upgrade } else { Request::UpgradeTo(version) };
        let upgrades = map.sets.iter().map(|(number, set)| async move {
            let why = if *number == own {
                self.node.upgrade_format_to(version).await.err()?.detail().to_owned()
            } else {
                match ask(&*self.transport, &set.nodes, Some(&map.cluster), request).await {
                    Ok((Reply::Upgraded(upgraded), _)) => upgraded.err()?,
                    Ok(_) => "it sent an unexpected answer".to_owned(),
                    Err(error) => format!("it is down, or runs an earlier release ({})", error.detail()),
                }
            };
            Some(format!("set {number} was not upgraded: {why}"))
        });
        let mut failures: Vec<String> = join_all(upgrades).await.into_iter().flatten().collect();
        if (1..map.sets.len()).contains(&failures.len()) {
            failures.push(format!("All other sets have version {version} now"));
        }
        if failures.is_empty() { Ok(()) } else { Err(Error::new(Code::NeedsUpgrade, failures.join(". "))) }
    }
}
