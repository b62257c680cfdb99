//! The directives that are in effect. One that is overridden takes no memory.
//!
//! Errors show no value except a path, and no name that is unknown: after a wrong line break or separator, either may be a password.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Display},
    path::{Path, PathBuf},
    rc::Rc,
    str::FromStr,
};

use crate::{
    error::{Error, Result},
    resp::{Number, Renames, rename_command},
};

/// The memory limit for the directives that are in effect.
const CHARGE_MAX: usize = 128 << 20;
/// `PATH_MAX` of Linux. Each relative `dir` makes the path longer.
const PATH_LEN_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Directive {
    /// The name, in lower case.
    pub name: String,
    pub words: Vec<Vec<u8>>,
    pub place: Place,
}

/// Where a directive was given. Both numbers begin at 1.
#[derive(Debug)]
pub(super) enum Place {
    Line(Rc<Path>, usize),
    Argument(usize),
}

impl Place {
    pub(super) fn refuse(&self, why: impl Display) -> Error {
        Error::invalid(format!("{self}: {why}"))
    }
}

impl Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Place::Line(file, number) => write!(f, "{}:{number}", file.display()),
            Place::Argument(number) => write!(f, "command line, argument {number}"),
        }
    }
}

impl Directive {
    /// Returns an error that shows the name, so the name must be a known one.
    pub(super) fn refuse(&self, why: impl Display) -> Error {
        self.place.refuse(format_args!("{}: {why}", self.name))
    }

    /// Refuses an unknown name, and suggests a similar one of `known`.
    pub(super) fn unknown(&self, known: impl Iterator<Item = String>) -> Error {
        let start = format!("{:.60}", self.name);
        let scored = known.map(|name| (strsim::jaro_winkler(&name, &start), name));
        self.place.refuse(match scored.max_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((0.85.., name)) => format!("there is no such directive, did you mean {name}?"),
            _ => "there is no such directive".to_owned(),
        })
    }

    pub(super) fn word(&self) -> Result<&[u8]> {
        if let [word] = &self.words[..] { Ok(word) } else { Err(self.refuse("it takes one value")) }
    }

    pub(super) fn text(&self) -> Result<&str> {
        str::from_utf8(self.word()?).map_err(|_| self.refuse("its value is not UTF-8"))
    }

    pub(super) fn number<T: FromStr>(&self) -> Result<T> {
        self.text()?.parse().map_err(|_| self.refuse("its value is no number, or is out of range"))
    }

    /// Returns the word among `choices` that the value equals.
    pub(super) fn choice<'c>(&self, choices: &[&'c str]) -> Result<&'c str> {
        let text = self.text()?;
        choices
            .iter()
            .copied()
            .find(|choice| choice.eq_ignore_ascii_case(text))
            .ok_or_else(|| self.refuse(format!("its value is one of {}", choices.join(", "))))
    }

    /// Returns the value as a path, which may be relative to `dir`.
    pub(super) fn path(&self, dir: &Path) -> Result<PathBuf> {
        Some(dir.join(self.text()?))
            .filter(|path| path.as_os_str().len() <= PATH_LEN_MAX)
            .ok_or_else(|| self.refuse(format_args!("the path is too long, max={PATH_LEN_MAX}")))
    }

    /// Returns the value, if the directive is one of the numbers of `CONFIG SET`.
    pub(super) fn config_number(&self) -> Result<Option<i64>> {
        Number::named(self.name.as_bytes())
            .map(|number| number.parse(self.word()?).map_err(|why| self.refuse(why)))
            .transpose()
    }

    /// The longest period of a `save`. `None` for `save ""`.
    fn save_seconds(&self) -> Result<Option<u32>> {
        let numbers: Option<Vec<u32>> =
            self.words.iter().map(|word| str::from_utf8(word).ok()?.parse().ok()).collect();
        let numbers = numbers
            .filter(|numbers| numbers.len() % 2 == 0)
            .ok_or_else(|| self.refuse("it takes pairs of seconds and changes, or \"\""))?;
        Ok(numbers.into_iter().step_by(2).max())
    }

    /// Estimates the memory of the directive, with the overhead of each allocation.
    fn charge(&self) -> usize {
        let file_len = if let Place::Line(file, _) = &self.place { file.as_os_str().len() } else { 0 };
        256 + file_len + 2 * self.name.len() + self.words.iter().map(|word| 56 + word.len()).sum::<usize>()
    }
}

