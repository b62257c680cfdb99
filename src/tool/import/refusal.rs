//! Classifies the error replies that a retry may resolve, and says which part of the import retries after each.

/// The meaning of an error reply of Redis or Emberkeep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// Another node takes the write.
    Elsewhere,
    /// Another node has this key, while its slot migrates.
    Migrated,
    /// The slot is moving, or has no primary.
    Unsettled,
    /// The command may have run.
    OutcomeUnknown,
    /// The server has no data to serve yet.
    Unavailable,
    /// A script blocks the server.
    Busy,
    /// The memory or the disk is full.
    Full,
    /// Emberkeep asks for a retry.
    Overloaded,
    /// The login does not allow the command.
    Denied,
    /// A stream has the consumer group already.
    GroupExists,
    Other,
}

impl Refusal {
    pub(super) fn of(error: &str) -> Refusal {
        match error.split(' ').next().unwrap_or_default() {
            "MOVED" | "READONLY" => Refusal::Elsewhere,
            "ASK" => Refusal::Migrated,
            "TRYAGAIN" | "CLUSTERDOWN" => Refusal::Unsettled,
            "TIMEOUT" => Refusal::OutcomeUnknown,
            "LOADING" | "MASTERDOWN" => Refusal::Unavailable,
            "BUSY" => Refusal::Busy,
            "OOM" | "MISCONF" => Refusal::Full,
            "NOAUTH" | "NOPERM" => Refusal::Denied,
            "BUSYGROUP" => Refusal::GroupExists,
            _ if error.starts_with("ERR overloaded") => Refusal::Overloaded,
            _ => Refusal::Other,
        }
    }

    /// Whether a copy sends the command again at once, to the node that has its slot then.
    pub(super) fn is_rerouted(self) -> bool {
        matches!(self, Refusal::Elsewhere | Refusal::Migrated | Refusal::Unsettled | Refusal::OutcomeUnknown)
    }

    /// Whether the refusal ends by itself, so that a new connection may succeed.
    pub(super) fn ends_by_itself(self) -> bool {
        matches!(self, Refusal::Unsettled | Refusal::Unavailable | Refusal::Busy)
    }

    /// Whether the refusal concerns the server or the login, and so is not counted against one key.
    pub(super) fn concerns_all_keys(self) -> bool {
        matches!(
            self,
            Refusal::Unavailable | Refusal::Busy | Refusal::Full | Refusal::Denied | Refusal::GroupExists
        )
    }
}

/// Whether an election, time or an operator ends this refusal. `--follow` and the steps after it wait for that.
pub(super) fn is_temporary(error: &str) -> bool {
    use Refusal::{Elsewhere, Full, OutcomeUnknown, Overloaded, Unavailable, Unsettled};
    // Every release so far sends some temporary refusals with the code `ERR`, so only their wording shows them.
    matches!(Refusal::of(error), Elsewhere | Unsettled | OutcomeUnknown | Unavailable | Full | Overloaded)
        || error.contains("try again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_retry_has_its_error_codes() {
        let all = "ASK BUSY BUSYGROUP BUSYKEY CLUSTERDOWN ERR LOADING MASTERDOWN MISCONF MOVED NOAUTH NOPERM OOM READONLY TIMEOUT \
                   TRYAGAIN WRONGTYPE";
        let codes = |holds: fn(&str) -> bool| {
            Vec::from_iter(all.split(' ').filter(|code| holds(&format!("{code} why")))).join(" ")
        };
        assert_eq!(
            codes(|error| Refusal::of(error).is_rerouted()),
            "ASK CLUSTERDOWN MOVED READONLY TIMEOUT TRYAGAIN"
        );
        assert_eq!(
            codes(|error| Refusal::of(error).ends_by_itself()),
            "BUSY CLUSTERDOWN LOADING MASTERDOWN TRYAGAIN"
        );
        assert_eq!(
            codes(|error| Refusal::of(error).concerns_all_keys()),
            "BUSY BUSYGROUP LOADING MASTERDOWN MISCONF NOAUTH NOPERM OOM"
        );
        assert_eq!(
            codes(is_temporary),
            "CLUSTERDOWN LOADING MASTERDOWN MISCONF MOVED OOM READONLY TIMEOUT TRYAGAIN"
        );
        assert!(
            is_temporary("ERR overloaded: no room") && is_temporary("ERR the log is still full, try again")
        );
    }
}
