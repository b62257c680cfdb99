//! Which nodes belong to the set, and where they are.
//!
//! | file | holds |
//! |---|---|
//! | `bootstrap` | how nodes that were started with `--peers` find each other |
//! | `changes` | the commands of operators |
//! | `addresses` | finds members that have moved |
//! | `healing` | lets a member with damaged files begin again under a new id |
//! | `identity`, `rejoin` | recognise such a member, or a restarted one without a disk, and take it back |
//! | `recover` | lets one node continue alone, when most members are lost for good |

pub(super) mod addresses;
pub mod bootstrap;
pub(super) mod changes;
pub(crate) mod healing;
pub(crate) mod identity;
pub mod recover;
pub(super) mod rejoin;
