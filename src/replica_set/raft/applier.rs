//! The thread that applies committed groups on a follower.
//!
//! tokio's blocking pool would take turns among several threads. Each has a heap of its own, and would free the entries of the others.

use std::{io, sync::mpsc, thread};

use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

/// The thread ends when this is dropped, or with a panic.
pub(super) struct Applier(mpsc::Sender<Job>);

impl Applier {
    pub(super) fn start() -> io::Result<Applier> {
        let (jobs, taken) = mpsc::channel::<Job>();
        thread::Builder::new().name("applier".into()).spawn(move || taken.iter().for_each(|job| job()))?;
        Ok(Applier(jobs))
    }

    pub(super) async fn run(
        &self,
        work: impl FnOnce() -> Result<(), String> + Send + 'static,
    ) -> io::Result<()> {
        let (done, outcome) = oneshot::channel();
        // Without the thread the job is dropped, and `outcome` fails.
        self.0.send(Box::new(move || drop(done.send(work())))).ok();
        outcome
            .await
            .unwrap_or_else(|_| Err("applying a group has panicked".to_owned()))
            .map_err(io::Error::other)
    }
}
