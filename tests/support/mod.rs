//! Shared by the tests of the real binary: the process, and a client that waits.

pub mod client;
pub mod damage;
pub mod faults;
pub mod lan;
pub mod place;
pub mod ports;
pub mod process;
pub mod size;
pub mod wait;
