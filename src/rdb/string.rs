//! Lengths and strings of dump files, and of the payloads of `DUMP`.
//!
//! ```text
//! length  00xxxxxx | 01xxxxxx u8 | 80 u32 BE | 81 u64 BE
//! string  length [u8]
//!         c0 i8 | c1 i16 LE | c2 i32 LE      a number, written out in decimal
//!         c3 length length [u8]              compressed with LZF: the compressed and the full length
//! ```
//!
//! A wrong byte is an error of kind `InvalidData`, a missing one `UnexpectedEof`.

use std::io::{self, Read, Write};

/// The longest string that Redis holds.
pub(crate) const LEN_MAX: u64 = 512 << 20;

enum Length {
    Plain(u64),
    /// The number of another encoding of a string.
    Special(u8),
}

/// Reads a string of at most `len_max` bytes. Allocates as bytes arrive, not by the announced length.
///
/// # Errors
/// `InvalidData` if it is invalid or too long, `UnexpectedEof` if it is incomplete, and the errors of `input`.
pub(crate) fn read(input: &mut impl Read, len_max: u64) -> io::Result<Vec<u8>> {
    read_or_skip(input, len_max, len_max).map(|read| read.expect("none is skipped"))
}

/// Reads a string like [`read`], but skips one that is longer than `wanted_max` and returns its length.
pub(crate) fn read_or_skip(
    input: &mut impl Read,
    wanted_max: u64,
    len_max: u64,
) -> io::Result<Result<Vec<u8>, u64>> {
    let within = |len| {
        if len <= len_max {
            Ok(len)
        } else {
            Err(wrong(format!("a string is too long, len={len} max={len_max}")))
        }
    };
    let read = match read_any_length(input)? {
        Length::Plain(len) if within(len)? > wanted_max => return skip_bytes(input, len).map(|()| Err(len)),
        Length::Plain(len) => bytes(input, len),
        Length::Special(0) => Ok(i8::from_le_bytes(array(input)?).to_string().into_bytes()),
        Length::Special(1) => Ok(i16::from_le_bytes(array(input)?).to_string().into_bytes()),
        Length::Special(2) => Ok(i32::from_le_bytes(array(input)?).to_string().into_bytes()),
        Length::Special(3) => {
            let (stored_len, len) = (within(read_length(input)?)?, within(read_length(input)?)?);
            if len.max(stored_len) > wanted_max {
                return skip_bytes(input, stored_len).map(|()| Err(len));
            }
            inflate(&bytes(input, stored_len)?, len as usize)
                .ok_or_else(|| wrong("a compressed string is damaged"))
        }
        Length::Special(other) => Err(wrong(format!("a string has an unknown form, form={other}"))),
    };
    read.map(Ok)
}

/// Skips a string of any length.
///
/// # Errors
/// As [`read`].
pub(super) fn skip(input: &mut impl Read) -> io::Result<()> {
    let len = match read_any_length(input)? {
        Length::Plain(len) => len,
        Length::Special(form @ 0..3) => 1 << form,
        Length::Special(3) => {
            let stored_len = read_length(input)?;
            read_length(input)?;
            stored_len
        }
        Length::Special(other) => return Err(wrong(format!("a string has an unknown form, form={other}"))),
    };
    skip_bytes(input, len)
}

