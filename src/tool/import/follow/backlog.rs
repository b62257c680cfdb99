//! The replication backlog of a primary of the source. It counts against `maxmemory`, so a larger one evicts keys or refuses writes.

use super::shards::Shard;
use crate::{
    settings::units::show_bytes,
    tool::{
        import::{
            connection::Trouble,
            source::{field, number},
        },
        progress::say,
    },
};

/// A smaller backlog lasts only seconds on a busy source.
const ENOUGH: u64 = 64 << 20;
const ADVISED_MAX: u64 = 256 << 20;
/// The minimum backlog size of Redis.
const SIZE_MIN: u64 = 16 << 10;
const MIB: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Backlog {
    size: u64,
    /// The bytes in the backlog now. A primary that never had a replica has no backlog.
    filled: u64,
    is_active: bool,
    evicts_any_key: bool,
    /// `maxmemory`, or else the memory of the machine, and how much of that is free.
    limit: u64,
    free: u64,
}

impl Backlog {
    pub(super) fn of(shard: &mut Shard) -> Result<Backlog, Trouble> {
        Ok(Backlog::parse(&shard.connection()?.text("INFO", "default")?))
    }

    fn parse(info: &str) -> Backlog {
        let limit = [number(info, "maxmemory"), number(info, "total_system_memory")]
            .into_iter()
            .filter(|limit| *limit > 0)
            .min();
        let used = number(info, "used_memory").saturating_sub(number(info, "mem_not_counted_for_evict"));
        Backlog {
            size: number(info, "repl_backlog_size"),
            filled: number(info, "repl_backlog_histlen"),
            is_active: number(info, "repl_backlog_active") == 1,
            evicts_any_key: number(info, "maxmemory") > 0
                && field(info, "maxmemory_policy").is_some_and(|policy| policy.starts_with("allkeys")),
            limit: limit.unwrap_or(0),
            free: limit.unwrap_or(0).saturating_sub(used),
        }
    }

    /// The largest backlog that a first replica may create. A cache gives up a tenth of its keys for it at most. Any other source keeps
    /// half of its free memory, or it would refuse writes.
    fn size_max(&self) -> u64 {
        if self.evicts_any_key { self.free + self.limit / 10 } else { self.free / 2 }
    }

    /// Advice on how to enlarge the backlog safely, using at most half of the free memory.
    pub(super) fn advice(&self) -> String {
        let fitting = (self.filled + self.free / 2).min(ADVISED_MAX.max(2 * self.size)) / MIB;
        match fitting * MIB >= 2 * self.size {
            true => format!("it has room for `CONFIG SET repl-backlog-size {fitting}mb`"),
            false => "it has no room for a larger backlog, which would take the memory of keys: raise repl-backlog-size only together \
                      with maxmemory"
                .to_owned(),
        }
    }

    /// Refuses to make the source create a backlog that does not fit.
    pub(super) fn check(&self, name: &str) -> Result<(), Trouble> {
        let (size, is_new) = (show_bytes(self.size), !self.is_active && self.limit > 0);
        if is_new && self.size > self.size_max() {
            let smaller = Some(self.size_max() / 2).filter(|smaller| *smaller >= SIZE_MIN);
            return Err(Trouble::fatal(format!(
                "{name} is too full to be followed: its first replica creates a backlog of {size}, for which it would evict keys or \
                 refuse writes. Raise its maxmemory by {}{}",
                show_bytes(2 * self.size),
                smaller
                    .map(|smaller| format!(", or send it `CONFIG SET repl-backlog-size {smaller}`"))
                    .unwrap_or_default()
            )));
        }
        if is_new && self.size > self.free {
            say(format_args!(
                "{name} is full, and its first replica creates a backlog that takes {} from its keys: raise its maxmemory to avoid that",
                show_bytes(self.size - self.free)
            ));
        }
        if self.size < ENOUGH {
            say(format_args!(
                "{name} keeps only {size} of its latest writes, and a longer interruption needs a new copy; {}",
                self.advice()
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of([size, used, max]: [u64; 3], is_active: bool) -> Backlog {
        let [size, used, max, machine] = [size, used, max, 4096].map(|mib| mib * MIB);
        Backlog::parse(&format!(
            "repl_backlog_size:{size}\nused_memory:{used}\nmaxmemory:{max}\ntotal_system_memory:{machine}\nrepl_backlog_active:{}\nmaxmemory_policy:allkeys-lru",
            u8::from(is_active)
        ))
    }

    #[test]
    fn only_a_backlog_that_fits_is_advised() {
        for (memory, advice) in [
            ([1, 10, 0], "size 256mb"),
            ([1, 20, 200], "size 90mb"),
            ([10, 190, 200], "no room"),
            ([1, 210, 200], "no room"),
            ([1, 4095, 0], "no room"),
        ] {
            assert!(of(memory, true).advice().contains(advice), "{memory:?}");
        }
    }

    #[test]
    fn a_new_backlog_must_not_displace_many_keys_or_fill_a_source_that_cannot_evict() {
        let keeping = |memory| Backlog { evicts_any_key: false, ..of(memory, false) }.check("source");
        assert!(
            keeping([10, 96, 100]).is_err()
                && keeping([10, 88, 100]).is_err()
                && keeping([10, 80, 100]).is_ok()
        );
        assert!(of([10, 32, 32], false).check("source").is_err());
        for (memory, is_active) in [([10, 32, 32], true), ([10, 20, 32], false), ([1, 32, 32], false)] {
            assert!(of(memory, is_active).check("source").is_ok(), "{memory:?}");
        }
    }
}
