//! Reads the directives of a configuration file of Redis, of the files that it includes, and of the command line.

#![expect(clippy::disallowed_methods, reason = "settings, and no data")]

use std::{
    cell::Cell,
    ffi::{OsStr, OsString},
    fmt::Display,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    str::FromStr,
};

use emberkeep_client::input::read_bytes;

use crate::{
    node::{
        error::{Error, Result},
        glob,
    },
    resp::request::OwnedArgs,
};

/// Ends a file that includes itself.
const INCLUDE_DEPTH_MAX: usize = 16;
/// These take several words, which a shell may pass as one argument.
const LISTS: [&str; 3] = ["bind", "save", "user"];

#[derive(Debug)]
pub(super) struct Directive {
    /// In lower case.
    pub name: String,
    pub words: Vec<Vec<u8>>,
    /// Its file and line.
    place: String,
    is_used: Cell<bool>,
}

impl Directive {
    /// Never shows the words, which may be passwords.
    pub fn refuse(&self, why: impl Display) -> Error {
        Error::invalid(format!("{}: {:.60}: {why}", self.place, self.name.escape_debug().to_string()))
    }

    pub fn word(&self) -> Result<&[u8]> {
        if let [word] = &self.words[..] { Ok(word) } else { Err(self.refuse("it takes one value")) }
    }

    pub fn text(&self) -> Result<&str> {
        str::from_utf8(self.word()?).map_err(|_| self.refuse("its value is not UTF-8"))
    }

    pub fn number<T: FromStr>(&self) -> Result<T> {
        self.text()?.parse().map_err(|_| self.refuse("its value is no number, or is out of range"))
    }

    /// Which of these words its value is.
    pub fn choice<'c>(&self, choices: &[&'c str]) -> Result<&'c str> {
        let text = self.text()?;
        choices
            .iter()
            .copied()
            .find(|choice| choice.eq_ignore_ascii_case(text))
            .ok_or_else(|| self.refuse(format!("its value is one of {}", choices.join(", "))))
    }
}

#[derive(Debug, Default)]
pub(super) struct Directives {
    all: Vec<Directive>,
    /// Where Redis would be after its `dir` directives.
    pub dir: PathBuf,
}

impl Directives {
    pub fn read(arguments: &[OsString]) -> Result<Directives> {
        let (mut directives, mut rest) =
            (Directives::default(), arguments.iter().map(|argument| argument.as_bytes()).peekable());
        if let Some(file) = rest.next_if(|first| !first.starts_with(b"-")) {
            directives.read_file(Path::new(OsStr::from_bytes(file)), 0)?;
        }
        while let Some(argument) = rest.next() {
            let mut words = argument.strip_prefix(b"--").and_then(split).filter(|words| !words.is_empty()).ok_or_else(|| {
                Error::invalid("the arguments are a configuration file, and then directives such as --port 6379; standard input is not read")
            })?;
            // A password may begin with dashes.
            words.extend(
                rest.next_if(|_| words.len() == 1 && words[0].eq_ignore_ascii_case(b"requirepass"))
                    .map(<[u8]>::to_vec),
            );
            words.extend(
                std::iter::from_fn(|| rest.next_if(|word| !word.starts_with(b"--"))).map(<[u8]>::to_vec),
            );
            directives.add(words, "command line".to_owned(), 0)?;
        }
        Ok(directives)
    }

    fn read_file(&mut self, path: &Path, depth: usize) -> Result<()> {
        let bytes = read_bytes(path)
            .map_err(|why| Error::invalid(format!("cannot read {}: {why}", path.display())))?;
        for (line, number) in bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
            let place = format!("{}:{number}", path.display());
            // With such line ends, a comment would hide all directives behind it.
            if line.contains(&b'\r') {
                return Err(Error::invalid(format!("{place}: a line must end with LF or CRLF")));
            }
            if !line.starts_with(b"#") {
                self.add(
                    split(line)
                        .ok_or_else(|| Error::invalid(format!("{place}: the quotes are unbalanced")))?,
                    place,
                    depth,
                )?;
            }
        }
        Ok(())
    }

    fn add(&mut self, words: Vec<Vec<u8>>, place: String, depth: usize) -> Result<()> {
        let Some((name, words)) = words.split_first() else { return Ok(()) };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        if let Some((name, _)) = name.split_once('=') {
            return Err(Error::invalid(format!(
                "{place}: a space, and not =, separates {name:?} from its value"
            )));
        }
        let words = match words {
            [list]
                if LISTS.contains(&&*name)
                    && let Some(words) = split(list) =>
            {
                words
            }
            _ => words.to_vec(),
        };
        let directive = Directive { name, words, place, is_used: Cell::new(false) };
        match &*directive.name {
            "include" if depth == INCLUDE_DEPTH_MAX => {
                return Err(directive.refuse("the files include each other"));
            }
            "include" => {
                for file in
                    matching(&self.dir.join(directive.text()?)).map_err(|why| directive.refuse(why))?
                {
                    if !file.exists() {
                        return Err(directive.refuse(format_args!("{} does not exist", file.display())));
                    }
                    self.read_file(&file, depth + 1)?;
                }
            }
            "dir" => {
                self.dir.push(directive.text()?);
                self.all.push(directive);
            }
            _ => self.all.push(directive),
        }
        Ok(())
    }

    /// In order. They count as used.
    pub fn every(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<&Directive> {
        self.all
            .iter()
            .filter(|directive| is_wanted(&directive.name))
            .inspect(|directive| directive.is_used.set(true))
            .collect()
    }

    pub fn last(&self, name: &str) -> Option<&Directive> {
        self.every(|other| other == name).pop()
    }

    pub fn is_yes(&self, name: &str, default: bool) -> Result<bool> {
        self.last(name).map_or(Ok(default), |directive| Ok(directive.choice(&["yes", "no"])? == "yes"))
    }

    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.last(name).map(Directive::number).transpose()
    }

    /// `None` also for an empty value.
    pub fn text(&self, name: &str) -> Result<Option<&str>> {
        Ok(self.last(name).map(Directive::text).transpose()?.filter(|text| !text.is_empty()))
    }

    pub fn path(&self, name: &str) -> Result<Option<PathBuf>> {
        Ok(self.text(name)?.map(|path| self.dir.join(path)))
    }

    /// The last directive of each name that nothing has asked for.
    pub fn unused(&self) -> impl Iterator<Item = &Directive> {
        self.all
            .iter()
            .filter(|directive| !directive.is_used.get())
            .filter_map(|directive| self.last(&directive.name))
    }
}

fn split(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(OwnedArgs::of_line(line)?.args().iter().map(<[u8]>::to_vec).collect())
}

/// The files that the last part of a path matches, in alphabetical order.
fn matching(path: &Path) -> std::result::Result<Vec<PathBuf>, String> {
    let pattern = path.file_name().unwrap_or_default().as_bytes();
    if glob::literal_prefix(pattern) == pattern {
        return Ok(vec![path.to_owned()]);
    }
    let dir = Path::new(".").join(path.parent().unwrap_or(path));
    let names = std::fs::read_dir(&dir)
        .and_then(|files| files.map(|file| Ok(file?.file_name())).collect::<std::io::Result<Vec<_>>>());
    let mut names = names.map_err(|error| format!("cannot list {}: {error}", dir.display()))?;
    names.retain(|name| {
        glob::matches(pattern, name.as_bytes())
            && name.as_bytes().starts_with(b".") == pattern.starts_with(b".")
    });
    names.sort();
    Ok(names.iter().map(|name| dir.join(name)).collect())
}
