//! Builds the axum `Router` from the table of routes.

use std::{
    cell::{RefCell, RefMut},
    collections::BTreeMap,
};

use axum::{
    Router,
    extract::Request,
    handler::Handler as _,
    http::{Method, header},
    response::{IntoResponse, Response},
    routing::{MethodFilter, MethodRouter},
};
use tower::util::BoxService;

use super::{
    endpoint::{Endpoint, Handler, Policy, Route, Subject, Timeout},
    layers::Next,
    message::error::{self, Dialect, Failure},
    routes::ROUTES,
};
use crate::{node::access::Right, service::call::Kind};

/// Builds the router. `stack` puts the layers around a handler.
pub(super) fn of<S: Next>(stack: impl Fn(Endpoint, Handler) -> S) -> Router {
    let mut paths = BTreeMap::<_, MethodRouter>::new();
    for (row, route) in ROUTES.iter().enumerate() {
        let refuse: Handler = |request, app| no_method.call(request, app);
        let refusal = || stack(unmatched(route.path, route.policy.errors), refuse);
        let mut methods =
            paths.remove(route.path).unwrap_or_else(|| MethodRouter::new().fallback_service(refusal()));
        if writes_by_get(route) {
            // Otherwise axum runs the handler of `GET` for `HEAD`, which must change nothing (RFC 9110, section 9.2.1).
            methods = methods.on_service(MethodFilter::HEAD, refusal());
        }
        let method = MethodFilter::try_from(route.method.clone()).expect("a standard method");
        let endpoint = Endpoint { row, path: route.path, policy: route.policy };
        paths.insert(route.path, methods.on_service(method, stack(endpoint, route.handler)));
    }
    let refuse: Handler = |request, app| no_route.call(request, app);
    let router = Router::new().fallback_service(stack(unmatched("none", Dialect::Problem), refuse));
    paths.into_iter().fold(router, |router, (path, methods)| match path.split_once('{') {
        // The handler reads the rest of the path: a key is any bytes, and an empty one gets an error of its own.
        Some((prefix, _)) => {
            router.route(prefix, methods.clone()).route(&format!("{prefix}{{*rest}}"), methods)
        }
        None => router.route(path, methods),
    })
}

type Stack = BoxService<Request, Response, !>;

/// The services of `GET` and `PUT /v1/keys/…`, the same as in the router. The router copies the key and the service for
/// each request, which shows in the CPU time of small ones, so HTTP/1.1 calls these two directly.
pub(super) struct Shortcut([(&'static Method, RefCell<Stack>); 2]);

impl Shortcut {
    pub(super) fn of<S: Next>(stack: impl Fn(Endpoint, Handler) -> S) -> Shortcut {
        Shortcut([Method::GET, Method::PUT].map(|method| {
            let (endpoint, route) = row_of(&method, "/v1/keys/{*key}");
            (&route.method, RefCell::new(BoxService::new(stack(endpoint, route.handler))))
        }))
    }

    pub(super) fn find(&self, request: &Request) -> Option<RefMut<'_, Stack>> {
        let (_, service) = self.0.iter().find(|(method, _)| *method == request.method())?;
        request.uri().path().starts_with("/v1/keys/").then(|| service.borrow_mut())
    }
}

/// The row with this method and path, which must exist.
pub(super) fn row_of(method: &Method, path: &str) -> (Endpoint, &'static Route) {
    let is_it = |(_, route): &(_, &Route)| route.method == method && route.path == path;
    let (row, route) = ROUTES.iter().enumerate().find(is_it).expect("the table has it");
    (Endpoint { row, path: route.path, policy: route.policy }, route)
}

/// The endpoint of a request that matches no row.
pub(super) fn unmatched(path: &'static str, errors: Dialect) -> Endpoint {
    let policy = Policy {
        kind: Kind::Report,
        subject: Subject::Here,
        needs: Right::Reader,
        errors,
        timeout: Timeout::Request,
    };
    Endpoint { row: ROUTES.len(), path, policy }
}

async fn no_route(request: Request) -> Failure {
    error::no_route(request.uri())
}

fn writes_by_get(route: &Route) -> bool {
    route.method == Method::GET && route.policy.kind.changes_state()
}

async fn no_method(request: Request) -> Response {
    let routes = ROUTES.iter().filter(|route| route.path == request.uri().path());
    // axum fills in `Allow` if it is absent, and lists `HEAD` with every `GET`.
    let allowed = routes
        .clone()
        .any(writes_by_get)
        .then(|| [(header::ALLOW, Vec::from_iter(routes.map(|route| route.method.as_str())).join(","))]);
    (allowed, error::no_method(request.method())).into_response()
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use axum::body::Body;
    use tower::{Service, ServiceExt, service_fn};

    use super::*;

    #[tokio::test]
    async fn each_request_reaches_its_row() {
        let stack = |endpoint: Endpoint, _| {
            service_fn(move |_| {
                ready(Ok(Response::builder().extension(endpoint).body(Body::empty()).unwrap()))
            })
        };
        let (router, shortcut, mut shortened) = (of(stack), Shortcut::of(stack), 0);
        for (request, row, errors) in [
            ("GET /v1/keys/a/%ff", "GET /v1/keys/{*key}", Dialect::Problem),
            ("PUT /v1/keys/", "PUT /v1/keys/{*key}", Dialect::Problem),
            ("HEAD /v1/keys/a", "HEAD /v1/keys/{*key}", Dialect::Problem),
            ("GET /v1/keys", "GET /v1/keys", Dialect::Problem),
            ("GET /v1/keys64/YQ", "GET /v1/keys64/{*key}", Dialect::Problem),
            ("HEAD /get", "GET /get", Dialect::Compat),
            ("HEAD /set", "- /set", Dialect::Compat),
            ("GET /v1/log/snapshot/7/0", "GET /v1/log/snapshot/{begin}/{file}", Dialect::Problem),
            ("PUT /stats", "- /stats", Dialect::Compat),
            ("POST /nonsense", "- none", Dialect::Problem),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            let request = || Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
            let found: Endpoint =
                *router.clone().oneshot(request()).await.unwrap().extensions().get().unwrap();
            let direct = shortcut.find(&request()).map(|mut service| service.call(request()));
            if let Some(direct) = direct {
                assert_eq!(
                    direct.await.unwrap().extensions().get::<Endpoint>().unwrap().row,
                    found.row,
                    "{path}"
                );
                shortened += 1;
            }
            let method = ROUTES.get(found.row).map_or("-", |route| route.method.as_str());
            assert_eq!((format!("{method} {}", found.path), found.policy.errors), (row.to_owned(), errors));
        }
        assert_eq!(shortened, 2);
    }
}
