//! Logs the first refused command of each kind, with its client, because the operator has to change that client or this
//! server. Later ones are only counted, in `INFO`.
//!
//! The kinds are constants, so clients cannot fill memory here.

use std::collections::BTreeSet;

use crate::{
    resp::{client::Client, fail::Fail},
    sync::Mutex,
};

/// Error codes that concern the operator. Clients handle the others themselves, such as `NOSCRIPT` and `ERR value is not an
/// integer`.
const CODES: [&str; 9] =
    ["READONLY", "NOPERM", "NOAUTH", "WRONGPASS", "OOM", "MISCONF", "NOREPLICAS", "NOPROTO", "DENIED"];

/// The kinds that have been logged.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeSet<&'static str>>);

impl Refusals {
    /// Logs the refusal if it is the first of its kind.
    pub(crate) fn note(&self, fail: &Fail, client: &Client) {
        let Some(kind) = kind(fail) else { return };
        if !self.0.lock().insert(kind) {
            return;
        }
        let (name, library) = {
            let about = client.about();
            (about.name.clone(), format!("{} {}", about.lib_name, about.lib_version))
        };
        tracing::warn!(
            refused = kind,
            client = %client.peer,
            client_name = name,
            library = library.trim(),
            "a command was refused; later ones of this kind are not logged, INFO stats counts them"
        );
    }
}

/// The kind of a refusal; `None` if it does not belong in the log.
fn kind(fail: &Fail) -> Option<&'static str> {
    match fail {
        Fail::Aborted(_) => Some("aborted script"),
        Fail::UnknownCommand { known, .. } => Some(known.unwrap_or("unknown command")),
        Fail::Text(text) => {
            let code = text.split(' ').next().unwrap_or_default();
            CODES.into_iter().find(|known| *known == code)
        }
        Fail::UnknownScript
        | Fail::Blocked(_)
        | Fail::Behind(_)
        | Fail::Cold(_)
        | Fail::NoRoom(_)
        | Fail::Moving
        | Fail::Throttled(_)
        | Fail::Paused
        | Fail::Connecting
        | Fail::AwaitsUsers => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_what_an_operator_can_change_and_never_what_a_client_has_sent() {
        let unknown = |known| Fail::UnknownCommand { text: "ERR unknown command 'x'".to_owned(), known };
        assert_eq!(kind(&unknown(None)), Some("unknown command"));
        assert_eq!(kind(&unknown(Some("hset"))), Some("hset"));
        assert_eq!(kind(&Fail::READ_ONLY), Some("READONLY"));
        assert_eq!(kind(&Fail::text("NOPERM this user has no permissions")), Some("NOPERM"));
        for answer in
            [Fail::SYNTAX, Fail::text("NOSCRIPT No matching script. Please use EVAL."), Fail::Moving]
        {
            assert_eq!(kind(&answer), None, "{answer}");
        }
    }
}
