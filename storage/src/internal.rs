//! What the server, the tests and the benchmarks need besides the documented API. It promises nothing, and changes with any release.

#![allow(missing_docs, reason = "the items have theirs")]

pub use crate::{
    agreement::{Agree, unconfirmed},
    clock::{Moment, SystemClock},
    compress::{CodecStats, CompressionStats},
    engine::{
        About, Archive, Change, ChangePlace, ChangeReader, CheckpointReport, Chosen, Committed, Config,
        DataSet, Explanation, FrozenView, Gate, LogHold, MaySync, MustFit, NewValue, OnRemoval, OpenOptions,
        Outgoing, PATCHED_LEN_MIN, Pins, PointInTime, Prediction, Prepared, Progress, RecoveryReport,
        Restart, Role, ScrubStats, SnapshotCopy, SnapshotSource, Span, StringView, TierStats, Waiter, Watch,
        What, WritesSince, hit_keys,
    },
    format::{
        file_name::{ORIGIN_FILE, ROLE_FILE},
        payload::{Limit, Reason},
    },
    index::{
        miniature::MEMORY_FACTORS,
        observer::{Effect, Observed, Observer},
        share::Share,
    },
    manifest::holds_data,
    settings::Scope,
    tier::{TierSettings, readers::COLD_READ_TIMEOUT},
    wal::reader::{LogReader, Position},
};

pub mod allocator {
    pub use crate::allocator::{
        RECYCLER, Recycler, recycled_bytes, release_unused, reserve_resident, share_heap, trim, tune,
    };
}

pub mod clock {
    pub use crate::clock::SystemClock;
}

pub mod compress {
    pub use crate::compress::{MIN_GAIN_DEFAULT, codec_of, inflate, pack};
}

pub mod error {
    pub use crate::error::Place;
}

pub mod format {
    pub use crate::format::{Defect, FORMAT_VERSION, FORMAT_VERSION_LATEST, FORMAT_VERSION_WRITTEN_MIN};

    pub mod checksum {
        pub use crate::format::checksum::{Salt, crc32};
    }

    pub mod collection {
        pub use crate::format::collection::Tag;
    }

    pub mod early_v1 {
        pub use crate::format::early_v1::{
            decode_frame, decode_manifest, decode_payload, decode_segment_header,
        };
    }

    pub mod file_name {
        pub use crate::format::file_name::{
            LOCK, LOST_DIR, MANIFESTS, RECOVERY_FILE, SNAP_DIR, TIER_DIR, WAL_DIR, segment, segment_path,
            snapshot,
        };
    }

    pub mod frame {
        pub use crate::format::frame::{ALIGN, Frame, HEADER_LEN, Header, Kind, STREAM, decode, disk_len};
    }

    pub mod ledger {
        pub use crate::format::ledger::{LEDGER_HEADER_LEN, LedgerHeader, State, encode_record};
    }

    pub mod manifest {
        pub use crate::format::manifest::{
            CleanStop, ConfigMeta, GroupMeta, Manifest, Run, SegmentMeta, SnapshotMeta,
        };
    }

    pub mod op {
        pub use crate::format::op::{Encoding, Op, Put};
    }

    pub mod payload {
        pub use crate::format::payload::{
            Limit, MARK_LEN, Mark, Ops, Payload, Reason, RunStart, decode, encode_evict_before, encode_flush,
            encode_remove, encode_txn, encode_txn_head, op_kind,
        };
    }

    pub mod reader {
        pub use crate::format::reader::Reader;
    }

    pub mod segment {
        pub use crate::format::segment::{SEGMENT_HEADER_LEN, SegmentHeader};
    }

    pub mod snapshot {
        pub use crate::format::snapshot::{
            BLOCK_HEADER_LEN, Block, BlockDecoder, BlockEncoder, SNAPSHOT_EDGE_LEN, SnapshotEntry,
            SnapshotFooter, SnapshotHeader, block_len_claimed, decode_entries,
        };
    }
}

pub mod halt {
    pub use crate::halt::Halt;
}

pub mod histogram {
    pub use crate::histogram::{Distribution, Histogram};
}

#[cfg(any(test, feature = "sim"))]
pub mod lab {
    pub use crate::lab::Machine;

    pub mod check {
        pub use crate::lab::check::Tally;
    }

    pub mod explore {
        pub use crate::lab::explore::{Failure, describe, explore, find, replay};
    }

