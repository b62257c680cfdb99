//! `POST /v1/batch`: the operations and results of `service::batch` in JSON.

use std::{borrow::Cow, fmt};

use axum::{
    extract::{Request, State},
    response::Response,
};
use serde::{
    Deserialize, Deserializer,
    de::{SeqAccess, Visitor},
};
use serde_json::{Map, Value, json, value::RawValue};

use crate::{
    http::{
        Shared,
        message::{
            body::Received,
            error::{Result, status},
            headers,
            json::{body_key, body_len_max, body_value, expiry_of, json_text, object, present, put_text},
            query::Query,
        },
    },
    node::{
        error::{Error, Result as NodeResult},
        run_for,
    },
    service::{
        batch::{OPS_MAX, Outcomes, check_len},
        call::{Action, Call, Context, Guard, Op, Outcome},
        local::{Effect, Pending},
    },
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    /// The number of operations sent, and the operations themselves up to the limit of a batch.
    #[serde(deserialize_with = "ops")]
    ops: (usize, Vec<NodeResult<Op>>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted<'a> {
    op: Kind,
    #[serde(borrow, default)]
    key: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    key64: Option<Cow<'a, str>>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    #[serde(borrow, default)]
    value64: Option<Cow<'a, str>>,
    #[serde(borrow, default)]
    ttl: Option<&'a RawValue>,
    by: Option<i64>,
    /// The entry must have this version.
    #[serde(borrow, default)]
    if_version: Option<Cow<'a, str>>,
    /// There must be no entry.
    #[serde(default)]
    if_absent: bool,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Get,
    Put,
    Delete,
    Incr,
    Touch,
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
    let json = move || {
        Ok(share
            .hold(json!({ "results": Vec::from_iter(results.into_iter().map(outcome_json)) }).to_string()))
    };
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

fn outcome_json(result: NodeResult<Outcome>) -> Value {
    match result {
        Ok(Outcome::Found { value, version, ttl_ms, media_type }) => {
            let mut fields = Map::from_iter([("status".to_owned(), 200.into())]);
            put_text(&mut fields, "value", &value);
            fields.extend(media_type.map(|text| ("content_type".to_owned(), text.into())));
            fields.insert("version".into(), version.to_string().into());
            fields.insert("ttl_ms".into(), ttl_ms.into());
            Value::Object(fields)
        }
        Ok(Outcome::Stored { version, created }) => {
            json!({ "status": if created { 201 } else { 200 }, "version": version.to_string() })
        }
        Ok(Outcome::Counted { value, version }) => {
            json!({ "status": 200, "value": value.to_string(), "version": version.to_string() })
        }
        Ok(Outcome::Deleted) => json!({ "status": 200 }),
        Err(error) => {
            json!({ "status": status(error.code()).as_u16(), "code": error.code().as_str(), "detail": error.detail() })
        }
    }
}
