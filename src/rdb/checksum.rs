//! CRC-64 with the polynomial of Jones, reflected, from zero.

use std::io::{self, Read, Write};

use crc::{CRC_64_REDIS, Crc, Table};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// Extends the checksum `crc` by `bytes`. It begins with 0.
pub fn crc64(crc: u64, bytes: &[u8]) -> u64 {
    // The library reflects the initial value.
    let mut digest = CRC.digest_with_initial(crc.reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

/// A reader or writer that counts the bytes and computes their checksum.
#[derive(Debug)]
pub(super) struct Summed<T> {
    pub(super) inner: T,
    pub(super) crc: u64,
    /// Bytes read or written so far.
    pub(super) offset: u64,
}

impl<T> Summed<T> {
    pub(super) fn new(inner: T) -> Summed<T> {
        Summed { inner, crc: 0, offset: 0 }
    }

    fn add(&mut self, bytes: &[u8]) {
        self.crc = crc64(self.crc, bytes);
        self.offset += bytes.len() as u64;
    }
}

impl<R: Read> Read for Summed<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(out)?;
        self.add(&out[..n]);
        Ok(n)
    }
}

impl<W: Write> Write for Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let n = self.inner.write(bytes)?;
        self.add(&bytes[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
