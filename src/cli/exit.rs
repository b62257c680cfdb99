//! Exit codes: 0 success; 1 depends on the command, such as a torn tail; 2 wrong usage or settings; 3 cannot listen
//! or cannot connect; 5 refused (in use, foreign, full, not permitted); 6 damage found; 7 the log stopped, so
//! unanswered writes may have happened.

use std::{path::Path, sync::Arc};

use emberkeep_storage::internal::{
    format::file_name::TIER_DIR,
    offline::needs_migration,
    vfs::{Vfs, os::OsVfs},
};

use crate::{
    error::{Code, Error},
    name,
    node::Fsync,
    tool::offline::BEYOND_REPAIR,
};

/// Why the program ends, and with which code.
pub(super) struct Failed {
    error: Error,
    code: u8,
    advice: Option<String>,
}

impl Failed {
    /// Exit code 2, whatever the code of the error.
    pub(super) fn usage(error: Error) -> Self {
        Failed { error, code: 2, advice: None }
    }

    /// Exit code 3: a server cannot be reached.
    pub(super) fn unreachable(error: Error) -> Self {
        Failed { error, code: 3, advice: None }
    }

    /// Exit code 7: the log stopped while the server ran or stopped, because the disk failed or a thread panicked.
    pub(super) fn halted(error: Error, fsync: Fsync) -> Self {
        // Only a failed system call has a source.
        let is_disk = std::error::Error::source(&error).is_some() || is_of_tier(&error);
        let advice =
            format!("{}\n{}", known_after_a_halt(fsync), if is_disk { CHECK_DISK } else { REPORT_BUG });
        Failed { error, code: 7, advice: Some(advice) }
    }

    /// The data directory could not be opened.
    pub(super) fn not_started(error: Error, data_dir: &Path) -> Self {
        let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
        if error.code() == Code::CorruptRecord && needs_migration(&vfs, data_dir) {
            // The tools of this release refuse such a directory. The error has its own advice.
            return Failed::from(error);
        }
        let (program, dir) = (name::PRODUCT, data_dir.display());
        if error.code() == Code::Unsupported
            && ["dump.rdb", "appendonlydir"].iter().any(|name| data_dir.join(name).exists())
        {
            let advice = format!(
                "it has files of Redis: `{program} redis-server --dir {dir}` loads them, and `{program} import` copies a dump into a running server"
            );
            return Failed { advice: Some(advice), ..Failed::from(error) };
        }
        Failed::from(error).if_damaged(format!(
            "no data was changed; `{program} wal verify --data-dir {dir}` shows details, and `{program} wal repair \
             --data-dir {dir}` what can be kept; copy the directory before you repair it"
        ))
    }

    /// A tool could not read the MANIFEST. A server refuses to start there too, and `wal repair` cannot help: it
    /// needs the MANIFEST.
    pub(super) fn of_a_tool(error: Error) -> Self {
        Failed::from(error).if_damaged(BEYOND_REPAIR.to_owned())
    }

    fn if_damaged(self, advice: String) -> Self {
        if self.error.code() == Code::CorruptRecord { Failed { advice: Some(advice), ..self } } else { self }
    }

    pub(super) fn code(&self) -> u8 {
        self.code
    }

    /// Without the advice, which is for a server.
    pub(super) fn of_tool(self) -> Failed {
        Failed { advice: None, ..self }
    }

    /// The error, its causes, and the advice.
    pub(super) fn text(&self) -> String {
        let mut text = self.error.detail().to_owned();
        let mut cause = std::error::Error::source(&self.error);
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        match &self.advice {
            Some(advice) => format!("{text}\n{advice}"),
            None => text,
        }
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Self {
        let code = match error.code() {
            Code::InvalidArgument => 2,
            Code::CannotListen => 3,
            Code::CorruptRecord | Code::CorruptExport => 6,
            _ => 5,
        };
        let advice = advice(error.code()).filter(|_| !is_of_tier(&error)).map(str::to_owned);
        Failed { error, code, advice }
    }
}

/// An error of the tier has no source, and names its directory and its own remedy.
fn is_of_tier(error: &Error) -> bool {
    error.detail().contains(&format!("/{TIER_DIR}"))
}

fn advice(code: Code) -> Option<&'static str> {
    match code {
        Code::Locked => Some(
            "stop that process, or choose another --data-dir; `fuser` with the path of the directory prints the id of the \
             process\ndeleting LOCK does not help: the directory itself is locked too",
        ),
        Code::StorageFull => Some(
            "free some space on that disk and start again; nothing was lost\na new data directory needs 16 MiB for \
             its first four log files; with a --segment-size below 4MiB it needs less",
        ),
        _ => None,
    }
}

const CHECK_DISK: &str = "check the disk and its cables (the kernel log has details), then start again: the server recovers by itself";
const REPORT_BUG: &str = "this is a bug: please report it with the log lines above, then start again: the server \
                          recovers by itself";

/// What each mode guarantees after the log has stopped.
fn known_after_a_halt(fsync: Fsync) -> &'static str {
    match fsync {
        Fsync::Always => {
            "every acknowledged write is on the disk; a write without an answer may have happened or not"
        }
        Fsync::Interval | Fsync::Never | Fsync::Off => {
            "every synced write is on the disk; a write acknowledged since the last sync may be lost; a write \
             without an answer may have happened or not"
        }
    }
}
