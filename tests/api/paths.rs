//! Names each item of preview 1 that a later release had removed or hidden. The compiler does the checking.

#![expect(unused_imports, reason = "the import is the check")]

/// Imports modules, and items from them.
macro_rules! paths {
    ($($($path:ident)::+: $($item:ident)*;)+) => {$(
        use $($path)::+::{self as _, $($item as _),*};
    )+};
}

/// Names the fields, variants, functions and constants of types.
macro_rules! members {
    ($($($path:ident)::+: $(fields($($field:tt)+))? $(variants($($variant:ident)+))? $(items($($item:ident)+))?;)+) => {$(
        const _: () = {
            use $($path)::+ as Named;
            let _members = |_value: &Named| {
                $($(let _ = &_value.$field;)+)?
                $($(let _ = matches!(_value, Named::$variant { .. });)+)?
                $($(let _ = Named::$item;)+)?
            };
        };
    )+};
}

mod storage {
    use emberkeep_storage as root;

    paths! {
        root::format: Defect FORMAT_VERSION;
        root::format::checksum: Salt crc32;
        root::format::file_name: EXPORT_DIR LOCK LOST_DIR MANIFESTS SNAP_DIR TMP WAL_DIR is_spare is_used
            parse_segment parse_snapshot renewed segment segment_path snapshot snapshot_group spare used;
        root::format::frame: ALIGN Frame HEADER_LEN Header Kind PAYLOAD_LEN_MAX STREAM decode disk_len
            peek_kind_and_len;
        root::format::manifest: CleanStop GroupMeta MANIFEST_BODY_MAX Manifest SegmentMeta SnapshotMeta;
        root::format::op: Encoding Key Op Put;
        root::format::payload: MARK_LEN Mark Ops Payload Reason Removals TermStart decode encode_flush
            encode_remove encode_txn op_kind;
        root::format::reader: Reader put_varint;
        root::format::segment: SEGMENT_HEADER_LEN SegmentHeader;
        root::format::snapshot: BLOCK_HEADER_LEN BLOCK_LEN_MAX BLOCK_TARGET_LEN Block BlockDecoder
            BlockEncoder SNAPSHOT_EDGE_LEN SnapshotEntry SnapshotFooter SnapshotHeader block_len_claimed
            decode_entries;
        root::halt: Halt Halted;
        root::index:;
        root::manifest: ManifestStore;
        root::random: Random;
        root::snapshot: path publish remove unfinished_path;
        root::snapshot::reader: Expected read_group verify_group;
        root::snapshot::writer: GroupWriter;
        root::wal: Config Tail Wal;
        root::wal::committer:;
        root::wal::prefix: Joint Kept Prefix valid_prefix;
        root::wal::preparer:;
        root::wal::recover: Found Source Torn check_sealed recover;
        root::wal::scan: Bad Chain Scan vouching_mark;
        root::wal::segment:;
        root::wal::settle: Active;
        root::wal::staging: Body Permit SharedBytes Urgency;
        root::wal::staging::group: Body SharedBytes;
        root::wal::staging::room: Permit Urgency;
        root::wal::staging::work:;
        root::watermark: Watermark;
    }

