//! Deletes the collection that is half written when a signal ends the import. Clients would take it for the whole one.

use std::{
    io::{self, Write},
    process,
    sync::Arc,
    thread,
};

use tokio::signal::unix::{SignalKind, signal};

use super::{
    Options,
    source::About,
    target::{ResumeProbe, Target},
};
use crate::{
    error::{Code, Error, Result},
    sync::{Mutex, MutexGuard},
};

/// The key that lacks parts in the target. It is locked while a part is written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unfinished(Arc<Mutex<Option<ResumeProbe>>>);

impl Unfinished {
    pub(super) fn lock(&self) -> MutexGuard<'_, Option<ResumeProbe>> {
        self.0.lock()
    }

    /// From now on SIGTERM and SIGINT delete the key, and end the process. A second signal ends it at once.
    pub(crate) fn deleted_at_signal(options: &Options) -> Result<Unfinished> {
        let (unfinished, options) = (Unfinished::default(), options.clone());
        let watched = unfinished.clone();
        at_signal(move |code| watched.delete_and_exit(&options, code))?;
        Ok(unfinished)
    }

    fn delete_and_exit(&self, options: &Options, code: i32) {
        let held = self.lock();
        if let Some(probe) = &*held {
            let (db, key) = probe.key();
            if Target::open(options, &About::default())
                .and_then(|mut target| target.discard(db, &key))
                .is_err()
            {
                writeln!(io::stderr(), "{}", left_incomplete(probe)).ok();
            }
        }
        process::exit(code);
    }
}

/// From now on the first SIGTERM or SIGINT calls `first` with its exit code, and a second one ends the process.
pub(crate) fn at_signal(first: impl FnOnce(i32) + Send + 'static) -> Result<()> {
    let runtime = crate::tool::runtime()?;
    let listen =
        async { io::Result::Ok((signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?)) };
    let (mut term, mut int) =
        runtime.block_on(listen).map_err(|e| Error::new(Code::Io, format!("cannot handle signals: {e}")))?;
    thread::spawn(move || {
        let mut next = async || tokio::select! { _ = term.recv() => 143, _ = int.recv() => 130 };
        let code = runtime.block_on(next());
        thread::spawn(move || first(code));
        process::exit(runtime.block_on(next()));
    });
    Ok(())
}

/// Names a key that could not be deleted.
pub(super) fn left_incomplete(unfinished: &ResumeProbe) -> String {
    let (db, key) = unfinished.key();
    format!(
        "db{db} \"{}\" may be incomplete in the target, until an import copies it again",
        key.escape_ascii()
    )
}
