//! A row of the table of live settings.

use std::fmt::Debug;

use serde_json::Value;

use super::change::{Change, NodeChange};
use crate::{
    error::Result,
    node::{Node, key_rules::RulesChange, set_settings::Values},
    settings::Config,
};

/// Where a change applies and how long it lasts, with the function that applies it.
pub(super) enum Scope<T> {
    /// On this node, until its restart.
    Node(fn(&Node, T) -> Result<()>),
    /// Stored with the data, for all nodes that have it.
    Set(fn(&mut Values, T)),
    /// Stored by the first set, for the whole cluster.
    Cluster(fn(&mut RulesChange, T)),
}

/// Parses and checks the value of a request. `None`: nothing changes.
type Parse<Input, T> = fn(&Node, &Input) -> Result<Option<T>>;

/// One live setting, with values of the type `T`. The head of `live.rs` describes the parts.
pub(super) struct Row<T> {
    flag: &'static str,
    scope: Scope<T>,
    may_refuse: bool,
    file: fn(&Node, &mut Config) -> Option<T>,
    redis: Vec<(&'static str, Parse<str, T>)>,
    http: Option<(&'static str, Value, Parse<Value, T>)>,
}

impl<T: Debug + Send + 'static> Row<T> {
    pub(super) fn new(flag: &'static str, scope: Scope<T>) -> Row<T> {
        Row { flag, scope, may_refuse: false, file: |_, _| None, redis: Vec::new(), http: None }
    }

    /// Marks a setting whose value cannot be checked before it is applied.
    pub(super) fn may_refuse(self) -> Row<T> {
        Row { may_refuse: true, ..self }
    }

    pub(super) fn file(self, take: fn(&Node, &mut Config) -> Option<T>) -> Row<T> {
        Row { file: take, ..self }
    }

    pub(super) fn redis(mut self, parameter: &'static str, parse: Parse<str, T>) -> Row<T> {
        self.redis.push((parameter, parse));
        self
    }

    pub(super) fn http(self, field: &'static str, example: Value, parse: Parse<Value, T>) -> Row<T> {
        Row { http: Some((field, example, parse)), ..self }
    }

    pub(super) fn boxed(self) -> Box<dyn AnyRow> {
        Box::new(self)
    }

    fn add(&self, value: Option<T>, change: &mut Change) {
        let Some(value) = value else { return };
        match self.scope {
            Scope::Node(apply) => change.node.push(NodeChange {
                flag: self.flag,
                value: format!("{value:?}").replace('"', ""),
                may_refuse: self.may_refuse,
                apply: Box::new(move |node| apply(node, value)),
            }),
            Scope::Set(apply) => apply(&mut change.set, value),
            Scope::Cluster(apply) => apply(&mut change.cluster, value),
        }
    }
}

/// A row with any type of value. The `add` methods return `None` if the row does not have that name.
pub(super) trait AnyRow: Send + Sync {
    fn take_from_file(&self, node: &Node, config: &mut Config, change: &mut Change);
    fn add_parameter(&self, node: &Node, name: &[u8], text: &str, change: &mut Change) -> Option<Result<()>>;
    fn add_field(&self, node: &Node, name: &str, value: &Value, change: &mut Change) -> Option<Result<()>>;
    fn http_example(&self) -> Option<(String, Value)>;
}

impl<T: Debug + Send + 'static> AnyRow for Row<T> {
    fn take_from_file(&self, node: &Node, config: &mut Config, change: &mut Change) {
        self.add((self.file)(node, config), change);
    }

    fn add_parameter(&self, node: &Node, name: &[u8], text: &str, change: &mut Change) -> Option<Result<()>> {
        let (_, parse) = self.redis.iter().find(|(own, _)| own.as_bytes().eq_ignore_ascii_case(name))?;
        Some(parse(node, text).map(|value| self.add(value, change)))
    }

    fn add_field(&self, node: &Node, name: &str, value: &Value, change: &mut Change) -> Option<Result<()>> {
        let (.., parse) = self.http.as_ref().filter(|(own, ..)| *own == name)?;
        let parsed = if value.is_null() { Ok(None) } else { parse(node, value) };
        Some(parsed.map(|value| self.add(value, change)))
    }

    fn http_example(&self) -> Option<(String, Value)> {
        self.http.as_ref().map(|(field, example, _)| ((*field).to_owned(), example.clone()))
    }
}
