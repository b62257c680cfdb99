//! What an operator sees of a running server: its log, its probes, and the tools that ask for them.

mod doctor;
mod health;
mod logs;
