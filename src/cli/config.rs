//! `config`: the settings that a server would start with, and where each one comes from.

use std::{
    io::{self, Write as _},
    process::ExitCode,
};

use clap::{Arg, ArgAction, Args, Subcommand};

use super::{exit::Failed, serve::load_tls, serve_flags::ServeFlags, sources};
use crate::error::Error;

const FORMAT: &str = "\
The settings file has one line for each flag of `serve`, without the leading dashes:

  port = 8080
  max-memory = \"4GiB\"
  allow-host = [\"cache.example.com\"]

JSON works too. A flag overrides the environment (EMBERKEEP_MAX_MEMORY), and the environment overrides the file.
";

/// The settings of a server.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_help = FORMAT)]
pub(super) struct ConfigFlags {
    #[command(subcommand)]
    command: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Check the settings without starting a server.
    Check(ServeFlags),
    /// Print the settings that a server would use.
    Show(ShowFlags),
    /// Print a settings file with every setting, its meaning and its default.
    Default,
}

#[derive(Debug, Args)]
struct ShowFlags {
    /// Also print where each setting comes from: command line, environment, file or default
    #[arg(long)]
    origin: bool,
    #[command(flatten)]
    serve: ServeFlags,
}

/// Runs the command. `given`: the settings that were given, and where.
pub(super) fn run(flags: ConfigFlags, given: &[sources::Given]) -> Result<ExitCode, Failed> {
    let text = match flags.command {
        Action::Check(serve) => {
            if let Some(why) = sources::repeated(given).next() {
                return Err(Failed::usage(Error::invalid(why)));
            }
            let config = serve.config().map_err(Failed::usage)?;
            config.tls.as_ref().map(load_tls).transpose().map_err(Failed::usage)?;
            "the settings are valid\n".to_owned()
        }
        Action::Show(show) => {
            show.serve.config().map_err(Failed::usage)?;
            format_settings(given, show.origin)
        }
        Action::Default => commented(),
    };
    // A closed stdout is not an error.
    io::stdout().write_all(text.as_bytes()).ok();
    Ok(ExitCode::SUCCESS)
}

fn format_settings(given: &[sources::Given], with_origin: bool) -> String {
    let mut out = String::new();
    for arg in sources::all() {
        let name = arg.get_long().expect("all settings have a long flag");
        if name == "config" {
            continue;
        }
        let found = given.iter().find(|given| given.name == name);
        let value = found.map(|given| given.shown_value().to_owned()).or_else(|| default_of(&arg));
        let Some(value) = value else { continue };
        // As a setting, the placeholder would become the password.
        if name == sources::SECRET {
            out += "# ";
        }
        out += &line(&arg, name, &value);
        if with_origin {
            out += &found.map_or_else(|| "  # default".to_owned(), |given| format!("  # {}", given.from));
        }
        out.push('\n');
    }
    out
}

fn commented() -> String {
    let mut out = "# Settings of emberkeep. Remove the # of a line to use it.\n".to_owned();
    for arg in sources::all() {
        let name = arg.get_long().expect("all settings have a long flag");
        if name == "config" {
            continue;
        }
        out.push('\n');
        let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let about = help.split(" [default:").next().unwrap_or_default();
        wrapped(about, 98).iter().for_each(|line| out += &format!("# {line}\n"));
        match default_of(&arg) {
            Some(value) => out += &format!("# {}\n", line(&arg, name, &value)),
            // There is no default value to show.
            None => out += &format!("# {name} =\n"),
        }
    }
    out
}

/// A line of the settings file.
fn line(arg: &Arg, name: &str, value: &str) -> String {
    let is_plain = matches!(value, "true" | "false")
        || value.parse::<i64>().is_ok_and(|number| number.to_string() == value);
    match arg.get_action() {
        ArgAction::Append => {
            let values: Vec<String> = value.split(',').filter(|v| !v.is_empty()).map(quoted).collect();
            format!("{name} = [{}]", values.join(", "))
        }
        _ if is_plain => format!("{name} = {value}"),
        _ => format!("{name} = {}", quoted(value)),
    }
}

/// A string of TOML. Its escapes are those of JSON, but DEL needs one too.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('\x7f', "\\u007f")
}

/// The default that the help of a flag names, if it is a value.
fn default_of(arg: &Arg) -> Option<String> {
    if matches!(arg.get_action(), ArgAction::SetTrue) {
        return Some("false".to_owned());
    }
    let help = arg.get_help()?.to_string();
    let (_, default) = help.rsplit_once("[default: ")?;
    let default = default.strip_suffix(']')?;
    (!default.contains(' ')).then(|| default.to_owned())
}

fn wrapped(text: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        let line = lines.last_mut().expect("there is always a line");
        if !line.is_empty() && line.len() + 1 + word.len() > width {
            lines.push(word.to_owned());
        } else {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

    use super::*;
    use crate::settings::Config;

    /// Passes each default that a help text names as the value of its flag.
    #[test]
    fn the_defaults_in_the_help_are_those_that_hold() {
        let mut argv = vec!["emberkeep".to_owned()];
        for arg in sources::all() {
            let name = arg.get_long().unwrap();
            match default_of(&arg) {
                Some(value) if value != "false" => argv.push(format!("--{name}={value}")),
                _ => {}
            }
        }
        assert!(argv.len() > 15, "{argv:?}");
        let config = |argv: &[String]| {
            let matches = ServeFlags::augment_args(Command::new("emberkeep")).get_matches_from(argv);
            ServeFlags::from_arg_matches(&matches).unwrap().config().unwrap()
        };
        // Without these flags, the limits of the engine apply.
        let engine = config(&argv[..1]).engine;
        let [max_key_size, max_value_size] =
            [engine.max_key_bytes, engine.max_value_bytes].map(|max| Some(max as u64));
        let compress_min_gain = Some(emberkeep_storage::internal::compress::MIN_GAIN_DEFAULT);
        assert_eq!(
            config(&argv),
            Config { max_key_size, max_value_size, compress_min_gain, ..config(&argv[..1]) }
        );
    }

    #[test]
    fn the_file_with_all_defaults_names_every_setting() {
        let text = commented();
        for arg in sources::all().iter().filter_map(Arg::get_long).filter(|name| *name != "config") {
            assert!(text.contains(&format!("\n# {arg} =")), "{arg}");
        }
    }
}
