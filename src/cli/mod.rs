//! The command line: translates arguments into settings and calls, and errors into exit codes.

mod aof;
mod args;
mod argv;
mod backup;
mod bench;
mod cluster;
mod config;
mod crash_explore;
mod crash_test;
mod dev;
mod doctor;
mod environment;
mod exit;
mod export;
mod files;
mod generated;
mod go_back;
mod health;
mod help;
mod import;
mod key;
mod key_rules;
mod node;
mod notify;
mod peers;
mod redis_server;
mod reload;
mod replica_set;
mod secrets;
mod serve;
mod serve_flags;
mod sources;
mod status;
mod tool;
mod url;

use std::{
    ffi::OsString,
    io::{self, Write},
    process::ExitCode,
};

use clap::{CommandFactory, FromArgMatches, Parser, error::ErrorKind};
use emberkeep_storage::internal::allocator;

pub use self::aof::read_append_only;
use self::{
    args::{Args, Command},
    serve_flags::ServeFlags,
};
use crate::{
    error::Error,
    name, observe,
    resp::RedisConf,
    settings::{Config, log::LogSettings},
    system,
};

/// Runs the program with these arguments, the first being its own name. If they are those of the process, the passwords in
/// them vanish from the process list.
pub fn run(argv: impl IntoIterator<Item = OsString>) -> ExitCode {
    let argv = Vec::from_iter(argv);
    if argv == Vec::from_iter(std::env::args_os())
        && let Err(why) = system::arguments::show_as(&argv, &secrets::masked(&argv))
    {
        let what = "a password stays in the process list, so pass it in the environment or in a file";
        writeln!(io::stderr(), "{}: {what}: {why}", name::PRODUCT).ok();
    }
    if let Some(arguments) = redis_server::arguments(&argv) {
        return redis_server::run(arguments, settings_of).unwrap_or_else(|failed| ended(&failed, &argv));
    }
    if argv.get(1).is_some_and(|word| word == "stop" || word == "shutdown") {
        let what = "a server stops cleanly at SIGTERM (`kill PID`), at Ctrl-C, or with `redis-cli SHUTDOWN`";
        return ended(&usage(Error::invalid(format!("there is no such command: {what}"))), &argv);
    }
    let argv = argv::normalised(argv);
    let as_given = argv.clone();
    let (argv, given) = match with_sources(argv) {
        Ok(found) => found,
        Err(error) => return ended(&usage(error), &as_given),
    };
    let matches = help::command().try_get_matches_from(&argv);
    let args = match matches.and_then(|matches| Args::from_arg_matches(&matches)) {
        Ok(args) => args,
        Err(error) => {
            // Help and version are "errors" that go to stdout and exit with 0. A closed terminal does not change the
            // exit code.
            let code = error.exit_code() as u8;
            match error.use_stderr() {
                true if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                    write!(io::stderr(), "{}", help::wrapped(&error.to_string())).ok()
                }
                true => write!(io::stderr(), "{}", secrets::usage_message(error, &argv)).ok(),
                false => write!(io::stdout(), "{}", help::wrapped(&error.to_string())).ok(),
            };
            return ExitCode::from(code);
        }
    };
    match args.command {
        None | Some(Command::Serve(_)) => {}
        Some(Command::Config(_) | Command::Dev(_) | Command::Doctor(_)) => environment::print_warnings(),
        Some(_) => environment::print_tool_warnings(),
    }
    // `serve` starts its log later, by its own flags.
    let log = match args.command {
        None | Some(Command::Serve(_)) => Ok(()),
        Some(_) => observe::init_log(&LogSettings::of_a_tool()),
    };
    let result = log.map_err(usage).and_then(|()| match args.command {
        Some(Command::Serve(flags)) => serve(flags, as_given, &given),
        None => serve(args.serve, as_given, &given),
        Some(Command::RedisServer) => redis_server::run(&[], settings_of),
        Some(Command::Config(flags)) => config::run(flags, &given),
        Some(Command::Key(flags)) => key::run(flags),
        Some(Command::Cluster(flags)) => cluster::run(flags),
        Some(Command::Dev(flags)) => dev::run(flags),
        Some(Command::Import(flags)) => import::run(flags),
        Some(Command::Export(flags)) => export::run(flags),
        Some(Command::GoBack(flags)) => go_back::run(flags),
        Some(Command::CrashTest(flags)) => crash_test::run(flags),
        Some(Command::CrashExplore(flags)) => crash_explore::run(flags),
        Some(Command::Bench(flags)) => bench::run(flags),
        Some(Command::Backup(flags)) => backup::backup(flags),
        Some(Command::Restore(flags)) => backup::restore(flags),
        Some(Command::Promote(flags)) => node::promote(flags),
        Some(Command::Replication(flags)) => node::replication(flags),
        Some(Command::Status(flags)) => status::run(flags),
        Some(Command::Health(flags)) => health::run(flags),
        Some(Command::Doctor(flags)) => doctor::run(flags),
        Some(Command::Wal(flags)) => tool::wal(flags),
        Some(Command::Snapshot(flags)) => tool::snapshot(flags),
        Some(Command::Inspect(flags)) => tool::inspect(flags),
        Some(Command::Completions(flags)) => generated::completions(flags, Args::command()),
        Some(Command::Man(flags)) => generated::man(flags, Args::command()),
    });
    match result {
        Ok(code) => code,
        Err(failed) => ended(&failed, &argv),
    }
}

