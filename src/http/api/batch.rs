//! `POST /v1/batch`: the operations and results of `service::batch` in JSON.

use std::{borrow::Cow, fmt};

use axum::{
    extract::{Request, State},
    response::Response,
};
use schemars::JsonSchema;
use serde::{
    Deserialize, Deserializer, Serialize,
    de::{SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::{
    error::{Error, Result as NodeResult},
    http::{
        Shared,
        message::{
            body::Received,
            error::{Result, status},
            headers,
            json::{
                ValueText, body_key, body_len_max, body_value, expiry_of, json_text, object, present, to_json,
            },
            query::Query,
        },
    },
    node::run_for,
    service::{
        batch::{OPS_MAX, Outcomes, check_len},
        call::{Action, Call, Context, Guard, Op, Outcome},
        local::{Effect, Pending},
    },
    text::Base64,
};

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Batch {
    // The number of operations sent, and the operations themselves up to the limit of a batch.
    #[serde(deserialize_with = "ops")]
    #[schemars(with = "Vec<Wanted<'static>>", length(max = OPS_MAX))]
    ops: (usize, Vec<NodeResult<Op>>),
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Operation")]
struct Wanted<'a> {
    op: Kind,
    #[serde(default)]
    #[schemars(with = "i64")]
    by: Option<i64>,
    #[serde(borrow, default)]
    #[schemars(with = "String")]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    #[schemars(with = "Base64")]
    key64: Option<Cow<'a, str>>,
    /// A string is stored as text, anything else as JSON.
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(borrow, default)]
    #[schemars(with = "Base64")]
    value64: Option<Cow<'a, str>>,
    /// Seconds, or a duration such as 5m.
    #[serde(borrow, default)]
    #[schemars(extend("type" = ["number", "string", "null"]))]
    ttl: Option<&'a RawValue>,
    /// The entry must have this version.
    #[serde(borrow, default)]
    #[schemars(with = "String", pattern("^[0-9]+$"))]
    if_version: Option<Cow<'a, str>>,
    /// There must be no entry.
    #[serde(default)]
    if_absent: bool,
}

#[derive(Clone, Copy, Deserialize, JsonSchema, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
enum Kind {
    Get,
    Put,
    Delete,
    Incr,
    Touch,
}

/// One result for each operation, in their order.
#[derive(Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct Results<'a> {
    results: Vec<OpResult<'a>>,
}

/// The result of one operation.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "Result", deny_unknown_fields)]
struct OpResult<'a> {
    #[schemars(with = "i32")]
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    code: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    detail: Option<&'a str>,
    #[serde(flatten)]
    value: ValueText<'a>,
    /// Only a collection has this field. Its first page is in `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    version: Option<String>,
    /// Only a read returns this field. It is null if the value never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<Option<u64>>,
}

pub(crate) async fn run(State(app): Shared, request: Request) -> Result<Pending<Response>> {
    let database = Query::parse(request.uri().query(), &["db"])?.database()?;
    let (mut parts, body) = request.into_parts();
    let durability = headers::durability(&parts.headers)?;
    let Received { bytes, share } = app
        .bodies
        .read(&parts, body, body_len_max(&app.node), app.settings.body_deadline)
        .await
        .map_err(Error::naming_value_limit)?;
    // The operations take the place of the body in the budget.
    let (Batch { ops: (count, ops) }, _share) =
        run_for(bytes.len(), move || Ok((object(&bytes)?, share))).await?;
    check_len(count)?;
    let mut call = Call {
        pass: parts.extensions.remove(),
        admission: parts.extensions.remove(),
        headers: parts.headers,
        database,
        durability,
        ..Call::default()
    };
    let pending = match parts.extensions.get::<Context>() {
        // The layer `dispatch` has found this node, and waits for the levels.
        None => app.service.batch_here(&call, &ops).await,
        Some(cx) => {
            (call.consistency, call.min_seq) = (cx.consistency, cx.min_seq);
            Pending { reply: app.service.batch(&call, &ops).await?, effect: Effect::None, barrier: None }
        }
    };
    let Outcomes { results, len, share } = pending.reply;
    let json =
        move || Ok(share.hold(to_json(&Results { results: results.iter().map(OpResult::of).collect() })));
    Ok(Pending {
        reply: json_text(run_for(len, json).await?),
        effect: pending.effect,
        barrier: pending.barrier,
    })
}

