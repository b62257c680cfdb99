//! The text of a script, and the flags in its first line.

use sha1_smol::Sha1;

/// The names of all flags. The last is accepted for scripts of Redis, and changes nothing: a replica always serves reads.
const FLAGS: [&str; 5] = ["no-writes", "no-cluster", "allow-cross-slot-keys", "allow-oom", "allow-stale"];

/// What a script or a function declares about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    pub no_writes: bool,
    pub no_cluster: bool,
    pub allows_cross_slot: bool,
    /// The script may use the memory that is reserved for consumers.
    pub allows_oom: bool,
}

impl Flags {
    /// # Errors
    /// The first name that is not a flag.
    pub(crate) fn parse<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Flags, &'a str> {
        let mut is_set = [false; FLAGS.len()];
        for name in names {
            is_set[FLAGS.iter().position(|known| *known == name).ok_or(name)?] = true;
        }
        let [no_writes, no_cluster, allows_cross_slot, allows_oom, _] = is_set;
        Ok(Flags { no_writes, no_cluster, allows_cross_slot, allows_oom })
    }
}

/// A script of `EVAL`.
#[derive(Debug)]
pub(crate) struct Source {
    pub digest: String,
    /// The text without the shebang. It keeps that line's break, so that errors name the right lines.
    pub body: Vec<u8>,
    /// The text before the body.
    pub shebang: String,
    /// The flags in the shebang; `None` if there is no shebang.
    pub flags: Option<Flags>,
}

impl Source {
    /// # Errors
    /// The reply to an invalid shebang.
    pub(crate) fn parse(digest: String, text: &[u8]) -> Result<Source, String> {
        let Some((line, body)) = split_shebang(text) else {
            return match text.starts_with(b"#!") {
                true => Err("ERR Invalid script shebang".to_owned()),
                false => Ok(Source { digest, body: text.to_vec(), shebang: String::new(), flags: None }),
            };
        };
        let mut words = line.split_ascii_whitespace();
        if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
            return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
        }
        let mut names = Vec::new();
        for word in words {
            let unknown = || format!("ERR Unknown lua shebang option: {word}");
            names.extend(word.strip_prefix("flags=").ok_or_else(unknown)?.split_terminator(','));
        }
        let flags =
            Flags::parse(names).map_err(|name| format!("ERR Unexpected flag in script shebang: {name}"))?;
        Ok(Source { digest, body: body.to_vec(), shebang: line, flags: Some(flags) })
    }
}

/// The first line if it begins with `#!`, and the rest from its line break on.
pub(crate) fn split_shebang(text: &[u8]) -> Option<(String, &[u8])> {
    let end = text.starts_with(b"#!").then(|| memchr::memchr(b'\n', text))??;
    Some((String::from_utf8_lossy(&text[..end]).into_owned(), &text[end..]))
}

/// SHA-1 in hexadecimal.
pub(crate) fn digest(text: &[u8]) -> String {
    Sha1::from(text).digest().to_string()
}
