//! How each member is doing, and what follows for the set.
//!
//! | file | holds |
//! |---|---|
//! | `disk`, `report`, `polling` | what members measure, and tell each other about themselves |
//! | `view`, `state`, `publish` | the one view of the set that follows from that, its part of the verdict, and its way to the node |
//! | `removal` | whether this member was removed |
//! | `zone_health` | the part of that view that concerns zones |
//! | `standing` | keeps an old copy or a clone from voting |

pub(super) mod disk;
pub(super) mod polling;
mod positions;
pub(super) mod publish;
pub(super) mod removal;
pub(super) mod report;
pub(super) mod standing;
mod state;
pub(super) mod view;
mod zone_health;
