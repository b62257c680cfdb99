//! The frames and messages of gRPC. The first byte is the length of the pieces in which the rest arrives.
#![no_main]

use emberkeep::internal::http::read_calls;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((len, body)) = data.split_first() else { return };
    let messages = read_calls(&Vec::from_iter(body.chunks(usize::from(*len) + 1)));
    assert_eq!(messages, read_calls(&[body]), "the pieces do not matter");
    let framed = |message: &Vec<u8>| [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    let rest =
        body.strip_prefix(&*messages.iter().flat_map(framed).collect::<Vec<_>>()).expect("they were sent");
    if let [0, a, b, c, d, message @ ..] = rest {
        let len = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
        assert!(len > message.len() || len + 5 > 64 << 10, "a whole message was not read");
    }
});
