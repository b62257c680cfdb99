//! The digests for which preview 2 answers `EVALSHA` without `SCRIPT LOAD`.

use crate::resp::{answers::check, fixture::Local};

/// Each line is a digest with its arguments, and the reply of that release.
const CALLS: &str = "
    ea6b5c3323b14dbfb2955a356f5e8ed2b502af73 1 a me 90000 | +OK
    ea6b5c3323b14dbfb2955a356f5e8ed2b502af73 1 a you 90000 | nil
    ead245a434f2b41db27b908cf935893483e9eafe 1 a you 1 | :0
    9136fcf51831e5cf49f109b6e9c97d5b675280d6 1 a me 70900 | :1
    1a2d32fb94a60fe3fee7cba19ec69b5e99ed9354 1 a me 50000 | :1
    483c94eb721e9dbd07579fe7787c39d11375d4eb 1 a me 40000000 0 | :1
    f645f564f8b94850caf1c809851fe5fd04f97f0d 1 a you | -ERR ERROR
    81deeb03b09dbbcd6f24170e7a9c8cba89091b08 1 a you | :0
    d198346d36e1fb78fdf47c64e87ca3b8b7addfb0 1 a you | :0
    b70c2384248f88e6b75b9f89241a180f856ad852 1 a me | :1
    e8d4f0f0296806dd1683a79b80e62504b3660af4 1 a me | :-1
    e076dd73e15342dfa447ee6f419fb8fcac910fb3 1 a me | +OK
    20bc6ff4cf879b48cc9a2781199ddd785294fc29 1 a me 90000 | :1
    1de6727eb3f7daea2f92e9233c9a0662178a2fbb 1 a you 90000 | -ERR ERROR
    c7318ecd9d29e861d65f85127c01bb5ce0a2278c 2 b a me 90000 | :0
    c7318ecd9d29e861d65f85127c01bb5ce0a2278c 2 b c me 90000 | :2
    0f0d0a25b2b3ece72b7adffcbb7002e2dc9b72be 3 a b c me 90000 | :3
    4b8064f844c386cb1df4ddc2a3056bb923522e9b 4 a b c d me | :3
    6127f07683830104c13d5d2dcfcfc5e77620135b 1 n 1 | nil
    a08c9c69b7c07ae2485190873b90d128a23e502d 1 n 5 90 | +OK
    6127f07683830104c13d5d2dcfcfc5e77620135b 1 n 1 | :6
    fce345dcbd898017bee394151062c94bd09def05 1 w 90 2 | :2
    a5a8d650b97a362394faa8a04c17a3409de44489 1 p 3 90 | [:3, :90000]
    cbf42ffd0f74010e7887121867ed11a8ed550588 2 old now 3 90 2 | :1
    cbf42ffd0f74010e7887121867ed11a8ed550588 2 old now 3 90 2 | nil
    54c849afa977b9d10369acd4c27e907a0ecb312e 2 old now 90 | [nil, :-2, \"2\", …
    8ea6e48df388afce4cf94bd1d5c9d404a11d183b 1 n* | :2";

#[test]
fn builtin_digests_answer_as_before_even_after_a_flush() {
    let server = Local::in_memory();
    let mut client = server.connect();
    client.say("SCRIPT FLUSH");
    for (call, reply) in CALLS.lines().filter_map(|line| line.trim().split_once(" | ")) {
        check(&mut client, &[(&format!("EVALSHA {call}"), reply)]);
    }
}
