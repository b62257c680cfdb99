//! The start as `redis-server`: its arguments and configuration files become the settings of `serve`.

mod directives;
mod known;
mod reader;
mod translate;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use self::translate::{SettingsOf, Translated};
use super::{exit::Failed, serve};
use crate::{
    name::{PRODUCT, REDIS_VERSION, VERSION},
    node::error::{Code, Error},
    observe,
};

const NAMES: [&str; 2] = ["redis-server", "valkey-server"];

pub(super) const USAGE: &str = "\
Usage: emberkeep redis-server [FILE] [--DIRECTIVE VALUE...]...
       or the same through a link named redis-server or valkey-server

Each directive of Redis is applied, logged as having no effect, or refused. The data is kept in the subdirectory emberkeep
of `dir`. The first startup there loads the append-only file or the dump file of Redis, and does not change them.

  --http-port PORT          also serve HTTP and gRPC
  --emberkeep-NAME VALUE    the setting --NAME of `emberkeep serve`";

/// The arguments for redis-server, if the program was started as one.
pub(super) fn arguments(argv: &[OsString]) -> Option<&[OsString]> {
    let is_named = |word: &std::ffi::OsStr| NAMES.iter().any(|name| word == *name);
    match argv {
        [program, rest @ ..] if Path::new(program).file_name().is_some_and(is_named) => Some(rest),
        [_, command, rest @ ..] if is_named(command) => Some(rest),
        _ => None,
    }
}

pub(super) fn run(arguments: &[OsString], settings_of: SettingsOf) -> Result<ExitCode, Failed> {
    let text = match arguments.first().and_then(|first| first.to_str()) {
        Some("-v" | "--version") => {
            format!(
                "Redis server v={REDIS_VERSION} sha=00000000:0 malloc=libc bits={} build={PRODUCT}-{VERSION}",
                usize::BITS
            )
        }
        Some("-h" | "--help") => USAGE.to_owned(),
        _ => return start(arguments, settings_of).map(|()| ExitCode::SUCCESS),
    };
    writeln!(io::stdout(), "{text}").ok();
    Ok(ExitCode::SUCCESS)
}

pub(super) fn translated(arguments: &[OsString], settings_of: SettingsOf) -> Result<Translated, Error> {
    translate::translate(&reader::read(arguments)?, settings_of)
}

fn start(arguments: &[OsString], settings_of: SettingsOf) -> Result<(), Failed> {
    emberkeep_storage::allocator::tune();
    let Translated { settings, more, without_effect, logfile, detaches } =
        translated(arguments, settings_of).map_err(Failed::usage)?;
    if logfile.is_some() || detaches {
        let failed = |e| {
            Error::new(
                Code::Io,
                format!("cannot start with this logfile or as a daemon: {e}, logfile={logfile:?}"),
            )
        };
        return Ok(start_again(logfile.as_deref(), detaches).map_err(failed)?);
    }
    observe::init_log(&settings.log).map_err(Failed::usage)?;
    if !without_effect.is_empty() {
        tracing::warn!("these directives have no effect here: {}", Vec::from_iter(without_effect).join(" "));
    }
    serve::run(
        settings,
        more,
        Box::new(|| {
            Err(Error::invalid("like redis-server, this server reads its configuration only at startup"))
        }),
    )
}

/// Runs this program with another output: in the background, or else in this process.
#[expect(clippy::disallowed_methods, reason = "a log, and no data")]
fn start_again(logfile: Option<&Path>, detaches: bool) -> io::Result<()> {
    let output = File::options().create(true).append(true).open(logfile.unwrap_or(Path::new("/dev/null")))?;
    let (mut command, mut argv) = (Command::new(std::env::current_exe()?), std::env::args_os());
    command.arg0(argv.next().unwrap_or_default()).args(argv).args(["--logfile", "", "--daemonize", "no"]);
    command.stdout(output.try_clone()?).stderr(output);
    if detaches {
        command.stdin(Stdio::null()).process_group(0).spawn().map(drop)
    } else {
        Err(command.exec())
    }
}
