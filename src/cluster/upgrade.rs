//! Upgrades the format of all replica sets. Each has its own gate (`node::upgrade`).

use futures_util::future::join_all;

use super::{
    handlers::Cluster,
    message::{Reply, Request},
    sets::ask,
};
use crate::node::{
    Node, Role,
    error::{Code, Error, Result},
    operations::{Kind, Progress},
    upgrade::FORMAT_COLLECTIONS,
};

/// Lists an upgrade that has reached another set, but not that of this primary. Only an operator may continue it.
pub(super) fn report_unfinished(node: &Node, listed: &mut Option<Progress>) {
    let newest = node.other_sets().into_iter().filter_map(|(_, state)| Some(state?.format_version)).max();
    let own = node.format_version();
    // Each set takes version 2 by itself, when it needs that.
    let newest =
        newest.filter(|newest| *newest > own.max(FORMAT_COLLECTIONS) && node.role() == Role::Primary);
    let Some((newest, placement)) = newest.zip(node.placement()) else {
        *listed = None;
        return;
    };
    let begin = || {
        node.operations.begin(Kind::FormatUpgrade, format!("upgrading the format of set {}", placement.own))
    };
    listed.get_or_insert_with(begin).block(
        format!("it has version {own}, and another set has version {newest}"),
        Some(format!("cluster upgrade --to {newest} --url THIS-NODE")),
    );
}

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