    members! {
        root::Engine: items(commit_here has_reached reached sync_time write_here);
        root::ErrorKind: items(Full);
        root::format::Defect: variants(Features HeaderChecksum Length Magic Malformed PayloadChecksum Reserved
            Truncated Unknown Unwritten Version);
        root::format::checksum::Salt: fields(0) items(crc32);
        root::format::frame::Frame: fields(header header_crc payload) items(disk_len);
        root::format::frame::Header: fields(kind prev ts) items(encode);
        root::format::frame::Kind: variants(Delete Flush Mark Put Remove Touch Txn) items(TermStart
            is_replicated);
        root::format::manifest::CleanStop: fields(end last_crc segment);
        root::format::manifest::GroupMeta: fields(entries len);
        root::format::manifest::Manifest: fields(clean clock_floor_ms dataset_id features node_id salt
            segments snapshot) items(decode encode);
        root::format::manifest::SegmentMeta: fields(end);
        root::format::manifest::SnapshotMeta: fields(begin begin_crc end end_crc groups) items(bytes entries);
        root::format::op::Encoding: fields(codec raw_len);
        root::format::op::Key: fields(bytes namespace);
        root::format::op::Op: variants(Delete Put Touch) items(decode encode key);
        root::format::op::Put: fields(content_type deadline encoding key type_tag value version)
            items(encode_head);
        root::format::payload::Mark: fields(durable run_id wall) items(encode);
        root::format::payload::Ops: items(iter);
        root::format::payload::Payload: variants(Flush Mark Op Remove Txn);
        root::format::payload::Reason: variants(Evicted Expired);
        root::format::payload::Removals: items(iter);
        root::format::payload::TermStart: fields(node_id prev_crc run_id) items(encode);
        root::format::reader::Reader: items(bytes finish length new remaining u16 u32 u64 u8 varint);
        root::format::segment::SegmentHeader: fields(created dataset_id prev_crc prev_end prev_segment run_id
            salt) items(decode encode);
        root::format::snapshot::Block: variants(Entries Footer);
        root::format::snapshot::BlockDecoder: items(decode);
        root::format::snapshot::BlockEncoder: items(encode);
        root::format::snapshot::SnapshotEntry: fields(hint lsn put rank) items(encode);
        root::format::snapshot::SnapshotFooter: fields(blocks end end_crc entries file_len) items(encode);
        root::format::snapshot::SnapshotHeader: fields(begin begin_crc dataset_id group) items(decode encode);
        root::halt::Halt: items(cause check raise raised);
        root::manifest::ManifestStore: items(commit create current load);
        root::random::Random: items(from_seed next_id next_u64);
        root::snapshot::reader::Expected: fields(dataset_id group salt snapshot);
        root::snapshot::writer::GroupWriter: items(create end_entries finish push);
        root::wal::Config: fields(clock data_dir dataset_id fsync fsync_interval manual run_id salt
            segment_bytes staging_bytes vfs);
        root::wal::Tail: fields(crc end ts);
        root::wal::Wal: items(active_segment admit append appended ask buffer_bytes chain commit_step
            disk_full drive_until halt idle_step log_bytes prepare_step raise_halt reached register
            register_for_room seal sync_step sync_time syncs term unsynced_bytes write_here);
        root::wal::prefix::Joint: fields(end segment);
        root::wal::prefix::Kept: fields(end len);
        root::wal::prefix::Prefix: fields(behind chain clock joint kept) items(cut paths_behind);
        root::wal::recover::Found: fields(bytes clean clock frames segments snapshot_at tail torn)
            items(settle);
        root::wal::recover::Source: fields(data_dir manifest vfs);
        root::wal::recover::Torn: fields(at bytes copy);
        root::wal::scan::Bad: variants(Chain Defect Unsupported);
        root::wal::scan::Chain: fields(crc ts);
        root::wal::scan::Scan: items(chain new next offset);
        root::wal::staging::Body: items(copied frame_len);
        root::wal::staging::Permit: items(at_level);
        root::wal::staging::Urgency: variants(Delete Recovery Write);
        root::watermark::Watermark: items(advance get new register wake_all);
    }

    // Generic functions need their arguments.
    const _: fn() = || {
        let _ = (root::Commit::<()>::into_parts, root::Commit::<()>::term, root::Gate::<()>::into_parts);
        let _ = root::format::reader::Reader::array::<1>;
        let _ = root::wal::staging::Body::with_value(b"", b"", || Box::new([0]));
    };
}

mod server {
    use emberkeep as root;

    paths! {
        root::node: policy_by_name policy_names valid_content_type;
        root::node::expiry: Expiry;
        root::node::precondition: Precondition;
        root::node::rests: Rests;
        root::resp: Port;
        root::resp::parse: Args Broken Parser;
        root::tool::crash_explore: Checked Explored Finding Options replay run self_check;
        root::tool::crash_test::client: Client Reply;
        root::tool::import::resp: Reply write_command;
    }

    members! {
        root::node::Node: items(add everything exports_dir is_settled let_go read settle settle_here
            syncs_are_short write);
        root::node::expiry::Expiry: variants(At In Keep Never) items(deadline parse_expires_at parse_ttl
            resolved);
        root::node::precondition::Precondition: variants(Absent Always Present VersionIn VersionNotIn)
            items(needs_entry never);
        root::node::rests::Rests: items(and has_read on_disk);
        root::resp::Port: items(stop);
        root::resp::parse::Args: items(iter);
        root::resp::parse::Broken: variants(Http Protocol);
        root::resp::parse::Parser: items(args new next);
        root::tool::crash_explore::Checked: fields(found planted);
        root::tool::crash_explore::Explored: fields(found scenarios tally took);
        root::tool::crash_explore::Finding: fields(failure scenario short) items(text);
        root::tool::crash_explore::Options: fields(images seed stop_after threads);
        root::tool::crash_test::client::Client: items(connect request);
        root::tool::crash_test::client::Reply: fields(body headers status) items(header number version);
        root::tool::import::resp::Reply: variants(Array Bulk Error Integer Null Status);
    }

    const _: fn(&mut &'static [u8]) -> std::io::Result<root::tool::import::resp::Reply> =
        root::tool::import::resp::Reply::read;
}