pub(super) fn skip_bytes(input: &mut impl Read, len: u64) -> io::Result<()> {
    let skipped = io::copy(&mut input.take(len), &mut io::sink())?;
    if skipped == len { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

pub(super) fn read_length(input: &mut impl Read) -> io::Result<u64> {
    match read_any_length(input)? {
        Length::Plain(len) => Ok(len),
        Length::Special(_) => Err(wrong("expected a length")),
    }
}

fn read_any_length(input: &mut impl Read) -> io::Result<Length> {
    let [first] = array(input)?;
    let low = first & 0x3f;
    Ok(match first {
        0..0x40 => Length::Plain(low.into()),
        0x40..0x80 => {
            let [second] = array(input)?;
            Length::Plain(u16::from_be_bytes([low, second]).into())
        }
        0x80 => Length::Plain(u32::from_be_bytes(array(input)?).into()),
        0x81 => Length::Plain(u64::from_be_bytes(array(input)?)),
        0xc0.. => Length::Special(low),
        _ => return Err(wrong(format!("invalid length, got={first:#x}"))),
    })
}

pub(super) fn array<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn bytes(input: &mut impl Read, len: u64) -> io::Result<Vec<u8>> {
    // One allocation is enough for most strings.
    let mut bytes = Vec::with_capacity(len.min(4096) as usize);
    input.take(len).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == len { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

/// Writes a string without compression.
///
/// # Errors
/// The errors of `out`.
pub(crate) fn write(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    write_length(out, bytes.len() as u64)?;
    out.write_all(bytes)
}

pub(super) fn write_length(out: &mut impl Write, len: u64) -> io::Result<()> {
    match len {
        0..64 => out.write_all(&[len as u8]),
        64..16_384 => out.write_all(&(0x4000 | len as u16).to_be_bytes()),
        _ => match u32::try_from(len) {
            Ok(len) => out.write_all(&[0x80]).and_then(|()| out.write_all(&len.to_be_bytes())),
            Err(_) => out.write_all(&[0x81]).and_then(|()| out.write_all(&len.to_be_bytes())),
        },
    }
}

/// Decompresses LZF: literal runs, and copies of earlier output.
fn inflate(mut bytes: &[u8], len_wanted: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some((&control, rest)) = bytes.split_first() {
        let control = usize::from(control);
        if control < 32 {
            let (literal, rest) = rest.split_at_checked(control + 1)?;
            out.extend_from_slice(literal);
            bytes = rest;
        } else {
            let (long, rest) = if control >> 5 == 7 { rest.split_first()? } else { (&0, rest) };
            let (&low, rest) = rest.split_first()?;
            let len = (control >> 5) + usize::from(*long) + 2;
            let back = ((control & 31) << 8 | usize::from(low)) + 1;
            let from = out.len().checked_sub(back)?;
            for at in from..from + len {
                out.push(out[at]);
            }
            bytes = rest;
        }
        if out.len() > len_wanted {
            return None;
        }
    }
    (out.len() == len_wanted).then_some(out)
}

pub(super) fn wrong(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_come_back_and_take_the_fewest_bytes() {
        for (len, taken) in [
            (0, 1),
            (63, 1),
            (64, 2),
            (16_383, 2),
            (16_384, 5),
            (u32::MAX.into(), 5),
            (1 << 32, 9),
            (u64::MAX, 9),
        ] {
            let mut out = Vec::new();
            write_length(&mut out, len).unwrap();
            assert_eq!((read_length(&mut &out[..]).unwrap(), out.len()), (len, taken));
        }
    }

    #[test]
    fn every_form_of_a_string_is_read_and_skipped() {
        let table: [(&[u8], &str); 5] = [
            (&[2, b'o', b'k'], "ok"),
            (&[0xc0, 0xff], "-1"),
            (&[0xc1, 0x39, 0x30], "12345"),
            (&[0xc2, 0x15, 0xcd, 0x5b, 0x07], "123456789"),
            // "a", then a copy of 19 from one before.
            (&[0xc3, 5, 20, 0, b'a', 0xe0, 10, 0], "aaaaaaaaaaaaaaaaaaaa"),
        ];
        for (stored, expected) in table {
            let mut input = stored;
            assert_eq!(read(&mut input, 20).unwrap(), expected.as_bytes());
            assert!(input.is_empty());
            input = stored;
            skip(&mut input).unwrap();
            assert!(input.is_empty());
            for len in 0..stored.len() {
                assert_eq!(read(&mut &stored[..len], 20).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
                assert_eq!(skip(&mut &stored[..len]).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            }
        }
    }

    #[test]
    fn lengths_are_not_believed() {
        // Announced: 2^64 - 1 bytes, 512 MiB, and 20 bytes that turn out to be fewer or more.
        for stored in [
            &[0x81, 255, 255, 255, 255, 255, 255, 255, 255, b'a'][..],
            &[0x80, 0x20, 0, 0, 0, b'a'],
            &[0xc3, 5, 19, 0, b'a', 0xe0, 10, 0],
            &[0xc3, 5, 21, 0, b'a', 0xe0, 10, 0],
            // A copy from before the beginning.
            &[0xc3, 5, 20, 0, b'a', 0xe0, 10, 1],
            &[0xc4],
            &[0x82],
        ] {
            assert!(read(&mut &stored[..], LEN_MAX).is_err(), "{stored:x?}");
        }
    }
}
