//! The replies that must not leave yet.
//!
//! The handler of a write returns a [`Pending`] reply, or its row in `routes` does not compile. The layer `dispatch` holds that reply
//! back until its barrier and its consistency level are reached.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};

use super::error::Failure;
use crate::{
    node::AckBarrier,
    service::local::{Effect, Pending},
};

/// Carries the rest of a [`Pending`] through axum, whose handlers can return only a `Response`.
#[derive(Clone, Copy)]
struct Conditions {
    effect: Effect,
    barrier: Option<AckBarrier>,
}

impl IntoResponse for Pending<Response> {
    fn into_response(self) -> Response {
        let Pending { mut reply, effect, barrier } = self;
        reply.extensions_mut().insert(Conditions { effect, barrier });
        reply
    }
}

/// Restores what a handler has returned. Any other reply has no barrier, and `changes_state` decides its effect.
pub(crate) fn of(reply: Response, changes_state: bool) -> Pending<Response> {
    if let Some(&Conditions { effect, barrier }) = reply.extensions().get() {
        return Pending { reply, effect, barrier };
    }
    let effect = match reply.extensions().get() {
        Some(Failure(error)) => Effect::of_error(error),
        None if !reply.status().is_success() && reply.status() != StatusCode::NOT_MODIFIED => Effect::None,
        None if changes_state => Effect::Mixed,
        None => Effect::Read,
    };
    Pending { reply, effect, barrier: None }
}

/// Whether the reply confirms exactly one write.
pub(crate) fn is_single_write(reply: &Response) -> bool {
    reply.extensions().get::<Conditions>().is_some_and(|conditions| conditions.effect == Effect::Wrote)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    #[test]
    fn a_pending_reply_passes_axum_with_its_effect_and_barrier() {
        for effect in [Effect::None, Effect::Read, Effect::Wrote, Effect::Mixed] {
            for barrier in [None, Some(AckBarrier::default())] {
                let reply = Pending { reply: Response::default(), effect, barrier }.into_response();
                assert_eq!(is_single_write(&reply), effect == Effect::Wrote);
                let restored = of(reply, true);
                assert_eq!((restored.effect, restored.barrier), (effect, barrier));
            }
        }
    }

    #[test]
    fn a_refused_write_is_a_read_only_if_it_reveals_the_data() {
        let effect = |error| of(Failure(error).into_response(), true).effect;
        assert_eq!(effect(Error::key_not_found()), Effect::Read);
        assert_eq!(effect(Error::invalid("no")), Effect::None);
    }
}
