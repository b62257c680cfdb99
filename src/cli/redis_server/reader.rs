//! Reads directives from a configuration file of Redis, from the files that it includes, and from the command line.
//!
//! Includes multiply: ten short files can ask for billions of lines. So the limits here count all files together, and each file as
//! often as it is included.

#![expect(clippy::disallowed_methods, reason = "settings, and no data")]

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    rc::Rc,
};

use emberkeep_client::internal::input::read_bytes;

use super::directives::{Directive, Directives, Place};
use crate::{
    error::{Error, Result},
    glob::{self, PATTERN_LEN_MAX},
    resp::request::OwnedArgs,
};

/// The maximum depth of includes, which stops a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;
/// The maximum total size of all files.
const BYTES_MAX: usize = 128 << 20;
/// The maximum number of included files and listed directories.
const OPENED_MAX: usize = 100_000;
/// The maximum number of directory entries that are compared with a wildcard.
const LISTED_MAX: usize = 1_000_000;
/// The directives that take several words, which a shell may pass as one argument.
const LISTS: [&str; 3] = ["bind", "save", "user"];

/// Whether the first or the last argument is `-`.
pub(super) fn reads_input(arguments: &[OsString]) -> bool {
    [arguments.first(), arguments.last()].into_iter().flatten().any(|argument| argument == "-")
}

/// Reads all directives. `input` is the standard input, which overrides the file and is overridden by the other arguments.
pub(super) fn read(arguments: &[OsString], input: &[u8]) -> Result<Directives> {
    let mut reader = Reader::default();
    let arguments = arguments.strip_suffix(&["-".into()]).unwrap_or(arguments);
    let mut rest = arguments.iter().map(|argument| argument.as_bytes()).peekable();
    if let Some(file) = rest.next_if(|first| !first.starts_with(b"-")) {
        reader.read_file(Path::new(OsStr::from_bytes(file)), 0)?;
    }
    rest.next_if(|first| *first == b"-");
    reader.read_lines(Path::new("standard input"), input, 0)?;
    while let Some(argument) = rest.next() {
        let place = Place::Argument(arguments.len() - rest.len());
        let words = argument.strip_prefix(b"--").and_then(split).filter(|words| !words.is_empty());
        let mut words = words.ok_or_else(|| {
            Error::invalid("the arguments are a configuration file, and then directives such as --port 6379")
        })?;
        // A password may begin with dashes.
        words.extend(
            rest.next_if(|_| words.len() == 1 && words[0].eq_ignore_ascii_case(b"requirepass"))
                .map(<[u8]>::to_vec),
        );
        words
            .extend(std::iter::from_fn(|| rest.next_if(|word| !word.starts_with(b"--"))).map(<[u8]>::to_vec));
        reader.add(words, place, 0)?;
    }
    Ok(reader.directives)
}

#[derive(Default)]
struct Reader {
    directives: Directives,
    bytes: usize,
    opened: usize,
    listed: usize,
}

impl Reader {
    fn read_file(&mut self, path: &Path, depth: usize) -> Result<()> {
        let failed = |why| Error::invalid(format!("cannot read {}: {why}", path.display()));
        let bytes = read_bytes(path).map_err(failed)?;
        self.bytes += bytes.len();
        if self.bytes > BYTES_MAX {
            return Err(failed(format!(
                "the included files are too long together, max={}MiB",
                BYTES_MAX >> 20
            )));
        }
        self.read_lines(path, &bytes, depth)
    }

    fn read_lines(&mut self, path: &Path, bytes: &[u8], depth: usize) -> Result<()> {
        let file = Rc::<Path>::from(path);
        for (line, number) in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
            let place = Place::Line(file.clone(), number);
            // With such line ends, a comment would hide all directives behind it.
            if line.contains(&b'\r') {
                return Err(place.refuse("a line must end with LF or CRLF"));
            }
            if !matches!(line, [] | [b'#', ..]) {
                let words = split(line).ok_or_else(|| place.refuse("the quotes are unbalanced"))?;
                self.add(words, place, depth)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, mut words: Vec<Vec<u8>>, place: Place, depth: usize) -> Result<()> {
        if words.is_empty() {
            return Ok(());
        }
        let name = String::from_utf8_lossy(&words.remove(0)).to_ascii_lowercase();
        if name.contains('=') {
            return Err(place.refuse("a space, and not =, separates a directive from its value"));
        }
        if let [list] = &words[..]
            && LISTS.contains(&&*name)
            && let Some(list) = split(list)
        {
            words = list;
        }
        let directive = Directive { name, words, place };
        if directive.name == "include" {
            self.include(&directive, depth)
        } else {
            self.directives.add(directive)
        }
    }

    fn include(&mut self, include: &Directive, depth: usize) -> Result<()> {
        if depth == INCLUDE_DEPTH_MAX {
            return Err(include.refuse(format_args!(
                "the files include each other, or are nested too deeply, max={INCLUDE_DEPTH_MAX}"
            )));
        }
        let path = include.path(&self.directives.dir)?;
        let (dir, names) = self.matching(&path).map_err(|why| include.refuse(why))?;
        for file in names.iter().map(|name| dir.join(name)) {
            if !file.exists() {
                return Err(include.refuse(format_args!("{} does not exist", file.display())));
            }
            self.read_file(&file, depth + 1)?;
        }
        Ok(())
    }

    /// A directory, and its files that the last part of `path` matches, in alphabetical order.
    fn matching(&mut self, path: &Path) -> std::result::Result<(PathBuf, Vec<OsString>), String> {
        self.count_opened()?;
        let pattern = path.file_name().unwrap_or_default().as_bytes();
        if glob::literal_prefix(pattern) == pattern {
            return Ok((PathBuf::new(), vec![path.into()]));
        }
        if pattern.len() > PATTERN_LEN_MAX {
            return Err(format!("the pattern is too long, max={PATTERN_LEN_MAX}"));
        }
        let (dir, mut names) = (Path::new(".").join(path.parent().unwrap_or(path)), Vec::new());
        let failed = |error| format!("cannot list {}: {error}", dir.display());
        let entries = match std::fs::read_dir(&dir) {
            // As in Redis, a wildcard may match nothing.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok((dir, names)),
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            self.listed += 1;
            if self.listed > LISTED_MAX {
                return Err(format!("the wildcards search too many directory entries, max={LISTED_MAX}"));
            }
            let name = entry.map_err(failed)?.file_name();
            if glob::matches(pattern, name.as_bytes())
                && name.as_bytes().starts_with(b".") == pattern.starts_with(b".")
            {
                self.count_opened()?;
                names.push(name);
            }
        }
        names.sort();
        Ok((dir, names))
    }

    fn count_opened(&mut self) -> std::result::Result<(), String> {
        self.opened += 1;
        if self.opened > OPENED_MAX {
            Err(format!("too many files are included, max={OPENED_MAX}"))
        } else {
            Ok(())
        }
    }
}

fn split(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(OwnedArgs::of_line(line)?.args().iter().map(<[u8]>::to_vec).collect())
}
