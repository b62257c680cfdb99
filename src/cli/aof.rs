//! Reads the append-only file of Redis, and its manifest.
//!
//! A transaction without its `EXEC` is left out. A short one waits in memory for its end. A long one is read twice, first to find its
//! end and then to store it in parts, so memory does not grow with the file. No client sees the parts, because none is served yet.

use std::{
    collections::{HashSet, VecDeque},
    io::{self, BufRead, Seek, SeekFrom},
};

use crate::{
    resp::{Renames, request::OwnedArgs},
    tool::import::writes::{Batch, Commands, Dump, Sink, TRANSACTION_BYTES, Write},
};

/// The most commands that wait in memory for an `EXEC`.
const HELD_MAX: usize = 100_000;

/// How a file is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules<'r> {
    /// Whether the file must begin with a dump.
    pub has_dump: bool,
    /// Redis logs a command under the name that its client used, or under the original one.
    pub renames: &'r Renames,
    /// Damage is left out if at most this many bytes follow the last whole command or transaction.
    pub damage_len_max: u64,
}

/// How a file ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Whole,
    /// The file ends within a command or a transaction, which is skipped.
    Cut,
    /// The file ends with this many damaged bytes, which are skipped.
    Damaged(u64),
}

/// Stores the commands of a file, and the dump before them.
pub(super) fn store(
    input: &mut (impl BufRead + Seek),
    sink: &mut impl Sink<Error = io::Error>,
    rules: Rules<'_>,
) -> io::Result<End> {
    store_holding(input, sink, rules, HELD_MAX)
}

fn store_holding(
    input: &mut (impl BufRead + Seek),
    sink: &mut impl Sink<Error = io::Error>,
    Rules { has_dump, renames, damage_len_max }: Rules<'_>,
    held_max: usize,
) -> io::Result<End> {
    if has_dump || matches!(input.fill_buf()?.first(), Some(b'R' | b'V')) {
        Dump::new(&mut *input)?.store(sink, |error| error, |_| {})?;
    }
    let (mut batch, mut commands) = (Batch::default(), Commands::default());
    // The number of buffered commands of the open transaction, and whether its `EXEC` was found.
    let (mut held, mut has_exec) = (0, false);
    // A pipe has no position.
    let start = input.stream_position().ok();
    // The length of the whole commands and transactions.
    let mut whole = 0;
    let end = loop {
        let write = match next(input, &mut commands, renames) {
            Ok(Next::Write(write)) => write,
            Ok(Next::End) if !commands.in_transaction => break Ok(End::Whole),
            Ok(Next::End | Next::Cut) => break Ok(End::Cut),
            Err(error) => break Err(error),
        };
        (held, has_exec, whole) =
            if commands.in_transaction { (held + 1, has_exec, whole) } else { (0, false, commands.offset) };
        if batch.push(write) || held > held_max {
            if commands.in_transaction && !has_exec {
                match finds_exec(input, renames) {
                    Ok(true) => has_exec = true,
                    other => break other.map(|_| End::Cut),
                }
            }
            sink.store(&batch.take())?;
            held = 0;
        }
    };
    let end = end.or_else(|error| match start.filter(|_| error.kind() == io::ErrorKind::InvalidData) {
        Some(start) => match input.seek(SeekFrom::End(0))?.saturating_sub(start + whole) {
            len @ 1.. if len <= damage_len_max => Ok(End::Damaged(len)),
            _ => Err(error),
        },
        None => Err(error),
    })?;
    if has_exec {
        return Err(io::Error::other("it has changed while it was read"));
    }
    sink.store(&batch.take_complete())?;
    Ok(end)
}

enum Next {
    Write(Write),
    End,
    /// The file ends within a command.
    Cut,
}

/// Skips annotations, such as timestamps.
fn next(input: &mut (impl BufRead + Seek), commands: &mut Commands, renames: &Renames) -> io::Result<Next> {
    loop {
        match input.fill_buf()?.first() {
            None => return Ok(Next::End),
            Some(b'#') => commands.offset += input.skip_until(b'\n')? as u64,
            Some(_) => break,
        }
    }
    match commands.next_renamed(input, |name| renames.original(name)) {
        Ok(write) => Ok(Next::Write(write)),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(Next::Cut),
        Err(error) => Err(match input.stream_position() {
            Ok(offset) => io::Error::new(error.kind(), format!("{error}, offset={offset}")),
            // A pipe has no position.
            Err(_) => error,
        }),
    }
}

