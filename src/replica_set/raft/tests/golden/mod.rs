//! Messages and ledger records have the bytes of preview 2.
//!
//! The encoders of that release wrote the files in `v1/`, through the serde types of openraft 0.10.0-alpha.37. Each line is
//! one sample, escaped by `escape_ascii`. Never edit them.

mod samples;

use std::fmt::Debug;

use crate::replica_set::raft::{
    codec::{decode_entry, encode_entry},
    ledger::Entry,
    message::{Answer, Request},
    types::State,
};

/// Each sample encodes to its line, and those bytes decode to the sample.
#[track_caller]
fn check<T: Debug>(golden: &str, samples: &[T], encode: fn(&T) -> Vec<u8>, decode: fn(&[u8]) -> T) {
    assert_eq!(golden.lines().count(), samples.len());
    for (line, sample) in golden.lines().zip(samples) {
        let bytes = encode(sample);
        assert_eq!(bytes.escape_ascii().to_string(), line);
        // Requests have no `PartialEq`, and `Debug` omits frames, so both are compared.
        let read = decode(&bytes);
        assert_eq!(format!("{read:?}"), format!("{sample:?}"));
        assert_eq!(encode(&read), bytes);
    }
}

#[test]
fn requests_have_the_released_bytes() {
    check(
        include_str!("v1/requests.txt"),
        &samples::requests(),
        |request| request.encode().to_vec(),
        |bytes| Request::decode(bytes.to_vec()).unwrap(),
    );
}

#[test]
fn answers_have_the_released_bytes() {
    check(include_str!("v1/answers.txt"), &samples::answers(), Answer::encode, |bytes| {
        Answer::decode(bytes).unwrap()
    });
}

#[test]
fn ledger_states_have_the_released_bytes() {
    check(include_str!("v1/states.txt"), &samples::states(), State::encode, |bytes| {
        State::decode(bytes).unwrap()
    });
}

#[test]
fn ledger_entries_have_the_released_bytes() {
    let (golden, samples) = (include_str!("v1/entries.txt"), samples::entries());
    assert_eq!(golden.lines().count(), samples.len());
    for (line, sample) in golden.lines().zip(samples) {
        let written = Entry::from(&encode_entry(&sample).borrowed());
        assert_eq!(written.bytes.escape_ascii().to_string(), line);
        assert_eq!(decode_entry(&written).unwrap(), sample);
    }
}
