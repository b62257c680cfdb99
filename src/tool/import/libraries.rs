//! Reads the function libraries of a source, and loads them into a target.

use emberkeep_client::internal::resp::Value as Reply;

use super::{
    connection::{Connection, Trouble},
    name::format_name,
    refusal::Refusal,
    source::Source,
    stream::{bytes, field, items},
    target::Target,
};

/// The code of each library, or why the server does not list them.
pub(crate) type Listed = Result<Vec<Vec<u8>>, String>;

impl Source {
    pub(crate) fn libraries(&mut self) -> Result<Listed, Trouble> {
        list(&mut self.connection)
    }
}

fn list(connection: &mut Connection) -> Result<Listed, Trouble> {
    let code = |library: &Reply| Some(bytes(field(library, "library_code")?)?.to_vec());
    Ok(match connection.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])? {
        // Functions came with Redis 7.0.
        Reply::Error(text) if text.starts_with("ERR unknown command") => Ok(Vec::new()),
        Reply::Error(text) => {
            Err(format!("{} does not list them ({})", connection.name, text.escape_debug()))
        }
        reply => Ok(items(&reply).unwrap_or_default().iter().filter_map(code).collect()),
    })
}

/// The name in the first line of a library, escaped.
pub(crate) fn name_of(code: &[u8]) -> String {
    let mut words =
        code.split(|byte| *byte == b'\n').next().unwrap_or_default().split(u8::is_ascii_whitespace);
    format_name(words.find_map(|word| word.strip_prefix(b"name=")).unwrap_or(b"?")).to_string()
}

impl Target {
    /// Loads a library into each primary. Returns the error of one that refuses it, and does not have the same code already.
    pub(super) fn load_library(&mut self, code: &[u8], overwrite: bool) -> Result<Option<String>, Trouble> {
        let words: &[&[u8]] =
            if overwrite { &[b"FUNCTION", b"LOAD", b"REPLACE", code] } else { &[b"FUNCTION", b"LOAD", code] };
        self.rerouting(|target| {
            let mut refusal = None;
            for place in target.primaries() {
                let connection = &mut target.node(&place)?.connection;
                let Reply::Error(text) = connection.call(words)? else { continue };
                if Refusal::of(&text).is_rerouted() {
                    return Ok(Err(format!("{} refuses: {text}", connection.name)));
                }
                if !list(connection)?.is_ok_and(|codes| codes.iter().any(|own| own == code)) {
                    refusal = Some(text);
                }
            }
            Ok(Ok(refusal))
        })
    }
}
