//! The start as `redis-server`: its arguments and configuration files become the settings of `serve`.

mod directives;
mod known;
mod reader;
mod translate;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Seek, Write},
    os::{fd::AsFd, unix::process::CommandExt},
    path::Path,
    process::{Command, ExitCode, Stdio},
};

use emberkeep_client::internal::input::{FILE_LEN_MAX, without_bom};

use self::translate::{SettingsOf, Translated};
use super::{exit::Failed, serve};
use crate::{
    error::{Code, Error},
    name::{PRODUCT, REDIS_VERSION, VERSION},
    observe,
};

const NAMES: [&str; 2] = ["redis-server", "valkey-server"];

pub(super) const USAGE: &str = "\
Usage: emberkeep redis-server [FILE] [--DIRECTIVE VALUE...]... [-]
       or the same through a link named redis-server or valkey-server

Each directive of Redis is applied, logged as having no effect, or refused. The data is kept in the
subdirectory emberkeep of `dir`. The first startup there loads the append-only file or the dump file
of Redis. Each save writes the dump file. With - the standard input is read as a further
configuration file.

  --emberkeep-save-rdb no   never write the dump file, and refuse SAVE and BGSAVE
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
    translate::translate(&reader::read(arguments, b"")?, settings_of)
}

/// Reads the standard input from its beginning. If that cannot be repeated, also returns a copy for the next start in this process.
fn read_input() -> io::Result<(Vec<u8>, Option<File>)> {
    let (mut input, mut bytes) = (File::from(io::stdin().as_fd().try_clone_to_owned()?), Vec::new());
    let is_repeatable = input.rewind().is_ok();
    if input.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_LEN_MAX {
        return Err(io::Error::other(format!("it is longer than {} MiB", FILE_LEN_MAX >> 20)));
    }
    // The file has no name, so no other user can read a password in it.
    let mut copy =
        (!is_repeatable).then(|| tempfile::tempfile().or_else(|_| tempfile::tempfile_in("."))).transpose()?;
    copy.iter_mut().try_for_each(|copy| copy.write_all(&bytes))?;
    Ok((bytes, copy))
}

fn start(arguments: &[OsString], settings_of: SettingsOf) -> Result<(), Failed> {
    emberkeep_storage::internal::allocator::tune();
    let input = reader::reads_input(arguments).then(read_input).transpose();
    let input =
        input.map_err(|e| Failed::usage(Error::invalid(format!("cannot read the standard input: {e}"))))?;
    let (input, copy) = input.unwrap_or_default();
    let Translated { config, redis_conf, without_effect, warnings, logfile, detaches } =
        reader::read(arguments, without_bom(&input))
            .and_then(|directives| translate::translate(&directives, settings_of))
            .map_err(Failed::usage)?;
    if logfile.is_some() || detaches || copy.is_some() {
        let failed = |e| {
            Error::new(
                Code::Io,
                format!("cannot start with this logfile or as a daemon: {e}, logfile={logfile:?}"),
            )
        };
        return Ok(start_again(arguments, copy, logfile.as_deref(), detaches).map_err(failed)?);
    }
    observe::init_log(&config.log).map_err(Failed::usage)?;
    if !without_effect.is_empty() {
        tracing::warn!("these directives have no effect here: {}", Vec::from_iter(without_effect).join(" "));
    }
    warnings
        .into_iter()
        .chain(super::environment::warnings())
        .for_each(|warning| tracing::warn!("{warning}"));
    serve::run(
        config,
        redis_conf,
        Box::new(|| {
            Err(Error::invalid("like redis-server, this server reads its configuration only at startup"))
        }),
    )
}

/// Runs this program with another input or output: in the background, or else in this process.
#[expect(clippy::disallowed_methods, reason = "a log, and no data")]
fn start_again(
    arguments: &[OsString],
    input: Option<File>,
    logfile: Option<&Path>,
    detaches: bool,
) -> io::Result<()> {
    let (mut command, mut argv) =
        (Command::new(std::env::current_exe()?), Vec::from_iter(std::env::args_os()));
    let dash = argv.pop_if(|last| last == "-");
    command.arg0(&argv[0]).args(&argv[1..]).args(["--logfile", "", "--daemonize", "no"]).args(dash);
    if let Some(path) = logfile.or(detaches.then_some(Path::new("/dev/null"))) {
        let output = File::options().create(true).append(true).open(path)?;
        command.stdout(output.try_clone()?).stderr(output);
    }
    if let Some(input) = input {
        command.stdin(input);
    } else if detaches && !reader::reads_input(arguments) {
        command.stdin(Stdio::null());
    }
    if detaches { command.process_group(0).spawn().map(drop) } else { Err(command.exec()) }
}
