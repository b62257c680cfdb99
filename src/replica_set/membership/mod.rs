//! Which nodes belong to the set, and where they are.
//!
//! | file | holds |
//! |---|---|
//! | `bootstrap` | how nodes that were started with `--peers` find each other |
//! | `founding` | how a running single node founds a set with them |
//! | `changes` | hands the lead over, and removes a member |
//! | `admission` | whether a node may join, and whom it replaces |
//! | `newcomers`, `joining`, `catch_up` | take it to its vote, or drop it if it makes no progress |
//! | `addresses` | finds members that have moved |
//! | `healing` | lets a member with damaged files begin again under a new id |
//! | `identity`, `rejoin` | recognise such a member, or a restarted one without a disk, and take it back |
//! | `recover` | lets one node continue alone, when most members are lost for good |

pub(super) mod addresses;
mod admission;
pub(crate) mod bootstrap;
mod catch_up;
pub(super) mod changes;
pub(super) mod founding;
pub(crate) mod healing;
pub(crate) mod identity;
pub(super) mod joining;
pub(super) mod newcomers;
pub(crate) mod recover;
pub(super) mod rejoin;
