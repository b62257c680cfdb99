//! The access state: the eviction order of some stripes. It is a hint, so a reader skips what it does not know.
//!
//! ```text
//! u32 CRC-32 of the rest   u8 version: 1
//! u64 owner      a hash of the policy's name, by the key of the data set
//! u64 lsn        later frames may be missing
//! u32 stripes    of the writer's index
//! then for each stripe: u32 number, u32 count, and its entries, coldest first: u32 lower half of the key's hash, u8 hint
//! ```

use super::{Defect, checksum::crc32, reader::Reader};

const VERSION: u8 = 1;

/// The lower half of a key's hash, and the hint of the policy.
pub(crate) type Ranked = (u32, u8);

/// One chunk of the access state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub owner: u64,
    pub lsn: u64,
    pub stripe_count: u32,
    pub stripes: Vec<(u32, Vec<Ranked>)>,
}

impl Chunk {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![0, 0, 0, 0, VERSION];
        out.extend(self.owner.to_le_bytes());
        out.extend(self.lsn.to_le_bytes());
        out.extend(self.stripe_count.to_le_bytes());
        for (number, order) in &self.stripes {
            out.extend(number.to_le_bytes());
            out.extend((order.len() as u32).to_le_bytes());
            for (hash, hint) in order {
                out.extend(hash.to_le_bytes());
                out.push(*hint);
            }
        }
        let crc = crc32(&[&out[4..]]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Chunk, Defect> {
        let mut r = Reader::new(bytes);
        if r.u32()? != crc32(&[&bytes[4..]]) {
            return Err(Defect::PayloadChecksum);
        }
        match r.u8()? {
            VERSION => {}
            other => return Err(Defect::Version(other.into())),
        }
        let mut chunk = Chunk { owner: r.u64()?, lsn: r.u64()?, stripe_count: r.u32()?, stripes: Vec::new() };
        while r.remaining() > 0 {
            let (number, count) = (r.u32()?, r.u32()?);
            if number >= chunk.stripe_count || chunk.stripes.last().is_some_and(|(last, _)| number <= *last) {
                return Err(Defect::Malformed);
            }
            chunk
                .stripes
                .push((number, (0..count).map(|_| Ok((r.u32()?, r.u8()?))).collect::<Result<_, Defect>>()?));
        }
        Ok(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_has_fixed_bytes_and_any_damage_is_noticed() {
        let chunk = Chunk { owner: 2, lsn: 3, stripe_count: 8, stripes: vec![(5, vec![(6, 7)])] };
        let bytes = chunk.encode();
        assert_eq!(
            bytes[4..],
            *b"\x01\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x08\0\0\0\x05\0\0\0\x01\0\0\0\x06\0\0\0\x07"
        );
        assert_eq!(Chunk::decode(&bytes), Ok(chunk));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(Chunk::decode(&flipped).is_err() && Chunk::decode(&bytes[..at]).is_err(), "at={at}");
        }
    }
}