    pub mod history {
        pub use crate::lab::history::{History, State, difference, state_of};
    }

    pub mod planted {
        pub use crate::lab::planted::Planted;
    }

    pub mod record {
        pub use crate::lab::record::{BEGIN, Run};
    }

    pub mod scenario {
        pub use crate::lab::scenario::{Scenario, Size};
    }

    pub mod shrink {
        pub use crate::lab::shrink::shrink;
    }

    pub mod step {
        pub use crate::lab::step::Step;
    }

    pub mod transactions {
        pub use crate::lab::transactions::{choices, run};
    }
}

pub mod ledger {
    pub use crate::ledger::{Entry, EntryRef, Found, LONG_WRITE_BYTES, Ledger, Place};
}

pub mod limits {
    pub use crate::limits::{CONFIG_LEN_MAX, DEADLINE_MAX, KEY_LEN_MAX, VALUE_LEN_MAX};
}

pub mod lsn {
    pub use crate::lsn::LogPosition;
}

pub mod manifest {
    pub use crate::manifest::ManifestStore;
}

pub mod offline {
    pub use crate::offline::{Directory, Encoding, Kind, LOST_AND_FOUND, Op, Payload, needs_migration};

    pub mod content {
        pub use crate::offline::content::{Content, EditStep};
    }

    pub mod inspect {
        pub use crate::offline::inspect::{Fact, Inspection, Soundness, inspect};
    }

    pub mod repair {
        pub use crate::offline::repair::{Assessment, Exclusive, Plan};

        pub mod header {
            pub use crate::offline::repair::header::HeaderPlan;
        }

        pub mod snapshot {
            pub use crate::offline::repair::snapshot::SnapshotPlan;
        }
    }

    pub mod salvage {
        pub use crate::offline::salvage::{Change, LostChange, Salvage};
    }

    pub mod segments {
        pub use crate::offline::segments::{LogFile, State, log_files};
    }

    pub mod snapshots {
        pub use crate::offline::snapshots::{Snapshot, State, snapshots, verify_snapshot};
    }

    pub mod statistics {
        pub use crate::offline::statistics::{Count, Statistics};
    }

    pub mod verify {
        pub use crate::offline::verify::{Check, Verdict, verify};
    }

    pub mod walk {
        pub use crate::offline::walk::{Read, Seen, walk};
    }
}

pub mod quarantine {
    pub use crate::quarantine::{Quarantine, lock_directory};
}

pub mod random {
    pub use crate::random::{Random, os_seed, splitmix64};
}

#[cfg(any(test, feature = "sim"))]
pub mod sim {

    pub mod around {
        pub use crate::sim::around::{Around, wrap};
    }

    pub mod choice {
        pub use crate::sim::choice::{Choice, Plan};
    }

    pub mod clock {
        pub use crate::sim::clock::SimClock;
    }

    pub mod crash {
        pub use crate::sim::crash::CrashPoint;
    }

    pub mod disk {
        pub use crate::sim::disk::SimDisk;
    }

    pub mod faults {
        pub use crate::sim::faults::{Call, Effect, Errno, Fault};
    }

    pub mod no_log {
        pub use crate::sim::no_log::no_log;
    }
}

pub mod snapshot {
    pub use crate::snapshot::path;

    pub mod reader {
        pub use crate::snapshot::reader::{Expected, read_group};
    }

    pub mod writer {
        pub use crate::snapshot::writer::GroupWriter;
    }
}

pub mod vfs {
    pub use crate::vfs::{
        DirEntry, DirLock, File, OpenMode, Vfs, read_exact_at, remove_if_there, write_all_at,
    };

    pub mod memory {
        pub use crate::vfs::memory::MemoryVfs;
    }

    pub mod os {
        pub use crate::vfs::os::OsVfs;
    }
}

pub mod wal {
    pub use crate::wal::{Config, Tail, Wal};

    pub mod read {
        pub use crate::wal::read::{Chain, Scan, vouching_mark};
    }

    pub mod recover {
        pub use crate::wal::recover::{Source, recover};
    }

    pub mod staging {
        pub use crate::wal::staging::{Body, Urgency};
    }
}

pub mod watermark {
    pub use crate::watermark::Watermark;
}

pub mod stream {
    pub use crate::{
        collection::Stream,
        format::stream::{Consumer, Fields, Group, Header, Pending, Record, StreamId},
    };
}
