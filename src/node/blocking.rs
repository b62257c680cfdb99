//! Runs blocking jobs off the threads that serve clients.

use crate::error::{Code, Error, Result};

/// Longer values are processed on a separate thread, so that they do not delay other connections.
pub(super) const INLINE_MAX: usize = 64 << 10;

/// Runs a job that blocks, on a thread where it delays nothing else.
pub(crate) async fn run_blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    // One type for all jobs, because tokio compiles its task code again for each type.
    let job: Box<dyn FnOnce() -> Box<dyn std::any::Any + Send> + Send> = Box::new(|| Box::new(job()));
    match tokio::task::spawn_blocking(job).await {
        Ok(result) => *result.downcast().expect("the job returns this type"),
        Err(panic) => Err(Error::new(Code::Io, format!("a background job failed: {panic}"))),
    }
}

/// Runs a job that processes `len` bytes: a long one as [`run_blocking`] does, a short one at once.
pub(crate) async fn run_for<T: Send + 'static>(
    len: usize,
    job: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    if len <= INLINE_MAX { job() } else { run_blocking(job).await }
}
