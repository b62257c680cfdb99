//! Names the function libraries of a source. They are code that runs with its callers' rights, so no tool copies them.

use emberkeep_client::resp::Value as Reply;

use super::{
    connection::Trouble,
    source::Source,
    stream::{bytes, field, items},
};

/// The most names in a message.
const NAMES_MAX: usize = 20;

impl Source {
    /// The names of the server's libraries. Empty if it has no functions, or refuses to list them.
    pub(crate) fn libraries(&mut self) -> Result<Vec<Vec<u8>>, Trouble> {
        self.connection.stage(&[b"FUNCTION", b"LIST"]);
        let name = |library: &Reply| Some(bytes(field(library, "library_name")?)?.to_vec());
        Ok(self.connection.send()?.iter().filter_map(items).flatten().filter_map(name).collect())
    }
}

/// The message about these libraries, if there are any.
pub(crate) fn left_out(names: &[Vec<u8>]) -> Option<String> {
    let shown: Vec<_> = names.iter().take(NAMES_MAX).map(|name| name.escape_ascii().to_string()).collect();
    let more = if names.len() > NAMES_MAX { " and others" } else { "" };
    let remedy = "load them with FUNCTION LOAD, or with FUNCTION DUMP and FUNCTION RESTORE";
    (!names.is_empty())
        .then(|| format!("function libraries are not copied: {}{more}; {remedy}", shown.join(", ")))
}
