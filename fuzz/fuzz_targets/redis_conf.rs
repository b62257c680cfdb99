//! redis.conf: nothing panics or hangs, and no message shows a password.
//!
//! Null bytes separate the files `a.conf`, `b.conf` and `c.conf`. The first is read, and may include the others. Each `$` becomes a
//! password.
#![no_main]

use std::{env, ffi::OsString, fs, process};

use emberkeep::internal::cli::read_redis_conf;
use libfuzzer_sys::fuzz_target;

const PASSWORD: &str = "qzj7!xkv9";
/// Messages may show paths, and the names and rules of users.
const SHOWN: [&str; 6] = ["include", "dir", "file", "config", "tls-", "user"];

fuzz_target!(|data: &[u8]| {
    // Quotes and escapes can occur inside a word.
    let text = String::from_utf8_lossy(data).to_ascii_lowercase();
    let plain = text.replace(['"', '\'', '\\'], "");
    // Skips inputs with a path that could lead to another directory.
    if ["/", "..", "x2f", "x2e"].iter().any(|part| plain.contains(part)) {
        return;
    }
    let dir = env::temp_dir().join(format!("emberkeep-fuzz-{}", process::id()));
    fs::create_dir_all(&dir).unwrap();
    for (name, file) in ["a.conf", "b.conf", "c.conf"].iter().zip(data.split(|byte| *byte == 0)) {
        fs::write(dir.join(name), Vec::from_iter(file.split(|byte| *byte == b'$')).join(PASSWORD.as_bytes()))
            .unwrap();
    }
    // The last `bind` counts, so no name is resolved.
    let message = read_redis_conf(
        &["--dir", dir.to_str().unwrap(), "--include", "a.conf", "--bind", "127.0.0.1"].map(OsString::from),
    );
    fs::remove_dir_all(dir).unwrap();
    let may_show = text.contains('\\')
        || plain.lines().any(|line| line.contains('$') && SHOWN.iter().any(|name| line.contains(name)));
    assert!(may_show || !message.contains(PASSWORD), "{message}");
});
