//! What happens around every handler, outermost first. Each layer is a function that takes the request and the next layer.
//!
//! | layer | job |
//! |---|---|
//! | `observe` | counts and logs the request |
//! | `envelope` | adds the request id, the body of an error, and the headers of `cors` |
//! | `admit` | checks the API key (`caller`) or the peer key, the host, and the `origin` of a web page |
//! | `dispatch` | forwards the request to another node, or holds back its reply until its levels are reached |

pub(super) mod admit;
pub(super) mod caller;
pub(super) mod cors;
pub(super) mod dispatch;
pub(super) mod envelope;
pub(super) mod observe;
pub(super) mod origin;

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use tower::{Layer, Service, layer::layer_fn, service_fn};

use super::endpoint::Endpoint;

/// The result of a layer. It never fails, because errors are replies too.
pub(super) type Reply = Result<Response, !>;

/// A handler, or a layer with all that is inside it. It is always ready.
pub(super) trait Next:
    Service<Request, Response = Response, Error = !, Future: Send + 'static> + Clone + Send + Sync + 'static
{
}

impl<S> Next for S where
    S: Service<Request, Response = Response, Error = !, Future: Send + 'static>
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// The state and the route of a layer. Each thread has its own for each route, so that no thread waits for the reference count.
pub(super) struct Scope<T> {
    pub state: Arc<T>,
    pub endpoint: Endpoint,
}

/// Makes a layer of a function. Unlike `axum::middleware::from_fn` it allocates nothing for a request.
pub(super) fn layer<T, S, F, R>(
    state: &Arc<T>,
    endpoint: Endpoint,
    step: F,
) -> impl Layer<S, Service: Next> + use<T, S, F, R>
where
    T: Send + Sync + 'static,
    S: Next,
    F: Fn(&Arc<Scope<T>>, Request, &mut S) -> R + Copy + Send + Sync + 'static,
    R: Future<Output = Reply> + Send + 'static,
{
    let scope = Arc::new(Scope { state: state.clone(), endpoint });
    layer_fn(move |mut next| {
        let scope = scope.clone();
        service_fn(move |request| step(&scope, request, &mut next))
    })
}
