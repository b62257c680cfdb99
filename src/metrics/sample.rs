//! The types of a metric and of its values.

use crate::node::{
    Node, Stats, TierStats,
    operations::Operation,
    traffic::{Command, Distribution, EndpointReport},
};

/// A number about the server, or several numbers with different labels.
#[derive(Debug)]
pub(crate) struct Metric {
    /// Without the prefix of the product: see [`full_name`](Metric::full_name).
    pub name: &'static str,
    /// How its values change.
    pub kind: Kind,
    /// The names of its labels. Their values come from the server, never from clients: no keys, no addresses of clients.
    pub labels: &'static [&'static str],
    /// What it means, in one line.
    pub help: &'static str,
    pub(super) read: fn(&Reading<'_>, &mut Samples),
}

/// How the values of a metric change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Only grows. A restart resets it.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts values by their size.
    Histogram,
}

impl Kind {
    /// The name in the text format of Prometheus.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        }
    }
}

/// The source of the values. Data that several rows need is read once.
pub(super) struct Reading<'a> {
    pub node: &'a Node,
    pub stats: Stats,
    pub tier: Option<TierStats>,
    pub verdict: crate::node::verdict::Verdict,
    /// Those that this node drives, with one for each description.
    pub operations: Vec<Operation>,
    /// Empty before HTTP is served.
    pub requests: Vec<EndpointReport>,
    /// Empty without a Redis port.
    pub commands: Vec<Command>,
}

impl<'a> Reading<'a> {
    pub(super) fn of(node: &'a Node) -> Reading<'a> {
        let traffic = node.traffic();
        let mut operations = node.monitor().own_operations();
        // Prometheus refuses equal labels. The operation that has waited longest stays.
        operations.sort_by(|a, b| a.description.cmp(&b.description).then(b.idle_ms.cmp(&a.idle_ms)));
        operations.dedup_by(|a, b| a.description == b.description);
        Reading {
            node,
            stats: node.storage().reported_stats(),
            tier: node.storage().tier_stats(),
            verdict: node.monitor().verdict(),
            operations,
            requests: traffic.http().map(|requests| requests.report()).unwrap_or_default(),
            commands: traffic.redis().map(|redis| redis.by_command.report()).unwrap_or_default(),
        }
    }
}

/// The values of a metric, with the values of its labels.
#[derive(Debug, Default)]
pub(super) struct Samples(pub Vec<(Vec<String>, Value)>);

impl Samples {
    /// Adds the value of a metric without labels.
    pub(super) fn put(&mut self, value: impl Into<Value>) {
        self.with([], value);
    }

    /// Adds a value with these labels, in the order in which the metric names them.
    pub(super) fn with<const N: usize>(&mut self, labels: [&str; N], value: impl Into<Value>) {
        self.0.push((labels.map(str::to_owned).into(), value.into()));
    }

    /// Adds a value for each operation that has one, labelled with its kind and its description.
    pub(super) fn of_operations<V: Into<Value>>(
        &mut self,
        from: &Reading<'_>,
        value: fn(&Operation) -> Option<V>,
    ) {
        for operation in &from.operations {
            if let Some(value) = value(operation) {
                self.with([&operation.kind.name(), &operation.description], value);
            }
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Value {
    Whole(u64),
    Real(f64),
    /// Times in nanoseconds. They are shown in seconds.
    Times(Distribution),
    Sizes(Distribution),
}

impl From<u64> for Value {
    fn from(number: u64) -> Value {
        Value::Whole(number)
    }
}

impl From<bool> for Value {
    fn from(holds: bool) -> Value {
        Value::Whole(holds.into())
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value::Real(number)
    }
}
