//! The access control lists of Redis.
//!
//! `rules` and `category` define the permissions, and `cache` keeps those of each user. `user_rules` turns rules into users, `permission`
//! checks a request, and `log` records the refusals. `command` is `ACL` itself.

pub mod cache;
pub mod category;
pub mod command;
pub mod log;
pub mod permission;
pub mod rules;
pub mod user_rules;
