//! A collection as its release served it.

use std::collections::BTreeMap;

use emberkeep_client::internal::resp::Value;
use serde::Deserialize;
use serde_json::Value as Json;

#[derive(Deserialize)]
pub struct Collection {
    /// The command that returns the whole collection.
    pub read: String,
    pub reply: Json,
    /// The deadline of each field of a hash, in milliseconds after the deadline of the key.
    pub field_deadlines: BTreeMap<String, Option<i64>>,
}

impl Collection {
    /// Compares a reply to `read` with that of the release.
    pub fn check(&self, node: &str, reply: &Value) {
        let reply = as_json(reply);
        let [found, expected] = [&reply, &self.reply].map(|reply| self.items(reply));
        let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
        assert_eq!((difference, found.len()), (None, expected.len()), "node={node} {}", self.read);
    }

    /// The items of a reply, without what depends on the layout in memory.
    fn items<'a>(&self, reply: &'a Json) -> Vec<&'a [Json]> {
        let words = reply.as_array().unwrap();
        let sorted = |width| {
            let mut items: Vec<_> = words.chunks(width).collect();
            items.sort_by_key(|item| item[0].as_str());
            items
        };
        match self.read.split(' ').next().unwrap() {
            "SMEMBERS" => sorted(1),
            "HGETALL" => sorted(2),
            "XINFO" => {
                words.chunks(2).filter(|pair| !pair[0].as_str().unwrap().starts_with("radix-tree")).collect()
            }
            _ => words.chunks(1).collect(),
        }
    }
}

/// A reply as `record_data.py` stores it.
pub fn as_json(reply: &Value) -> Json {
    match reply {
        Value::Simple(text) => text.as_str().into(),
        Value::Bulk(bytes) => str::from_utf8(bytes).unwrap().into(),
        Value::Int(number) => (*number).into(),
        Value::Nil | Value::NilArray => Json::Null,
        Value::Array(items) => items.iter().map(as_json).collect(),
        other => panic!("{other}"),
    }
}
