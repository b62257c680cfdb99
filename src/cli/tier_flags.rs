//! The flags of the SSD tier.

use std::path::PathBuf;

use clap::Args;

use crate::{
    config::memory::MemoryLimit,
    node::{
        Fsync, Settings, TierSettings,
        error::{Error, Result},
    },
};

/// If this variable is 1, a server with a log has a tier to which everything spills, so that any test suite can run on cold values.
const SPILL_ALL: &str = "EMBERKEEP_TEST_SPILL_ALL";

/// Without a limit of all data, `--max-replay` defaults to the most that a node should hold.
const MAX_REPLAY_WITHOUT_LIMIT: u64 = 200 << 30;
/// A startup holds a whole log segment in memory. So below this resident limit …
const SMALL_RESIDENT: u64 = 512 << 20;
/// … segments have this length.
const SMALL_SEGMENT: u64 = 16 << 20;

// A doc comment would become the text of the command.
#[derive(Clone, Debug, Args)]
pub(super) struct TierFlags {
    /// Keep at most this much of the data in memory, such as 1GiB or 60%, and the other values on an SSD. --max-memory still
    /// limits all data [default: none]
    #[arg(long, value_name = "SIZE", value_parser = MemoryLimit::parse)]
    max_resident: Option<MemoryLimit>,

    /// Where the values beyond --max-resident are kept, in the subdirectory emberkeep-tier. It need not survive a restart
    /// [default: the data directory]
    #[arg(long, value_name = "DIR")]
    tier_dir: Option<PathBuf>,
}

impl TierFlags {
    /// Whether the operator has asked for a tier.
    pub(super) fn is_on(&self) -> bool {
        self.max_resident.is_some_and(|limit| limit != MemoryLimit::None)
    }

    /// Adapts the default sizes of the log to a tier.
    pub(super) fn change_defaults(&self, engine: &mut Settings) -> Result<()> {
        let Some(max) = self.max_bytes()? else { return Ok(()) };
        // Otherwise snapshots would write many times more than the log.
        engine.max_replay_bytes =
            engine.max_replay_bytes.max(engine.max_bytes.unwrap_or(MAX_REPLAY_WITHOUT_LIMIT));
        if max < SMALL_RESIDENT {
            engine.segment_bytes = SMALL_SEGMENT;
        }
        Ok(())
    }

    fn max_bytes(&self) -> Result<Option<u64>> {
        self.max_resident.map_or(Ok(None), MemoryLimit::bytes)
    }

    /// The tier of an engine with these settings.
    pub(super) fn settings(&self, engine: &Settings) -> Result<Option<TierSettings>> {
        let (max, has_log) = (self.max_bytes()?, engine.fsync != Fsync::Off);
        let mut tier =
            TierSettings::new(self.tier_dir.as_ref().unwrap_or(&engine.data_dir), max.unwrap_or(1 << 50));
        tier.spills_all =
            max.is_none() && has_log && std::env::var_os(SPILL_ALL).is_some_and(|value| value == "1");
        match max {
            None if self.tier_dir.is_some() && self.max_resident.is_none() => {
                Err(Error::invalid("--tier-dir needs --max-resident"))
            }
            None => Ok(tier.spills_all.then_some(tier)),
            Some(_) if !has_log => {
                Err(Error::invalid("--max-resident has no meaning with --memory-only: leave out one"))
            }
            Some(_) => tier.validate().map(|()| Some(tier)).map_err(Error::from_engine),
        }
    }
}
