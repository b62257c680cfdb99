//! `grpc.health.v1.Health` of `health.proto`: a node is serving while `/readyz` succeeds.

use std::{sync::Arc, time::Duration};

use axum::{extract::Request, response::Response};
use futures_util::stream::try_unfold;
use tokio::time::sleep;

use super::{
    deadline::Deadline,
    request::{open_stream, read},
    wire::{SHORT_MAX, decode, framed, reply, stream},
};
use crate::{
    error::{Code, Error, Result},
    http::App,
};

/// The whole server, and its one service.
const SERVICES: [&str; 2] = ["", "emberkeep.v1.Cache"];
const LOOK_EVERY: Duration = Duration::from_secs(1);

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;
const SERVICE_UNKNOWN: i32 = 3;

// Both messages have one field, number 1, so they are the wrappers that prost has for a string and a number.

pub(super) async fn check(app: Arc<App>, request: Request) -> Result<Response> {
    let service: String = decode(read(&app, request, SHORT_MAX).await?.1)?;
    match status(&app, &service) {
        SERVICE_UNKNOWN => {
            Err(Error::new(Code::KeyNotFound, format!("there is no such service, service={service:?}")))
        }
        status => Ok(reply(framed(&status))),
    }
}

/// Sends the status, and each change of it.
pub(super) async fn watch(app: Arc<App>, request: Request) -> Result<Response> {
    let (deadline, permit) = (Deadline::of(request.headers())?, open_stream(&app)?);
    let service: String = decode(read(&app, request, SHORT_MAX).await?.1)?;
    let changes = try_unfold((app, service, permit, None), |(app, service, permit, sent)| async move {
        loop {
            let (is_closing, now) = (app.node.monitor().is_closing(), status(&app, &service));
            if sent != Some(now) {
                return Ok(Some((framed(&now), (app, service, permit, Some(now)))));
            }
            if is_closing {
                return Err(Error::new(Code::ShuttingDown, "this server is shutting down"));
            }
            sleep(LOOK_EVERY).await;
        }
    });
    Ok(stream(changes, deadline))
}

fn status(app: &App, service: &str) -> i32 {
    match app.node.monitor().readiness().refusal {
        _ if !SERVICES.contains(&service) => SERVICE_UNKNOWN,
        None => SERVING,
        Some(_) => NOT_SERVING,
    }
}
