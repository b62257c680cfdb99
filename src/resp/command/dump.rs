//! `DUMP` and `RESTORE`. Their payload is that of redis-server (`rdb::payload`), so that values can move between both servers.

use std::collections::HashSet;

use super::{
    key_spec::ONE_KEY,
    keys::Keys,
    options::Words,
    row::{Command, Run, commands},
};
use crate::{
    error::{Error, VALUE_SETTING},
    export::Elements,
    node::{DEADLINE_MAX, DataType, Element, Entry, Expiry, Moment, UnixMillis},
    rdb::{
        STRING,
        collection::Decoder,
        payload::{self, VERSION},
        string,
    },
    resp::{
        fail::{Done, Fail, too_long},
        wire::{
            number,
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(super) const COMMANDS: &[Command] = commands! {
    "dump" 2 ONE_KEY => Read, "generic" "2.6.0" [ReadOnly] Run::Keys(dump), "Returns a value in the format of RESTORE.";
    "restore" -4 ONE_KEY => Replace, "generic" "2.6.0" [Write DenyOom] Run::Keys(restore), "Creates a key from the output of DUMP.";
};

const WRONG: &str = "ERR DUMP payload version or checksum are wrong";
const BAD: &str = "ERR Bad data format";
const OTHER_TYPE: &str = "ERR the payload is not a string, a hash, a list, a set, a sorted set or a stream";
const TOO_LARGE: &str =
    "ERR the collection in the payload, or one of its elements, is too large for one command";

/// What an element counts against the limit of a transaction besides its bytes, unless it is in a list.
const ELEMENT_OVERHEAD: usize = 32;

/// The value in a payload.
#[derive(Debug, PartialEq)]
enum Restored {
    String(Vec<u8>),
    Collection(Elements),
    /// A string of this length, which is too long.
    TooLong(u64),
}

/// The payload of a string.
fn encode(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 16);
    out.push(STRING);
    string::write(&mut out, value).expect("memory takes every byte");
    payload::seal(out, VERSION)
}

/// `len_max` limits a string and an element, and `total_max` a collection.
fn decode(bytes: &[u8], len_max: usize, total_max: usize) -> Result<Restored, &'static str> {
    let (body, dialect) = payload::open(bytes).ok_or(WRONG)?;
    let (&kind, mut rest) = body.split_first().ok_or(BAD)?;
    let value = match Decoder::begin(kind, dialect, &mut rest, len_max as u64).map_err(|_| BAD)? {
        Some(decoder) => Restored::Collection(elements(decoder, &mut rest, total_max)?),
        None if kind == STRING => string::read_or_skip(&mut rest, len_max as u64, u64::MAX)
            .map_err(|_| BAD)?
            .map_or_else(Restored::TooLong, Restored::String),
        None => return Err(OTHER_TYPE),
    };
    if rest.is_empty() { Ok(value) } else { Err(BAD) }
}

fn elements(mut decoder: Decoder, input: &mut &[u8], total_max: usize) -> Result<Elements, &'static str> {
    let (mut elements, is_list) = (Elements::new(decoder.data_type), decoder.data_type == DataType::List);
    while let Some(element) = decoder.next(input).map_err(|_| BAD)? {
        elements.push(&element);
        // A compressed payload may hold a hundred times its length.
        if elements.bytes().len() + usize::from(!is_list) * elements.len() * ELEMENT_OVERHEAD > total_max {
            return Err(TOO_LARGE);
        }
    }
    if decoder.skipped_len().is_some() {
        return Err(TOO_LARGE);
    }
    let mut names = HashSet::new();
    let is_distinct = is_list || elements.iter().all(|element| names.insert(element.name));
    if is_distinct && !elements.is_empty() { Ok(elements) } else { Err(BAD) }
}

fn dump(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let dumped = keys
        .entry(&args[1])
        .map(|entry| payload_of(&entry, keys.moment(), keys.reply_len_max()))
        .transpose()?;
    reply.bulk_or_nil(dumped.flatten().as_deref());
    Ok(())
}

/// `None` if all fields of a hash have expired.
pub(super) fn payload_of(entry: &Entry, moment: Moment, len_max: usize) -> Result<Option<Vec<u8>>, Fail> {
    let Some(collection) = entry.collection(moment.engine_now()) else {
        return Ok(Some(encode(&entry.value().map_err(Error::from_engine)?)));
    };
    let elements = collection
        .iter()
        .map(|element| Element { deadline: element.deadline.map(|at| moment.to_system(at)), ..element });
    let dumped =
        payload::of_collection(collection.data_type(), elements, len_max).ok_or_else(|| too_long(len_max))?;
    Ok((!collection.is_empty()).then_some(dumped))
}

