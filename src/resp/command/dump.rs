//! The payload of `DUMP` and `RESTORE`: a string in RDB version 11 of redis-server, so that values can move between both
//! servers.
//!
//! ```text
//! u8      type 0: a string
//! string  its bytes, see `rdb::string`
//! u16     RDB version, LE
//! u64     CRC-64 of all bytes before it, LE
//! ```

use crate::rdb::{STRING, checksum::crc64, string};

const VERSION: u16 = 11;
const FOOTER_LEN: usize = 10;
const WRONG: &str = "ERR DUMP payload version or checksum are wrong";
const BAD: &str = "ERR Bad data format";

/// The versions of Redis up to 8.10 and of Valkey up to 9.2, whose strings all have this layout.
fn is_known(version: u16) -> bool {
    matches!(version, 0..=15 | 80..=81)
}

/// The payload of a value.
pub fn encode(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 16);
    out.push(STRING);
    string::write(&mut out, value).expect("memory takes every byte");
    out.extend(VERSION.to_le_bytes());
    let crc = crc64(0, &out);
    out.extend(crc.to_le_bytes());
    out
}

/// The value of a payload. It must be a string.
pub fn decode(bytes: &[u8], len_max: usize) -> Result<Vec<u8>, &'static str> {
    let (body, footer) = bytes.split_at_checked(bytes.len().wrapping_sub(FOOTER_LEN)).ok_or(WRONG)?;
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let crc = u64::from_le_bytes(footer[2..].try_into().expect("eight bytes"));
    let summed = &bytes[..bytes.len() - 8];
    // Zero means that there is no checksum.
    if !is_known(version) || (crc != 0 && crc != crc64(0, summed)) {
        return Err(WRONG);
    }
    let (&kind, mut rest) = body.split_first().ok_or(BAD)?;
    if kind != STRING {
        return Err("ERR this server keeps strings only, and the payload is of another type");
    }
    let value = string::read(&mut rest, len_max as u64).map_err(|_| BAD)?;
    if rest.is_empty() { Ok(value) } else { Err(BAD) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn integers_and_compressed_strings_of_redis_are_read() {
        let whole = |body: &[u8]| {
            let mut out = body.to_vec();
            out.extend(VERSION.to_le_bytes());
            out.extend(crc64(0, &out).to_le_bytes());
            out
        };
        let table: [(&[u8], &str); 4] = [
            (&[0, 0xc0, 0xff], "-1"),
            (&[0, 0xc1, 0x39, 0x30], "12345"),
            (&[0, 0xc2, 0x15, 0xcd, 0x5b, 0x07], "123456789"),
            // "a", then a copy of 19 from one before.
            (&[0, 0xc3, 5, 20, 0, b'a', 0xe0, 10, 0], "aaaaaaaaaaaaaaaaaaaa"),
        ];
        for (body, value) in table {
            assert_eq!(decode(&whole(body), 100).unwrap(), value.as_bytes(), "{body:?}");
        }
        assert_eq!(
            decode(&whole(&[1, 0]), 100).unwrap_err(),
            "ERR this server keeps strings only, and the payload is of another type"
        );
        assert_eq!(decode(&whole(&[0, 5, b'a']), 100).unwrap_err(), BAD);
        assert_eq!(decode(b"", 100).unwrap_err(), WRONG);
    }

    proptest! {
        #[test]
        fn a_value_comes_back(len in prop_oneof![0usize..100, 16_000usize..17_000], byte: u8) {
            let value = vec![byte; len];
            prop_assert_eq!(decode(&encode(&value), 20_000).unwrap(), value);
        }

        #[test]
        fn a_flipped_bit_is_found(at in 0usize..17, bit in 0u8..8) {
            let mut bytes = encode(b"value");
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            prop_assert!(decode(&bytes, 100).is_err());
        }

        #[test]
        fn whatever_comes_nothing_panics(body in proptest::collection::vec(any::<u8>(), 0..60)) {
            let mut bytes = body;
            bytes.extend([11, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            drop(decode(&bytes, 1000));
        }
    }
}
