//! The access control lists of Redis.
//!
//! `rules` and `category` define the permissions, and `cache` keeps those of each user. `user_rules` turns rules into users, `permission`
//! checks a request, and `log` records the refusals. `command` is `ACL` itself.

pub(super) mod cache;
pub(super) mod category;
pub(super) mod command;
pub(super) mod log;
pub(super) mod permission;
pub(super) mod rules;
pub(super) mod user_rules;
