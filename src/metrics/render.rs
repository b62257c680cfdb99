//! The list as text for Prometheus, as JSON, and as lines of `INFO`.

use std::fmt::{Display, Write};

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, json};

use super::{
    list::METRICS,
    sample::{Metric, Reading, Samples, Value},
};
use crate::node::{Node, traffic::Distribution};

/// The content type of [`text`]: version 0.0.4 of the format, which every Prometheus reads.
pub(crate) const TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const NANOS: f64 = 1e9;

/// The metrics that currently have values.
fn samples(node: &Node) -> impl Iterator<Item = (&'static Metric, Samples)> {
    let reading = Reading::of(node);
    METRICS.iter().filter_map(move |metric| {
        let mut samples = Samples::default();
        (metric.read)(&reading, &mut samples);
        let is_labelled = |(labels, _): &(Vec<String>, Value)| labels.len() == metric.labels.len();
        assert!(samples.0.iter().all(is_labelled), "a value for each label of {}", metric.name);
        (!samples.0.is_empty()).then_some((metric, samples))
    })
}

/// All metrics in the text format of Prometheus.
pub(crate) fn text(node: &Node) -> String {
    let mut out = String::new();
    for (metric, samples) in samples(node) {
        let name = metric.full_name();
        let help = metric.help.replace('\\', "\\\\");
        line(&mut out, format_args!("# HELP {name} {help}"));
        line(&mut out, format_args!("# TYPE {name} {}", metric.kind.as_str()));
        for (labels, value) in samples.0 {
            let labels = pairs(metric.labels, &labels);
            match value {
                Value::Whole(number) => line(&mut out, format_args!("{name}{} {number}", braced(&labels))),
                Value::Real(number) => line(&mut out, format_args!("{name}{} {number}", braced(&labels))),
                Value::Times(times) => buckets(&mut out, &name, &labels, &times, NANOS),
                Value::Sizes(sizes) => buckets(&mut out, &name, &labels, &sizes, 1.0),
            }
        }
    }
    out
}

fn line(out: &mut String, text: impl Display) {
    writeln!(out, "{text}").expect("writing to a string does not fail");
}

fn buckets(out: &mut String, name: &str, labels: &str, values: &Distribution, unit: f64) {
    let before = if labels.is_empty() { String::new() } else { format!("{labels},") };
    let count = values.count();
    for (bound, below) in values.buckets() {
        line(out, format_args!("{name}_bucket{{{before}le=\"{}\"}} {below}", bound as f64 / unit));
    }
    line(out, format_args!("{name}_bucket{{{before}le=\"+Inf\"}} {count}"));
    line(out, format_args!("{name}_sum{} {}", braced(labels), values.sum as f64 / unit));
    line(out, format_args!("{name}_count{} {count}", braced(labels)));
}

/// `name="value"`, with commas between.
fn pairs(names: &[&str], values: &[String]) -> String {
    let escape = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    let pairs = names.iter().zip(values).map(|(name, value)| format!("{name}=\"{}\"", escape(value)));
    pairs.collect::<Vec<_>>().join(",")
}

fn braced(labels: &str) -> String {
    if labels.is_empty() { String::new() } else { format!("{{{labels}}}") }
}

/// All metrics as JSON, by name: the value, or a list of objects if the metric has labels.
pub(crate) fn json(node: &Node) -> serde_json::Value {
    let metrics = samples(node).map(|(metric, samples)| {
        let mut values = samples.0.into_iter().map(|(labels, value)| {
            let mut fields: Map<_, _> = metric
                .labels
                .iter()
                .map(|label| (*label).to_owned())
                .zip(labels.into_iter().map(Into::into))
                .collect();
            match value_json(&value) {
                value if metric.labels.is_empty() => value,
                serde_json::Value::Object(histogram) => {
                    fields.extend(histogram);
                    fields.into()
                }
                value => {
                    fields.insert("value".to_owned(), value);
                    fields.into()
                }
            }
        });
        let shown = if metric.labels.is_empty() { values.next().into() } else { values.collect() };
        (metric.full_name(), shown)
    });
    serde_json::Value::Object(metrics.collect())
}

