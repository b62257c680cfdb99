//! Changes the arguments that the process list shows, on Linux.
//!
//! The kernel reads them from the stack of the process. Like `setproctitle` in Redis, this points `argv` to copies before it
//! overwrites them. So `env::args_os` still returns the real ones, which a server needs to run itself again.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::{ffi::OsStrExt, fs::FileExt},
};

/// The number of a field of `/proc/self/stat`: the address of `argc`, which `argv` follows.
const START_STACK: usize = 28;
const WORD: usize = size_of::<usize>();

/// Replaces the arguments `real` with `shown` in the process list. Each keeps its length. Call it before any thread starts.
#[expect(clippy::disallowed_methods, reason = "the memory of this process, and no data")]
pub(crate) fn show_as(real: &[OsString], shown: &[Vec<u8>]) -> io::Result<()> {
    let pairs = real.iter().map(|real| real.as_bytes()).zip(shown);
    let changes = Vec::from_iter(pairs.enumerate().filter(|(_, (real, shown))| real != shown));
    if changes.is_empty() || !cfg!(target_os = "linux") {
        return Ok(());
    }
    let misplaced = || io::Error::other("the arguments are not at their usual address");
    let stack = start_of_stack(&fs::read_to_string("/proc/self/stat")?).ok_or_else(misplaced)?;
    let memory = File::options().read(true).write(true).open("/proc/self/mem")?;
    for (number, (real, shown)) in changes {
        assert_eq!(real.len(), shown.len());
        let (slot, mut pointer) = (stack + ((number + 1) * WORD) as u64, [0; WORD]);
        memory.read_exact_at(&mut pointer, slot)?;
        let (address, mut copy) = (usize::from_ne_bytes(pointer) as u64, vec![0; real.len() + 1]);
        memory.read_exact_at(&mut copy, address)?;
        // An emulator has another layout. Only verified bytes are overwritten.
        if copy.strip_suffix(b"\0") != Some(real) {
            return Err(misplaced());
        }
        memory.write_all_at(&copy.leak().as_ptr().expose_provenance().to_ne_bytes(), slot)?;
        memory.write_all_at(shown, address)?;
    }
    Ok(())
}

fn start_of_stack(stat: &str) -> Option<u64> {
    // The second field is the name, which may contain spaces.
    stat.rsplit_once(')')?.1.split_whitespace().nth(START_STACK - 3)?.parse().ok()
}
