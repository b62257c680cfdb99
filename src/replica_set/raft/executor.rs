//! The thread that runs all tasks of a member. It never waits for a disk.
//!
//! The tasks of one write wake each other about ten times. With two threads each wake-up would be a system call.

use std::{io, thread};

use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

const THREAD_NAME: &str = "raft";

/// The runtime of a member. Dropping it ends all tasks, without waiting.
pub(crate) struct Executor {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Executor {
    /// Starts the thread. A simulated member has no sockets, and must not wait for them in real time.
    ///
    /// # Errors
    /// If the system refuses the thread.
    pub(crate) fn start(has_sockets: bool) -> io::Result<Executor> {
        let mut builder = Builder::new_current_thread();
        if has_sockets {
            builder.enable_io();
        }
        let runtime = builder.thread_name(THREAD_NAME).enable_time().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
            runtime.block_on(stopped).ok();
            runtime.shutdown_background();
        })?;
        Ok(Executor { handle, _stop: stop })
    }

    /// Spawns tasks.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}
