//! Messages of another node: records, positions, the description of a snapshot. What is decoded encodes to the same bytes.
#![no_main]

use emberkeep::internal::replication::record;
use emberkeep_storage::internal::{Position, SnapshotCopy, format::manifest::SnapshotMeta};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(Some((record, len))) = record::decode(data) {
        let mut again = Vec::new();
        record.encode(&mut again);
        assert_eq!(again, data[..len]);
    }
    if let Ok(text) = std::str::from_utf8(data)
        && let Ok(position) = text.parse::<Position>()
    {
        assert_eq!(position.to_string().parse::<Position>().unwrap(), position);
    }
    if SnapshotCopy::begin_and_files(data).is_ok() {
        assert_eq!(SnapshotMeta::decode(data).unwrap().encode(), data);
    }
});