fn value_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Whole(number) => json!(number),
        Value::Real(number) => json!(number),
        Value::Times(times) => summary(times, NANOS),
        Value::Sizes(sizes) => summary(sizes, 1.0),
    }
}

/// A summary of a histogram. A quantile is the upper bound of its bucket, or null if there is none.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Histogram {
    count: u64,
    sum: f64,
    p50: Option<f64>,
    p90: Option<f64>,
    p95: Option<f64>,
    p99: Option<f64>,
    p999: Option<f64>,
}

fn summary(values: &Distribution, unit: f64) -> serde_json::Value {
    let quantile = |part| values.quantile(part).map(|bound| bound as f64 / unit);
    json!(Histogram {
        count: values.count(),
        sum: values.sum as f64 / unit,
        p50: quantile(0.5),
        p90: quantile(0.9),
        p95: quantile(0.95),
        p99: quantile(0.99),
        p999: quantile(0.999),
    })
}

/// All metrics as lines of `INFO`: `name:value`, or `name:count=…,sum=…,p50=…` for a histogram.
pub(crate) fn info(node: &Node) -> String {
    let mut out = String::new();
    for (metric, samples) in samples(node) {
        for (labels, value) in samples.0 {
            let shown = match value_json(&value) {
                serde_json::Value::Object(fields) => {
                    let fields: Vec<_> =
                        fields.iter().map(|(name, value)| format!("{name}={value}")).collect();
                    fields.join(",")
                }
                value => value.to_string(),
            };
            let labels = braced(&pairs(metric.labels, &labels));
            write!(out, "{}{labels}:{shown}\r\n", metric.full_name())
                .expect("writing to a string does not fail");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_metric_is_there_once_and_named_by_the_rules() {
        let text = text(&Node::simulated());
        for metric in METRICS {
            let (name, is_counter) = (metric.full_name(), metric.kind.as_str() == "counter");
            assert_eq!(name.ends_with("_total"), is_counter, "{name}");
            assert_eq!(METRICS.iter().filter(|other| other.name == metric.name).count(), 1, "{name}");
            assert!(!metric.help.contains('\n') && metric.help.ends_with('.'), "{name}");
            assert!(text.matches(&format!("# TYPE {name} ")).count() <= 1, "{name}");
        }
        assert!(text.contains("\nemberkeep_items 0\n"), "{text}");
    }

    #[test]
    fn running_operations_are_listed_with_distinct_labels() {
        let node = Node::simulated();
        let both = [(); 2]
            .map(|()| node.monitor().operations.begin(crate::node::operations::Kind::Backup, "a backup"));
        both.iter().for_each(|progress| progress.set_bytes(3, Some(7)));
        let row = "emberkeep_operation_left_bytes{kind=\"backup\",description=\"a backup\"} 7\n";
        assert_eq!(text(&node).matches(row).count(), 1);
        drop(both);
        assert!(!text(&node).contains("emberkeep_operation_"));
    }

    #[test]
    fn labels_are_escaped() {
        let value = "a\"b\\c\nd".to_owned();
        assert_eq!(pairs(&["x", "y"], &[value, "z".to_owned()]), "x=\"a\\\"b\\\\c\\nd\",y=\"z\"");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
    fn metrics_md_says_what_the_rows_say() {
        const LIST: &str = "## All metrics\n\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/metrics.md");
        let text = fs::read_to_string(path).unwrap();
        let (by_hand, _) = text.split_once(LIST).expect("the page has this section");
        let mut right =
            by_hand.to_owned() + LIST + "| metric | kind | labels | meaning |\n| --- | --- | --- | --- |\n";
        for metric in METRICS {
            let labels: Vec<_> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let (name, kind, labels) = (metric.full_name(), metric.kind.as_str(), labels.join(", "));
            line(&mut right, format_args!("| `{name}` | {kind} | {labels} | {} |", metric.help));
        }
        if std::env::var_os("BLESS").is_some() {
            return fs::write(path, &right).unwrap();
        }
        assert!(
            text == right,
            "docs/metrics.md differs from the rows: BLESS=1 cargo test --lib metrics_md writes it"
        );
    }
}
