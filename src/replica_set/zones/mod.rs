//! A replica set in several zones. Remote members are learners of Raft that stay learners, so there is no second protocol.
//!
//! | file | holds |
//! |---|---|
//! | `layout` | the zone of each member, and what follows from the policy |
//! | `steering` | moves the lead to its zone. `Consensus::settle_voters` moves the votes |
//! | `lag` | the lag of members that the ledger no longer reaches back to |
//! | `survivor` | the part of a member in slot moves, in a recovery, and after one that took place without it |
//! | `seat` | makes a survivor a member of its new set |
//! | `progress` | reports a switch and a recovery as operations |
//!
//! A switch is only a new policy. Each primary takes the next step towards it, so its successor finishes an interrupted one: it
//! promotes the new voters, hands over to one of them, and that one demotes the old voters.

pub(super) mod lag;
pub(super) mod layout;
pub(super) mod progress;
pub(super) mod seat;
pub(super) mod steering;
pub(super) mod survivor;
