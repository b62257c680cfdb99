//! The commands that test the product itself.

mod crash_explore;
