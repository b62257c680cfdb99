//! All metrics of the server, one row each in `list`.
//!
//! A row has the name, the meaning and the source of a number. The text for Prometheus, the JSON, `INFO metrics` and
//! `docs/metrics.md` are generated from the rows. The older reports (`/stats`, `/v1/stats`, `INFO`) have their own names for
//! some of these numbers, and read them from the same counters.
//!
//! Not here: counting (`node::traffic`, and the engine).

mod list;
mod render;
mod sample;

pub(crate) use self::render::Histogram;
pub(crate) use self::render::{TEXT_TYPE, info, json, text};