#[derive(Debug, Default)]
pub(super) struct Directives {
    /// The last directive of each name except `user`, with its index among all added directives.
    last: BTreeMap<String, (usize, Directive)>,
    added: usize,
    charge: usize,
    /// The names that were looked up, whether they were given or not.
    used: RefCell<BTreeSet<String>>,
    pub users: Vec<Directive>,
    pub renames: Renames,
    /// The working directory that Redis would have after its `dir` directives.
    pub dir: PathBuf,
    /// The longest period of `save` since the last `save ""`.
    pub save_seconds: Option<u32>,
}

impl Directives {
    pub(super) fn add(&mut self, directive: Directive) -> Result<()> {
        match &*directive.name {
            "dir" => self.dir = directive.path(&self.dir)?,
            "rename-command" => {
                let [old, new] = &directive.words[..] else {
                    return Err(directive.refuse("it takes a command, and a new name or \"\""));
                };
                return rename_command(&mut self.renames, old, new).map_err(|why| directive.refuse(why));
            }
            "save" => {
                self.save_seconds =
                    directive.save_seconds()?.map(|own| own.max(self.save_seconds.unwrap_or(1)));
            }
            // A wrong number is refused even if a later one overrides it.
            _ => _ = directive.config_number()?,
        }
        let earlier = self.last.get_mut(&directive.name);
        self.added += 1;
        self.charge += directive.charge();
        self.charge -= earlier.as_ref().map_or(0, |(_, earlier)| earlier.charge());
        if self.charge > CHARGE_MAX {
            let why = format!("the directives need too much memory, max={}MiB", CHARGE_MAX >> 20);
            return Err(directive.place.refuse(why));
        }
        match earlier {
            Some(earlier) => *earlier = (self.added, directive),
            None if directive.name == "user" => self.users.push(directive),
            None => _ = self.last.insert(directive.name.clone(), (self.added, directive)),
        }
        Ok(())
    }

    /// Returns the last directive of this name, and marks the name as used.
    pub(super) fn last(&self, name: &str) -> Option<&Directive> {
        self.used.borrow_mut().insert(name.to_owned());
        self.last.get(name).map(|(_, directive)| directive)
    }

    /// The [`last`](Self::last) directive of each wanted name, in the order in which they were given.
    pub(super) fn each(&self, is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = &Directive> {
        self.in_order(is_wanted).filter_map(|directive| self.last(&directive.name))
    }

    fn in_order(&self, is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = &Directive> {
        let mut found =
            Vec::from_iter(self.last.values().filter(|(_, directive)| is_wanted(&directive.name)));
        found.sort_by_key(|(position, _)| *position);
        found.into_iter().map(|(_, directive)| directive)
    }

    pub(super) fn is_yes(&self, name: &str, default: bool) -> Result<bool> {
        self.last(name).map_or(Ok(default), |directive| Ok(directive.choice(&["yes", "no"])? == "yes"))
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.last(name).map(Directive::number).transpose()
    }

    /// Returns the value of the last directive of this name, unless the value is empty.
    pub(super) fn text(&self, name: &str) -> Result<Option<&str>> {
        Ok(self.last(name).map(Directive::text).transpose()?.filter(|text| !text.is_empty()))
    }

    pub(super) fn path(&self, name: &str) -> Result<Option<PathBuf>> {
        self.text(name)?.and(self.last(name)).map(|directive| directive.path(&self.dir)).transpose()
    }

    /// The last directive of each name that was never looked up.
    pub(super) fn unused(&self) -> impl Iterator<Item = &Directive> {
        self.in_order(|name| !self.used.borrow().contains(name))
    }

    pub(super) fn used_names(&self) -> BTreeSet<String> {
        self.used.borrow().clone()
    }
}