/// Whether the open transaction has an `EXEC`. Restores the file position.
fn finds_exec(input: &mut (impl BufRead + Seek), renames: &Renames) -> io::Result<bool> {
    let start = input.stream_position().map_err(|_| {
        io::Error::other(format!(
            "a transaction is too long for a pipe: use a regular file, commands_max={HELD_MAX} bytes_max={TRANSACTION_BYTES}"
        ))
    })?;
    let mut ahead = Commands { in_transaction: true, ..Commands::default() };
    while ahead.in_transaction && matches!(next(input, &mut ahead, renames)?, Next::Write(_)) {}
    input.seek(SeekFrom::Start(start))?;
    Ok(!ahead.in_transaction)
}

/// The base and the increments that a manifest names.
pub(super) fn listed(manifest: &str) -> Result<Vec<String>, String> {
    let (mut names, mut known) = (VecDeque::new(), HashSet::<String>::new());
    for (line, number) in
        manifest.lines().zip(1..).filter(|(line, _)| !line.starts_with('#') && !line.trim().is_empty())
    {
        let words = OwnedArgs::of_line(line.as_bytes()).unwrap_or_default();
        let words = Vec::from_iter(words.args().iter().map(String::from_utf8_lossy));
        let value = |name| {
            let mut values =
                words.as_chunks().0.iter().filter(|[word, _]| word == name).map(|[_, value]| &**value);
            values.next().filter(|_| values.next().is_none())
        };
        let name = value("file").filter(|name| !name.contains('/') && !known.contains(*name));
        match (name, value("type")) {
            (Some(name), Some("b")) => names.push_front(name.to_owned()),
            (Some(name), Some("i")) => names.push_back(name.to_owned()),
            (Some(_), Some("h")) => continue,
            _ if let Some(odd) =
                line.chars().find(|c| !" \t".contains(*c) && (c.is_control() || c.is_whitespace())) =>
            {
                return Err(format!("line {number} is malformed, and has the invisible character {odd:?}"));
            }
            _ => return Err(format!("line {number} does not name one more file and its type")),
        }
        known.extend(name.map(str::to_owned));
    }
    if names.is_empty() { Err("it names no file".to_owned()) } else { Ok(names.into()) }
}

/// For fuzzing: reads a manifest and one of its files, with at most `held_max` commands waiting for an `EXEC`. Returns the names in
/// the manifest and the writes of the file, each unless it is refused.
pub fn read_append_only(
    manifest: &str,
    file: &[u8],
    held_max: usize,
) -> (Option<Vec<String>>, Option<Vec<u8>>) {
    struct Joined(Vec<u8>);

    impl Sink for Joined {
        type Error = io::Error;

        fn try_store(&mut self, writes: &[Write]) -> io::Result<Option<String>> {
            writes.iter().for_each(|write| self.0.extend(&write.bytes));
            Ok(None)
        }

        fn refusal(why: String) -> io::Error {
            io::Error::other(why)
        }
    }

    let mut writes = Joined(Vec::new());
    let rules = Rules { has_dump: false, renames: &Renames::default(), damage_len_max: 0 };
    let stored = store_holding(&mut io::Cursor::new(file), &mut writes, rules, held_max);
    (listed(manifest).ok(), stored.ok().map(|_| writes.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_at_any_byte_keeps_exactly_the_whole_transactions_however_few_commands_are_held() {
        let (mut file, mut ends) = (Vec::new(), vec![0]);
        for transaction in ["A", "MULTI B C D EXEC", "MULTI E F EXEC", "G", "MULTI EXEC"] {
            file.extend(transaction.split(' ').flat_map(|name| Write::of(0, 0, &[name.as_bytes()]).bytes));
            ends.push(file.len());
        }
        for len in 0..=file.len() {
            let whole = *ends.iter().rfind(|end| **end <= len).unwrap();
            for held_max in 0..6 {
                let (_, writes) = read_append_only("", &file[..len], held_max);
                assert_eq!(writes.unwrap(), file[..whole], "len={len} held_max={held_max}");
            }
        }
    }

    #[test]
    fn an_invisible_character_that_spoils_a_manifest_is_named() {
        assert!(listed("file a type b\rfile c type i").unwrap_err().ends_with(r"'\r'"));
        assert!(listed("file\u{a0}a type b").unwrap_err().ends_with(r"'\u{a0}'"));
    }

    #[test]
    fn a_manifest_yields_its_base_first_and_no_file_twice() {
        assert_eq!(
            listed("file h type h\nfile i type i\nfile b type b\nfile j type i").unwrap(),
            ["b", "i", "j"]
        );
        assert!(listed("file a type b\nfile a type i").unwrap_err().starts_with("line 2"));
    }
}
