//! Integration tests of the engine on the simulated disk.

mod archive;
mod basics;
mod changes;
mod collections;
mod compression;
mod copy;
mod crash;
mod decision_table;
mod eviction;
mod faults;
mod follow;
mod found;
mod golden;
mod lab;
mod long_values;
mod member;
mod migration;
mod mount_point;
mod offline;
mod promises;
mod reader;
mod scrub;
mod told;
