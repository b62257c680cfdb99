//! Fetches the keys of an Emberkeep as they are at one moment, as `redis-cli --rdb` does.
//!
//! The dump waits in a temporary file. So the server keeps old values only briefly, and a failed attempt leaves no trace.

use std::{
    fs::File,
    io::{self, BufReader, Seek, Write},
    os::unix::fs::FileExt,
    path::Path,
};

use super::{address::Address, connection::Trouble, refusal::Refusal, slot_scan::Visit, source::Source};
use crate::rdb::Reader;

const TRIES: usize = 3;
const BUFFER: usize = 256 << 10;

/// A dump that is known to be whole.
pub(crate) type Dump = Reader<BufReader<File>>;

/// Why an attempt has failed.
enum Failure {
    Passing(&'static str),
    Lasting(String),
    Trouble(Trouble),
}

impl From<Trouble> for Failure {
    fn from(trouble: Trouble) -> Failure {
        Failure::Trouble(trouble)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Lasting(format!("has a dump that cannot be kept in a temporary file ({error})"))
    }
}

impl Visit {
    /// Returns a dump of this node, or why there is none. `seed` has the login, and `dir` takes the file.
    pub(crate) fn download(&self, seed: &Address, dir: &Path) -> Result<Result<Dump, String>, Trouble> {
        let mut tries = 1..TRIES;
        let why = loop {
            match self.try_download(seed, dir) {
                Ok(dump) => return Ok(Ok(dump)),
                Err(Failure::Passing(_)) if tries.next().is_some() => {}
                Err(Failure::Passing(why)) => break why.to_owned(),
                Err(Failure::Lasting(why)) => break why,
                Err(Failure::Trouble(trouble)) => return Err(trouble),
            }
        };
        Ok(Err(format!("{} {why}", self.source.connection.name)))
    }

    fn try_download(&self, seed: &Address, dir: &Path) -> Result<Dump, Failure> {
        // The server closes the connection after the dump.
        let mut source = Source::open(&seed.at(&self.source.connection.place))?;
        if source.about()?.run_id != self.about.run_id {
            return Err(Failure::Passing("leads to several nodes"));
        }
        let (connection, mut file) = (&mut source.connection, tempfile::tempfile_in(dir)?);
        connection.stage(&[b"SYNC"]);
        connection.flush()?;
        let header = connection.line()?;
        if let Some(text) = header.strip_prefix('-') {
            return Err(match Refusal::of(text) {
                refusal if refusal.ends_by_itself() => connection.refused(text).into(),
                _ => Failure::Lasting(format!("refuses SYNC, which needs an admin key ({text})")),
            });
        }
        loop {
            let len = connection.socket.received().len();
            file.write_all(connection.socket.received())?;
            connection.socket.take(len);
            if connection.socket.receive().is_err() {
                break;
            }
        }
        if ends_with(&file, header.trim_start_matches("$EOF:").as_bytes())? {
            return Ok(open(file)?);
        }
        // A whole dump lacks its end mark too if slots have moved.
        match verify(file.try_clone()?) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Err(Failure::Passing("has not finished a dump, and its log says why"))
            }
            verified => Ok(verified.and_then(|()| open(file))?),
        }
    }
}

fn ends_with(file: &File, mark: &[u8]) -> io::Result<bool> {
    let Some(offset) = file.metadata()?.len().checked_sub(mark.len() as u64) else { return Ok(false) };
    let mut end = vec![0; mark.len()];
    file.read_exact_at(&mut end, offset)?;
    Ok(end == mark)
}

fn open(mut file: File) -> io::Result<Dump> {
    file.rewind()?;
    let mut reader = Reader::new(BufReader::with_capacity(BUFFER, file))?;
    reader.read_as_base();
    Ok(reader)
}

fn verify(file: File) -> io::Result<()> {
    let mut reader = open(file)?;
    while reader.next_entry()?.is_some() {}
    Ok(())
}
