//! The keys that are in the file, so that a slot that moves during an export adds none twice: Redis refuses such a file.
//!
//! The hashes of the keys are kept in a temporary file. Only those of slots that are read again are loaded into memory.

use std::{
    collections::HashSet,
    fs::File,
    hash::{BuildHasher, RandomState},
    io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write},
};

use emberkeep_client::internal::slot_of;

#[derive(Default)]
pub(super) struct Written {
    /// A slot and a hash for each key.
    file: Option<BufWriter<File>>,
    count: u64,
    hashers: [RandomState; 2],
    /// The hashes of the written keys in the slots that the current visit reads.
    earlier: HashSet<u128>,
}

impl Written {
    fn hash(&self, db: u32, key: &[u8]) -> u128 {
        self.hashers.iter().fold(0, |hash, hasher| hash << 64 | u128::from(hasher.hash_one((db, key))))
    }

    pub(super) fn add(&mut self, db: u32, key: &[u8]) -> io::Result<()> {
        let hash = self.hash(db, key);
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(BufWriter::new(tempfile::tempfile()?)),
        };
        self.count += 1;
        file.write_all(&slot_of(key).to_le_bytes())?;
        file.write_all(&hash.to_le_bytes())
    }

    /// Prepares [`has`](Self::has) for these slots.
    pub(super) fn recall(&mut self, is_wanted: impl Fn(u16) -> bool) -> io::Result<()> {
        self.earlier = HashSet::new();
        let Some(file) = &mut self.file else { return Ok(()) };
        file.rewind()?;
        let (mut reader, mut slot, mut hash) = (BufReader::new(file.get_ref()), [0; 2], [0; 16]);
        for _ in 0..self.count {
            reader.read_exact(&mut slot)?;
            reader.read_exact(&mut hash)?;
            if is_wanted(u16::from_le_bytes(slot)) {
                self.earlier.insert(u128::from_le_bytes(hash));
            }
        }
        file.seek(SeekFrom::End(0)).map(drop)
    }

    /// Whether the current visit reads keys that an earlier one has written.
    pub(super) fn is_in_use(&self) -> bool {
        !self.earlier.is_empty()
    }

    /// Whether an earlier visit has written the key.
    pub(super) fn has(&self, db: u32, key: &[u8]) -> bool {
        self.is_in_use() && self.earlier.contains(&self.hash(db, key))
    }
}