fn restore(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut replaces, mut absolute) = (false, false);
    let mut words = Words::new(args, 4);
    while let Some(word) = words.next() {
        match word {
            w if is(w, "REPLACE") => replaces = true,
            w if is(w, "ABSTTL") => absolute = true,
            // The values are only checked: this server tracks its own.
            w if is(w, "IDLETIME") => {
                let seconds = number::integer(words.value()?).filter(|seconds| *seconds >= 0);
                seconds.ok_or(Fail::text("ERR Invalid IDLETIME value, must be >= 0"))?;
            }
            w if is(w, "FREQ") => {
                let count = number::integer(words.value()?).filter(|count| (0..=255).contains(count));
                count.ok_or(Fail::text("ERR Invalid FREQ value, must be >= 0 and <= 255"))?;
            }
            _ => return Err(Fail::SYNTAX),
        }
    }
    if !replaces && keys.exists(&args[1]) {
        return Err(Fail::text("BUSYKEY Target key name already exists."));
    }
    let ttl = number::integer(&args[2]).ok_or(Fail::NOT_AN_INTEGER)?;
    let ttl = u64::try_from(ttl).map_err(|_| Fail::text("ERR Invalid TTL value, must be >= 0"))?;
    let (len_max, total_max) = (keys.value_len_max(), keys.reply_len_max());
    let value = decode(&args[3], len_max, total_max).map_err(|why| match why {
        TOO_LARGE => {
            Fail::Text(format!("{why}, max={total_max} element_max={len_max} {VALUE_SETTING}").into())
        }
        why => Fail::text(why),
    })?;
    let now = if absolute { 0 } else { keys.now().0 };
    let deadline = (ttl > 0).then(|| UnixMillis(now.saturating_add(ttl).min(DEADLINE_MAX)));
    match value {
        Restored::TooLong(len) => return Err(Fail::string_too_long(len, len_max)),
        Restored::String(value) => keys.put("restore", &args[1], &value, deadline),
        Restored::Collection(_) if keys.has_passed(deadline) => drop(keys.delete(&args[1])),
        Restored::Collection(elements) => {
            let (key, moment) = (&args[1], keys.moment());
            keys.clear(key);
            elements.add_to(&mut keys.edit(key, elements.data_type())?, moment);
            if let Some(at) = deadline {
                keys.tx.touch(keys.key(key), Expiry::At(moment.to_engine(at)));
            }
            keys.edited("restore", key);
        }
    }
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn whole(body: &[u8]) -> Vec<u8> {
        payload::seal(body.to_vec(), VERSION)
    }

    fn decode(bytes: &[u8], len_max: usize) -> Result<Restored, &'static str> {
        super::decode(bytes, len_max, 100)
    }

    #[test]
    fn a_collection_must_be_possible_and_within_the_limits() {
        let Ok(Restored::Collection(list)) = decode(&whole(b"\x01\x02\x01a\x01a"), 1) else { panic!() };
        assert_eq!(list.iter().collect::<Vec<_>>(), [Element::new(b"a"); 2]);
        let table: [(&[u8], &str); 7] = [
            (b"\x01\0", BAD),
            (b"\x02\x02\x01a\x01a", BAD),
            (b"\x02\x01\x01a\0", BAD),
            (b"\x02\x01\x02ab", TOO_LARGE),
            (b"\x02\x03\x01a\x01b\x01c", TOO_LARGE),
            (b"\x15\0", BAD),
            (b"\x07\0", OTHER_TYPE),
        ];
        for (body, error) in table {
            assert_eq!(decode(&whole(body), 1), Err(error), "{body:?}");
        }
    }

    #[test]
    fn integers_and_compressed_strings_of_redis_are_read() {
        let table: [(&[u8], &str); 4] = [
            (&[0, 0xc0, 0xff], "-1"),
            (&[0, 0xc1, 0x39, 0x30], "12345"),
            (&[0, 0xc2, 0x15, 0xcd, 0x5b, 0x07], "123456789"),
            // "a", then a copy of 19 from one before.
            (&[0, 0xc3, 5, 20, 0, b'a', 0xe0, 10, 0], "aaaaaaaaaaaaaaaaaaaa"),
        ];
        for (body, value) in table {
            assert_eq!(decode(&whole(body), 100).unwrap(), Restored::String(value.into()), "{body:?}");
        }
        assert_eq!(decode(&whole(&[0, 5, b'a']), 100).unwrap_err(), BAD);
        assert_eq!(decode(b"", 100).unwrap_err(), WRONG);
    }

    proptest! {
        #[test]
        fn a_value_comes_back(len in prop_oneof![0usize..100, 16_000usize..17_000], byte: u8) {
            let value = vec![byte; len];
            prop_assert_eq!(decode(&encode(&value), 20_000).unwrap(), Restored::String(value));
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
