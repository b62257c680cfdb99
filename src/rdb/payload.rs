//! The payload of `DUMP` and `RESTORE`.
//!
//! ```text
//! u8      type
//! value   as in a file
//! u16     version
//! u64     CRC-64 of all bytes before it, or 0 for no checksum
//! ```

use emberkeep_storage::{DataType, Element};

use super::{
    FUNCTION,
    checksum::crc64,
    collection::{Dialect, Encoder},
    string,
};

/// The RDB version of Redis 7.2, the last one that both Redis and Valkey accept.
pub(crate) const VERSION: u16 = 11;
pub(crate) const VERSION_7_0: u16 = 10;
/// The first RDB version that only Valkey uses.
const VALKEY_VERSION: u16 = 80;
const FOOTER_LEN: usize = 10;

/// Appends the version and the checksum to a type and a value.
pub(crate) fn seal(mut body: Vec<u8>, version: u16) -> Vec<u8> {
    body.extend(version.to_le_bytes());
    body.extend(crc64(0, &body).to_le_bytes());
    body
}

/// The type and the value of a payload. `None` if its version or its checksum is wrong.
pub(crate) fn open(payload: &[u8]) -> Option<(&[u8], Dialect)> {
    let (body, &[low, high, crc @ ..]) = payload.split_last_chunk::<FOOTER_LEN>()?;
    let dialect = match u16::from_le_bytes([low, high]) {
        // Redis up to 8.12, and Valkey up to 9.2.
        ..=17 => Dialect::Redis,
        VALKEY_VERSION..=81 => Dialect::Valkey,
        _ => return None,
    };
    let crc = u64::from_le_bytes(crc);
    (crc == 0 || crc == crc64(0, &payload[..body.len() + 2])).then_some((body, dialect))
}

/// The payload of a collection, in Valkey's dialect if a field has a deadline. `None` if it is longer than `len_max`,
/// or the ids of a stream do not ascend.
pub(crate) fn of_collection<'a>(
    data_type: DataType,
    elements: impl Iterator<Item = Element<'a>> + Clone,
    len_max: usize,
) -> Option<Vec<u8>> {
    let mut encoder = Encoder::new(data_type, Dialect::Valkey);
    let mut len_min = 0;
    for element in elements.clone() {
        encoder.count(&element);
        len_min += 1 + element.name.len() + element.value.len();
        if len_min > len_max {
            return None;
        }
    }
    let mut out = Vec::with_capacity(len_min + 2 * FOOTER_LEN);
    out.push(encoder.kind());
    encoder.begin(&mut out).expect("memory takes every byte");
    for element in elements {
        encoder.element(&mut out, &element).ok()?;
        if out.len() + FOOTER_LEN > len_max {
            return None;
        }
    }
    encoder.end(&mut out).ok().filter(|()| out.len() + FOOTER_LEN <= len_max)?;
    Some(seal(out, if encoder.earliest.is_some() { VALKEY_VERSION } else { VERSION }))
}

/// The payload of `FUNCTION DUMP`: the code of each library behind its own opcode.
pub(crate) fn of_functions<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in codes {
        out.push(FUNCTION);
        string::write(&mut out, code).expect("memory takes every byte");
    }
    seal(out, VERSION)
}

/// The code of each library in a `FUNCTION DUMP` payload. `None` if it is damaged, or the total length exceeds `len_max`.
pub(crate) fn functions(payload: &[u8], mut len_max: u64) -> Option<Vec<Vec<u8>>> {
    let (mut rest, mut codes) = (open(payload)?.0, Vec::new());
    while !rest.is_empty() {
        rest = rest.strip_prefix(&[FUNCTION])?;
        let code = string::read(&mut rest, len_max).ok().filter(|code| !code.is_empty())?;
        len_max = len_max.checked_sub(code.len() as u64)?;
        codes.push(code);
    }
    Some(codes)
}
