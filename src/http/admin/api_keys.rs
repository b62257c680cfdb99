//! `/v1/api-keys`: the API keys of clients. The reply to a change waits until the change is as durable as a write.

use axum::{
    extract::{Extension, Request, State},
    http::StatusCode,
    response::Response,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    databases::DATABASES,
    error::Error,
    http::{
        App, Shared,
        message::{error::Result, json::json_reply},
    },
    node::{
        AckBarrier,
        access::{Grant, KeyInfo, NewKey, Pass, Right},
    },
    replies::node::{ApiKey, ApiKeys, CreatedKey},
    service::local::{Effect, Pending},
    text::percent_decoded,
};

/// The longest body, which is far more than a name and a prefix need.
const BODY_MAX: u64 = 16 << 10;

/// The API key to create.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ApiKeyRequest")]
pub(crate) struct Wanted {
    name: String,
    #[schemars(extend("enum" = ["read", "write", "admin"]))]
    role: String,
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    #[schemars(with = "Vec<i32>", inner(range(min = 0, max = DATABASES - 1)))]
    databases: Vec<u16>,
}

/// The API key was revoked.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Revoked {
    revoked: String,
}

pub(crate) async fn list(State(app): Shared) -> Result<Response> {
    let keys = app.node.access().list_keys()?.iter().map(describe).collect();
    Ok(json_reply(ApiKeys { keys }))
}

pub(crate) async fn add(
    State(app): Shared,
    by: Extension<Pass>,
    request: Request,
) -> Result<Pending<Response>> {
    let (parts, body) = request.into_parts();
    let received = app.bodies.read(&parts, body, BODY_MAX, app.settings.body_deadline).await?;
    let wanted: Wanted = serde_json::from_slice(crate::http::message::json::json_bytes(&received.bytes)?).map_err(|e| {
        Error::invalid(format!(
            "the body must be JSON of this form: {{\"name\":\"shop\",\"role\":\"write\",\"prefix\":\"app:\",\"databases\":[0]}}: {e}"
        ))
    })?;
    let Wanted { name, role, prefix, databases } = wanted;
    let right = Right::parse(&role)?;
    let new = NewKey { name: name.clone(), right, prefix: prefix.into_bytes(), databases };
    let (key, barrier) = app.node.access().add_key(new, &by.grant().name)?;
    share(&app, &barrier).await?;
    let mut response = json_reply(CreatedKey { name, role, key });
    *response.status_mut() = StatusCode::CREATED;
    Ok(Pending { reply: response, effect: Effect::Mixed, barrier: Some(barrier) })
}

pub(crate) async fn revoke(
    State(app): Shared,
    by: Extension<Pass>,
    request: Request,
) -> Result<Pending<Response>> {
    let name = request.uri().path().strip_prefix("/v1/api-keys/").unwrap_or_default();
    let name = percent_decoded(name).and_then(|name| String::from_utf8(name).ok());
    let name = name.ok_or_else(|| Error::invalid("the name of a key must be percent-encoded UTF-8"))?;
    let barrier = app.node.access().revoke_key(&name, &by.grant().name)?;
    share(&app, &barrier).await?;
    let reply = json_reply(Revoked { revoked: name });
    Ok(Pending { reply, effect: Effect::Mixed, barrier: Some(barrier) })
}

/// Sends the changed keys to the other replica sets of the cluster. A set that does not answer asks for them later.
async fn share(app: &App, barrier: &AckBarrier) -> Result<()> {
    if let Some(cluster) = app.cluster.as_ref().filter(|_| app.node.topology().placement().is_some()) {
        app.node.log().wait_for(*barrier).await?;
        cluster.tell_all().await;
    }
    Ok(())
}

fn describe(key: &KeyInfo) -> ApiKey {
    let Grant { name, right, prefix, databases } = &key.grant;
    ApiKey {
        id: key.id.clone(),
        name: name.clone(),
        role: right.name().to_owned(),
        prefix: String::from_utf8_lossy(prefix).into_owned(),
        databases: databases.clone(),
        created_ms: key.created_ms,
    }
}
