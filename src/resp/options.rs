//! The settings of this port that [`RespSettings`](crate::config::RespSettings) lacks: programs of earlier releases name all its
//! fields.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub runs_scripts: bool,
    /// The limits of one run of a script.
    pub script_time: Duration,
    pub script_memory: usize,
    /// Bytes that all clients which do not read may hold together.
    pub unread_max: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            runs_scripts: true,
            script_time: Duration::from_secs(5),
            script_memory: 256 << 20,
            unread_max: 512 << 20,
        }
    }
}