/// For fuzzing: reads the arguments of `redis-server`, and starts nothing. Returns the error, or the directives without an effect.
pub fn read_redis_conf(arguments: &[OsString]) -> String {
    match redis_server::translated(arguments, settings_of) {
        Ok(translated) => Vec::from_iter(translated.without_effect).join(" "),
        Err(error) => error.to_string(),
    }
}

fn ended(failed: &exit::Failed, argv: &[OsString]) -> ExitCode {
    // If stderr is closed, the exit code still reports the failure.
    writeln!(io::stderr(), "{}: {}", name::PRODUCT, secrets::without_logins(failed.text(), argv)).ok();
    ExitCode::from(failed.code())
}

/// Adds the settings of the environment and of the file to the arguments, if the command takes settings.
fn with_sources(mut argv: Vec<OsString>) -> Result<(Vec<OsString>, Vec<sources::Given>), Error> {
    let Ok(matches) = Args::command().try_get_matches_from(&argv) else {
        // The caller parses the arguments again, and reports the error.
        return Ok((argv, Vec::new()));
    };
    let of_serve = match matches.subcommand() {
        None => &matches,
        Some(("serve" | "doctor", flags)) => flags,
        Some(("config", config)) => match config.subcommand() {
            Some(("check" | "show", flags)) => flags,
            _ => return Ok((argv, Vec::new())),
        },
        Some(_) => return Ok((argv, Vec::new())),
    };
    let given = sources::given(of_serve, &emberkeep_client::internal::input::variable)?;
    argv.extend(sources::arguments(&given));
    Ok((argv, given))
}

/// The settings that the arguments, the environment and the file have now.
fn settings_of(argv: Vec<OsString>) -> Result<Config, Error> {
    let (argv, _) = with_sources(argv)?;
    let args = Args::try_parse_from(&argv).map_err(|e| Error::invalid(secrets::usage_message(e, &argv)))?;
    let flags = if let Some(Command::Serve(flags)) = args.command { flags } else { args.serve };
    flags.config().map_err(|e| Error::new(e.code(), secrets::without_logins(usage(e).text(), &argv)))
}

fn serve(
    flags: ServeFlags,
    as_given: Vec<OsString>,
    given: &[sources::Given],
) -> Result<ExitCode, exit::Failed> {
    allocator::tune();
    // A misspelt variable may be the cause of the error.
    let config = flags.config().inspect_err(|_| environment::print_warnings()).map_err(usage)?;
    observe::init_log(&config.log).map_err(usage)?;
    sources::repeated(given).chain(environment::warnings()).for_each(|why| tracing::warn!("{why}"));
    serve::run(config, RedisConf::default(), Box::new(move || settings_of(as_given.clone())))?;
    Ok(ExitCode::SUCCESS)
}

fn usage(error: Error) -> exit::Failed {
    exit::Failed::usage(error)
}
