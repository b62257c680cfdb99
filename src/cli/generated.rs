//! `completions` and `man`: files generated from the definition of the command line, so that they always match it.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
};

use clap::{Args, Command};
use clap_complete::{Shell, generate};

use super::exit::Failed;
use crate::{
    error::{Code, Error},
    name,
};

pub(super) const COMPLETIONS: &str = "\
Examples:
  emberkeep completions bash > ~/.local/share/bash-completion/completions/emberkeep
  emberkeep completions zsh > \"${fpath[1]}/_emberkeep\"
  emberkeep completions fish > ~/.config/fish/completions/emberkeep.fish
";

pub(super) const MAN: &str = "\
Examples:
  emberkeep man | man -l -
  emberkeep man ~/.local/share/man/man1
";

#[derive(Debug, Args)]
pub(super) struct CompletionsFlags {
    /// Shell to print the script for
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Debug, Args)]
pub(super) struct ManFlags {
    /// Write one page per command into this directory, which must exist [default: print the main page]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Prints the script for a shell. `command` is the whole command line.
pub(super) fn completions(flags: CompletionsFlags, mut command: Command) -> Result<ExitCode, Failed> {
    let mut script = Vec::new();
    generate(flags.shell, &mut command, name::PRODUCT, &mut script);
    Ok(print(&script))
}

/// Prints the main page, or writes all pages into a directory that exists.
pub(super) fn man(flags: ManFlags, command: Command) -> Result<ExitCode, Failed> {
    let failed =
        |what: String| move |e: io::Error| Failed::from(Error::new(Code::Io, format!("{what}: {e}")));
    if let Some(dir) = flags.dir {
        let written = clap_mangen::generate_to(command, &dir);
        written.map_err(failed(format!("cannot write the pages into {}", dir.display())))?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut page = Vec::new();
    clap_mangen::Man::new(command.disable_help_subcommand(true))
        .render(&mut page)
        .map_err(failed("cannot make the page".to_owned()))?;
    Ok(print(&page))
}

/// A pager that was closed early is not an error.
fn print(text: &[u8]) -> ExitCode {
    io::stdout().write_all(text).ok();
    ExitCode::SUCCESS
}