fn ops<'de, D: Deserializer<'de>>(json: D) -> Result<(usize, Vec<NodeResult<Op>>), D::Error> {
    struct Ops;
    impl<'de> Visitor<'de> for Ops {
        type Value = (usize, Vec<NodeResult<Op>>);

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of operations")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
            let (mut count, mut ops) = (0, Vec::new());
            while let Some(text) = list.next_element::<&RawValue>()? {
                count += 1;
                ops.extend((count <= OPS_MAX).then(|| op_of(text.get())));
            }
            Ok((count, ops))
        }
    }
    json.deserialize_seq(Ops)
}

fn op_of(text: &str) -> NodeResult<Op> {
    let op: Wanted<'_> =
        serde_json::from_str(text).map_err(|e| Error::invalid(format!("invalid operation: {e}")))?;
    let key = body_key(op.key, op.key64)?.into();
    let guard = match (op.if_version.map(|text| text.parse()), op.if_absent) {
        (None, false) => Guard::Always,
        (None, true) => Guard::Absent,
        (Some(Ok(version)), false) => Guard::Version(version),
        (Some(Err(_)), _) => return Err(Error::invalid("if_version must be a version in a string")),
        (Some(_), true) => return Err(Error::invalid("only one of if_version and if_absent may be given")),
    };
    let action = match op.op {
        _ if op.by.is_some() && op.op != Kind::Incr => return Err(Error::invalid("only incr takes by")),
        Kind::Incr | Kind::Touch if op.value.is_some() || op.value64.is_some() => {
            return Err(Error::invalid("incr and touch take no value"));
        }
        Kind::Touch if op.ttl.is_none() => {
            return Err(Error::invalid("touch needs a ttl; \"none\" removes it"));
        }
        Kind::Incr => Action::Increment { by: op.by.unwrap_or(1), expiry: expiry_of(op.ttl)? },
        Kind::Touch => Action::Touch(expiry_of(op.ttl)?),
        Kind::Get => Action::Get,
        Kind::Delete => Action::Delete,
        Kind::Put => {
            let (value, content_type) = body_value(op.value, op.value64)?;
            Action::Put { value: value.into(), content_type, expiry: expiry_of(op.ttl)? }
        }
    };
    Ok(Op { key, action, guard })
}

impl OpResult<'_> {
    fn of(result: &NodeResult<Outcome>) -> OpResult<'_> {
        let ok = OpResult { status: 200, ..OpResult::default() };
        match result {
            Ok(Outcome::Found { value, version, ttl_ms, media_type }) => OpResult {
                value: ValueText::from(&value[..]),
                content_type: media_type.as_deref(),
                version: Some(version.to_string()),
                ttl_ms: Some(*ttl_ms),
                ..ok
            },
            Ok(Outcome::Stored { version, created }) => OpResult {
                status: if *created { 201 } else { 200 },
                version: Some(version.to_string()),
                ..ok
            },
            Ok(Outcome::Counted { value, version }) => {
                OpResult { value: ValueText::from(*value), version: Some(version.to_string()), ..ok }
            }
            Ok(Outcome::Deleted) => ok,
            Err(error) => OpResult {
                status: status(error.code()).as_u16(),
                code: Some(error.code().as_str()),
                detail: Some(error.detail()),
                ..ok
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_has_only_its_own_fields() {
        let found = |value: &'static [u8], ttl_ms, media_type| Outcome::Found {
            value: value.into(),
            version: 7,
            ttl_ms,
            media_type,
        };
        for (outcome, json) in [
            (Ok(found(b"a", None, None)), r#"{"status":200,"value":"a","version":"7","ttl_ms":null}"#),
            (
                Ok(found(b"\xff", Some(5), Some("t".to_owned()))),
                r#"{"status":200,"value64":"_w","content_type":"t","version":"7","ttl_ms":5}"#,
            ),
            (Ok(Outcome::Stored { version: 7, created: true }), r#"{"status":201,"version":"7"}"#),
            (Ok(Outcome::Counted { value: -1, version: 7 }), r#"{"status":200,"value":"-1","version":"7"}"#),
            (Ok(Outcome::Deleted), r#"{"status":200}"#),
            (Err(Error::invalid("no")), r#"{"status":400,"code":"invalid-argument","detail":"no"}"#),
        ] {
            assert_eq!(to_json(&OpResult::of(&outcome)), json);
        }
    }
}
