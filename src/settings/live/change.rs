//! Applies several live settings: all of them, or none.
//!
//! Every value is checked first. A request then has at most one step that can still fail, and that step comes first.

use serde_json::{Map, Value};

use super::ROWS;
use crate::{
    error::{Error, Result},
    node::{
        Node,
        access::Caller,
        key_rules::{RulesChange, STORED_APART},
        set_settings::Values,
    },
    settings::Config,
};

/// Checked values of live settings, by their scope.
#[derive(Default)]
pub(crate) struct Change {
    pub(super) node: Vec<NodeChange>,
    pub(super) set: Values,
    pub(super) cluster: RulesChange,
}

/// The new value of a setting of this node.
pub(super) struct NodeChange {
    pub flag: &'static str,
    /// The value as text, for the log and for comparisons.
    pub value: String,
    pub may_refuse: bool,
    pub apply: Apply,
}

type Apply = Box<dyn FnOnce(&Node) -> Result<()> + Send>;

impl NodeChange {
    fn apply(self, node: &Node, by: &str) -> Result<()> {
        (self.apply)(node)?;
        tracing::info!(target: "audit", setting = self.flag, value = self.value, "settings were changed by={by}");
        Ok(())
    }
}

impl Change {
    /// Adds a parameter of `CONFIG SET`. `None` if no live setting has that name.
    pub(crate) fn add_parameter(&mut self, node: &Node, name: &[u8], text: &str) -> Option<Result<()>> {
        ROWS.iter().find_map(|row| row.add_parameter(node, name, text, self))
    }

    /// Adds a field of `PATCH /v1/config`. `None` if no live setting has that name.
    pub(crate) fn add_field(&mut self, node: &Node, name: &str, value: &Value) -> Option<Result<()>> {
        ROWS.iter().find_map(|row| row.add_field(node, name, value, self))
    }

    /// The setting that may still be refused, so that a request must change nothing else.
    pub(crate) fn refusable(&self) -> Option<&'static str> {
        self.node.iter().find(|change| change.may_refuse).map(|change| change.flag)
    }

    /// Whether it has settings of the cluster together with others. `has_more`: the request also stores something else.
    pub(crate) fn mixes_scopes(&self, has_more: bool) -> bool {
        !self.cluster.is_empty() && (has_more || !self.node.is_empty() || self.set != Values::default())
    }

    /// Whether it has new letters of `notify-keyspace-events`.
    pub(crate) fn has_notifications(&self) -> bool {
        self.set.notifications.is_some()
    }

    /// Applies an operator's request. The primary that stores a value checks the `caller`.
    pub(crate) async fn apply(self, node: &Node, by: &str, caller: Option<Caller>) -> Result<()> {
        if self.mixes_scopes(false) {
            return Err(Error::invalid(STORED_APART));
        }
        node.live().change_rules(self.cluster, caller.clone()).await?;
        node.live().change_values(self.set, by, caller).await?;
        self.node.into_iter().try_for_each(|change| change.apply(node, by))
    }

    /// Splits settings into the live ones, as flags, and the rest.
    fn of_flags(node: &Node, config: &Config) -> (Change, Config) {
        let (mut flags, mut rest) = (Change::default(), config.clone());
        ROWS.iter().for_each(|row| row.take_from_file(node, &mut rest, &mut flags));
        flags.set.derived_bytes = rest.limits.derived_bytes.take();
        // A flag adds to the protected prefixes, which a request replaces.
        flags.cluster.also_never_evict = flags.cluster.never_evict.take().unwrap_or_default();
        (flags, rest)
    }
}

/// Applies the live settings in which `next` differs from `before`. So an operator's change of any other one stays.
///
/// # Errors
/// If a value is refused. Then nothing has changed.
pub(crate) async fn reload(node: &Node, before: &Config, next: &Config) -> Result<()> {
    // The next startup reads this limit even if it is refused now.
    next.tier.iter().for_each(|tier| node.engine().set_startup_resident(tier.max_resident));
    let [before, mut next] = [before, next].map(|config| Change::of_flags(node, config).0);
    let rules = Some(next.cluster).filter(|rules| *rules != before.cluster);
    rules.iter().try_for_each(|rules| node.live().check_rules(rules))?;
    next.node.retain(|new| !before.node.iter().any(|old| old.flag == new.flag && old.value == new.value));
    next.node.into_iter().try_for_each(|change| change.apply(node, "SIGHUP"))?;
    if let Some(rules) = rules {
        tokio::spawn(node.live().clone().store_rule_flags(rules));
    }
    if next.set != before.set {
        let flags = next.set.show();
        match node.live().change_flags(next.set).await {
            Ok(()) => tracing::info!(target: "audit", flags, "settings were changed by=SIGHUP"),
            Err(error) => {
                tracing::error!(flags, "the limits and the policy were not stored: {}", error.detail())
            }
        }
    }
    Ok(())
}

/// Whether `next` differs from the settings of the startup in one that is not live.
pub(crate) fn needs_restart(node: &Node, started: &Config, next: &Config) -> bool {
    Change::of_flags(node, started).1 != Change::of_flags(node, next).1
}

/// Every field of `PATCH /v1/config`, with an example of its value.
pub(crate) fn http_example() -> Map<String, Value> {
    ROWS.iter().filter_map(|row| row.http_example()).collect()
}
