//! Upgrades the format of all replica sets. Each has its own gate (`node::upgrade`).

use futures_util::future::join_all;

use super::{
    handlers::Cluster,
    message::{Reply, Request},
    sets::ask,
};
use crate::{
    error::{Code, Error, Result},
    node::{
        Node, Role,
        operations::{Kind, Progress},
    },
    placement::Placement,
};

/// Lists an upgrade that has reached another set, but not that of this primary. Only an operator may continue it.
pub(super) fn report_unfinished(node: &Node, listed: &mut Option<Progress>) {
    let newest =
        node.topology().other_sets().into_iter().filter_map(|(_, state)| Some(state?.format_version)).max();
    let own = node.config().format_version();
    let newest = newest.filter(|newest| *newest > own && node.log().role() == Role::Primary);
    let Some((newest, placement)) = newest.zip(node.topology().placement()) else {
        *listed = None;
        return;
    };
    let begin = || {
        node.monitor()
            .operations
            .begin(Kind::FormatUpgrade, format!("upgrading the format of set {}", placement.own))
    };
    listed.get_or_insert_with(begin).block(
        format!("it has version {own}, and another set has version {newest}"),
        Some(format!("cluster upgrade --to {newest} --url THIS-NODE")),
    );
}

impl Cluster {
    /// Upgrades every set. All sets must agree first, because there is no way back.
    ///
    /// # Errors
    /// `NeedsUpgrade`, which names the other sets and their reasons. Without a cluster, those of this set.
    pub(crate) async fn upgrade_format(&self, version: u16) -> Result<()> {
        let Some(placement) = self.node.topology().joined_placement() else {
            return self.node.config().upgrade_format_to(version).await;
        };
        let own = self.node.config().check_upgrade(version);
        let obstacles = self.on_all_sets(&placement, &Request::CanUpgradeTo(version), own).await;
        if !obstacles.is_empty() {
            return Err(Error::new(
                Code::NeedsUpgrade,
                format!("{}. Nothing was changed", obstacles.join(". ")),
            ));
        }
        let request = Request::UpgradeTo(version);
        let mut failures =
            self.on_all_sets(&placement, &request, self.node.config().upgrade_format_to(version)).await;
        if (1..placement.map.sets.len()).contains(&failures.len()) {
            failures.push(format!("All other sets have version {version} now"));
        }
        if failures.is_empty() { Ok(()) } else { Err(Error::new(Code::NeedsUpgrade, failures.join(". "))) }
    }

    /// Runs `here` for this set, and sends `request` to the others. Returns the failures.
    async fn on_all_sets(
        &self,
        Placement { map, own, .. }: &Placement,
        request: &Request,
        here: impl Future<Output = Result<()>>,
    ) -> Vec<String> {
        let others = map.sets.iter().filter(|(number, _)| *number != own).map(|(number, set)| async move {
            let why = match ask(&*self.transport, &set.nodes, Some(&map.cluster), request).await {
                Ok((Reply::Upgraded(upgraded), _)) => upgraded.err()?,
                Ok(_) => "it sent an unexpected answer".to_owned(),
                Err(error) => format!("it is down, or runs an earlier release ({})", error.detail()),
            };
            Some((number, why))
        });
        let (here, others) = tokio::join!(here, join_all(others));
        let here = here.err().map(|error| (own, error.detail().to_owned()));
        let failures = [here].into_iter().chain(others).flatten();
        failures.map(|(number, why)| format!("set {number} was not upgraded: {why}")).collect()
    }
}
