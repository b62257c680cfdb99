//! Applies [`Renames`] to the table of commands.

use super::{missing::is_missing, row::Command, table::find};
use crate::resp::renames::Renames;

const NAME_LEN_MAX: usize = 1024;

/// The command that a client means by this name.
pub(crate) fn find_as(renames: &Renames, name: &[u8]) -> Option<&'static Command> {
    find(renames.resolve(name)?)
}

/// One line of `rename-command`. An empty `new` disables the command. The error shows no name, because a new one is a secret.
pub(crate) fn rename_command(renames: &mut Renames, old: &[u8], new: &[u8]) -> Result<(), String> {
    if new.len() > NAME_LEN_MAX {
        return Err(format!("the new name is too long, max={NAME_LEN_MAX}"));
    }
    let Some(command) = find_as(renames, old) else {
        // A misspelt name would leave the real command available.
        let is_missing = is_missing(&String::from_utf8_lossy(old).to_ascii_lowercase());
        return if is_missing { Ok(()) } else { Err("there is no such command".to_owned()) };
    };
    renames.set(old, find(old).map(|_| None));
    if !new.is_empty() {
        if find_as(renames, new).is_some() {
            return Err("another command has the new name".to_owned());
        }
        renames.set(new, Some(Some(command.name)));
    }
    Ok(())
}
