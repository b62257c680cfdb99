//! The promises to users of earlier releases: their data opens, and their nodes upgrade one by one.
//!
//! Each release has a directory here, named after its version or commit. `record_data.py` writes it with the binary of that release.
//! Never edit or regenerate its files.

#![expect(clippy::disallowed_methods, reason = "these tests run real processes on real files, in real time")]

mod collection;
mod data;
mod fixture;
mod rolling;
