//! The digests for which preview 2 answers `EVALSHA` without `SCRIPT LOAD`. Programs may rely on them. Each runs one
//! function of `builtin.lua`.

use std::sync::Arc;

use crate::resp::lua::Source;

const DIGESTS: [(&str, &str); 23] = [
    ("d198346d36e1fb78fdf47c64e87ca3b8b7addfb0", "unlock"),
    ("b70c2384248f88e6b75b9f89241a180f856ad852", "unlock"),
    ("e8d4f0f0296806dd1683a79b80e62504b3660af4", "unlock_or_tell"),
    ("e076dd73e15342dfa447ee6f419fb8fcac910fb3", "unlock_or_fail"),
    ("4b8064f844c386cb1df4ddc2a3056bb923522e9b", "unlock_all"),
    ("ead245a434f2b41db27b908cf935893483e9eafe", "renew"),
    ("9136fcf51831e5cf49f109b6e9c97d5b675280d6", "renew"),
    ("1a2d32fb94a60fe3fee7cba19ec69b5e99ed9354", "renew_seconds"),
    ("483c94eb721e9dbd07579fe7787c39d11375d4eb", "extend"),
    ("20bc6ff4cf879b48cc9a2781199ddd785294fc29", "renew_or_lock"),
    ("0f0d0a25b2b3ece72b7adffcbb7002e2dc9b72be", "renew_all"),
    ("ea6b5c3323b14dbfb2955a356f5e8ed2b502af73", "lock"),
    ("1de6727eb3f7daea2f92e9233c9a0662178a2fbb", "lock_or_fail"),
    ("c7318ecd9d29e861d65f85127c01bb5ce0a2278c", "lock_all"),
    ("81deeb03b09dbbcd6f24170e7a9c8cba89091b08", "millis_left"),
    ("f645f564f8b94850caf1c809851fe5fd04f97f0d", "seconds_left"),
    ("a08c9c69b7c07ae2485190873b90d128a23e502d", "add"),
    ("6127f07683830104c13d5d2dcfcfc5e77620135b", "count_if_present"),
    ("fce345dcbd898017bee394151062c94bd09def05", "count_in_window"),
    ("a5a8d650b97a362394faa8a04c17a3409de44489", "consume"),
    ("cbf42ffd0f74010e7887121867ed11a8ed550588", "slide"),
    ("54c849afa977b9d10369acd4c27e907a0ecb312e", "windows"),
    ("8ea6e48df388afce4cf94bd1d5c9d404a11d183b", "delete_matching"),
];

pub fn find(digest: &str) -> Option<Arc<Source>> {
    let (_, name) = DIGESTS.iter().find(|(known, _)| *known == digest)?;
    let body = format!("{}return run.{name}()", include_str!("builtin.lua")).into_bytes();
    Some(Arc::new(Source { digest: digest.to_owned(), body, shebang: String::new(), flags: None }))
}
