//! The long tests of the Redis-compatible port, which belong to the program `scenarios`.

mod differential;
mod durability;
mod exports;
#[allow(dead_code, reason = "each of the two test programs uses a part of it")]
pub mod fixture;
mod full;
mod generate;
mod hostile;
mod idle;
mod import_mode;
mod large;
mod loading;
mod long_values;
mod model;
mod operating;
mod redelivery;
pub mod scripts;
mod states;
mod tier;
