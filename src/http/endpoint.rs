//! The types of the table of routes.

use std::sync::Arc;

use axum::{
    extract::{Extension, Request},
    http::Method,
    response::Response,
};
use futures_util::future::BoxFuture;

use super::{
    App, Shared,
    message::error::{Dialect, Result},
};
use crate::{
    node::access::{Pass, Right},
    service::{call::Kind, local::Pending},
};

/// A handler of axum. Its future does nothing before it is polled.
pub(super) type Handler = fn(Request, Arc<App>) -> BoxFuture<'static, Response>;

/// A handler whose reply comes with its durability barrier. `Arguments` only tells the implementations apart.
#[diagnostic::on_unimplemented(message = "the handler of a write must return `Result<Pending<Response>>`")]
pub(super) trait WriteHandler<Arguments> {}

impl<H, F> WriteHandler<Request> for H
where
    H: Fn(Shared, Request) -> F,
    F: Future<Output = Result<Pending<Response>>>,
{
}

impl<H, F> WriteHandler<(Pass, Request)> for H
where
    H: Fn(Shared, Extension<Pass>, Request) -> F,
    F: Future<Output = Result<Pending<Response>>>,
{
}

/// Returns its argument, and compiles only for a [`WriteHandler`].
pub(super) fn write_handler<H: WriteHandler<A>, A>(handler: H) -> H {
    handler
}

/// A row of the table.
pub(super) struct Route {
    pub group: Group,
    /// The name of the method in generated clients. It is empty for the routes between nodes.
    pub name: &'static str,
    pub method: Method,
    /// The path. The handler parses the part from the first brace on.
    pub path: &'static str,
    pub policy: Policy,
    pub handler: Handler,
    /// Names in `openapi`: of parameters, of the body if there is one, and of the replies that are no errors.
    pub parameters: &'static [&'static str],
    pub body: &'static str,
    pub replies: &'static [(u16, &'static str)],
    /// The summary. If empty, it comes from the earlier row with the same method and the path without `64`.
    pub summary: &'static str,
    /// A command that works on a new server after the commands of the earlier rows. May be empty.
    #[cfg_attr(not(test), expect(dead_code, reason = "for docs/http.md, which a test writes"))]
    pub example: &'static str,
}

/// A section of `docs/http.md`, and a module of generated clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Group {
    Keys,
    Simple,
    Monitoring,
    Administration,
    Cluster,
    /// The routes between nodes, which neither of them lists.
    Peers,
}

/// The route that a request has matched, as the layers need it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Endpoint {
    /// The index of the row, by which requests are counted; the number of rows if no row matches.
    pub row: usize,
    /// The path in the row; `none` if no row has it.
    pub path: &'static str,
    pub policy: Policy,
}

/// The rules that the layers apply to the requests of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Policy {
    pub kind: Kind,
    pub subject: Subject,
    /// The right that the client's key must have.
    pub needs: Right,
    /// The format of errors.
    pub errors: Dialect,
    pub timeout: Timeout,
}

/// Where a request names its keys. The layer `dispatch` uses them to find the replica set and to check the API key's prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// No key: the request is about the node that receives it, or that node's set.
    Here,
    /// The key in the path.
    Path,
    /// The key in the query, or else in the body.
    Field,
    /// The keys of the batch's operations.
    Batch,
    /// A prefix, in the replica set that the cursor names.
    Listing,
    /// A prefix, in the replica set that the request names.
    Watch,
    /// The cluster map, or the API keys.
    Cluster,
    /// An export file, which one set cannot load for all.
    File,
}

/// The time limit for the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timeout {
    /// The deadline of an ordinary request.
    Request,
    /// The deadline of an ordinary request, for a report that waits for other nodes. The slow log omits these reports, because an open
    /// dashboard would fill it.
    Peers,
    /// The deadline of an export, which continues if the client disconnects.
    Export,
    /// The reply must begin within the deadline of a request, and then has no end.
    Stream,
}
