//! How this node describes itself to nodes that want to form a replica set with it, and which nodes have asked.

use std::{collections::BTreeMap, sync::OnceLock, time::Duration};

use emberkeep_client::internal::Address;
use serde::Serialize;
use tokio::time::Instant;

use crate::{
    node::configuration::upgrade::{FORMAT_FIELD, FORMAT_MAX},
    sync::Mutex,
};

/// The field of a greeting that has the `--zone` of its node.
pub(crate) const ZONE_FIELD: &str = "zone";
/// A node that waits for a set asks again within this time.
const ASKED_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of callers. The oldest are forgotten.
const CALLERS_MAX: usize = 100;

/// The description in JSON, empty if this node forms no set, and the recent callers.
#[derive(Debug, Default)]
pub struct Greeting {
    text: Mutex<String>,
    zone: OnceLock<String>,
    callers: Callers,
    searchers: Callers,
}

impl Greeting {
    /// Changes the text, and adds the latest format version that this release reads.
    pub fn set(&self, hello: &impl Serialize) {
        let mut hello = serde_json::to_value(hello).expect("a greeting is JSON");
        if let Some(fields) = hello.as_object_mut() {
            fields.insert(FORMAT_FIELD.to_owned(), FORMAT_MAX.into());
            fields.extend(self.zone.get().map(|zone| (ZONE_FIELD.to_owned(), zone.as_str().into())));
        }
        let text = hello.to_string();
        *self.text.lock() = text;
    }

    /// Adds the zone to later texts, so that a set can choose a spare by it.
    pub(crate) fn set_zone(&self, zone: &str) {
        self.zone.get_or_init(|| zone.to_owned());
    }

    pub(in crate::node) fn zone(&self) -> Option<&String> {
        self.zone.get()
    }

    pub(crate) fn clear(&self) {
        self.text.lock().clear();
    }

    /// Copies the text of another greeting.
    pub fn copy(&self, other: &Greeting) {
        *self.text.lock() = other.text();
    }

    /// The greeting in JSON.
    pub fn text(&self) -> String {
        self.text.lock().clone()
    }

    /// Records that the node at this address has asked.
    pub fn note(&self, caller: Address) {
        self.callers.note(caller);
    }

    /// The nodes that have asked within the last seconds.
    pub fn asked_by(&self) -> Vec<Address> {
        self.callers.recent()
    }

    /// Forgets that the given node has asked.
    pub(crate) fn forget(&self, node: &Address) {
        self.callers.0.lock().retain(|_, (caller, _)| caller.to_name() != node.to_name());
    }

    /// The members that have asked in search of the others of their set. Such members are not spares.
    pub(crate) fn searchers(&self) -> &Callers {
        &self.searchers
    }
}

/// Nodes that have asked, and when.
#[derive(Debug, Default)]
pub(crate) struct Callers(Mutex<BTreeMap<String, (Address, Instant)>>);

impl Callers {
    pub(crate) fn note(&self, caller: Address) {
        let mut callers = self.0.lock();
        callers.insert(caller.to_string(), (caller, Instant::now()));
        if callers.len() > CALLERS_MAX
            && let Some(first) = callers.iter().min_by_key(|(_, (_, at))| *at).map(|(name, _)| name.clone())
        {
            callers.remove(&first);
        }
    }

    pub(crate) fn recent(&self) -> Vec<Address> {
        let mut callers = self.0.lock();
        callers.retain(|_, (_, at)| at.elapsed() < ASKED_WITHIN);
        callers.values().map(|(caller, _)| caller.clone()).collect()
    }
}
