//! The log on stderr: text for a person at a terminal, one JSON object per line for programs.
//!
//! A JSON line has `time`, `level`, `message` and the fields of the event. Text from clients is escaped, so each line is
//! one valid object.
//!
//! Not here: which events there are, and the start-up block on stdout, which is the same in both formats.

use std::{
    fmt,
    io::{self, IsTerminal},
    sync::OnceLock,
};

use serde_json::{Map, Value};
use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
    level_filters::LevelFilter,
};
use tracing_subscriber::{
    filter::Targets,
    fmt::{
        FmtContext, FormatEvent, FormatFields,
        format::{self, Compact, Format, Writer},
        time::{FormatTime, SystemTime},
    },
    layer::SubscriberExt,
    registry::LookupSpan,
    reload,
    util::SubscriberInitExt,
};

use crate::{
    error::{Code, Error, Result},
    name,
    settings::log::{LogFormat, LogSettings},
};

/// Sets the level of the installed log. Returns false if that log no longer exists.
type SetLevel = Box<dyn Fn(LevelFilter) -> bool + Send + Sync>;

static SET_LEVEL: OnceLock<SetLevel> = OnceLock::new();

/// Sends the log of this process to stderr. The level is that of the settings, else that of the environment, else `info`.
///
/// # Errors
/// `InvalidArgument` if a level is not known.
pub fn init_log(settings: &LogSettings) -> Result<()> {
    let level = match (&settings.level, emberkeep_client::internal::input::variable(name::ENV_LOG)) {
        (Some(level), _) => parse_level("the log level", level)?,
        (None, Some(level)) => parse_level(name::ENV_LOG, &level.to_string_lossy())?,
        (None, None) => LevelFilter::INFO,
    };
    let is_terminal = io::stderr().is_terminal();
    let as_json = match settings.format {
        LogFormat::Text => false,
        LogFormat::Json => true,
        LogFormat::Auto => !is_terminal,
    };
    let lines =
        if as_json { Lines::Json } else { Lines::Text(format::format().with_target(false).compact()) };
    let log = tracing_subscriber::fmt::layer()
        // Reporting a failed write to stderr on stderr would panic.
        .log_internal_errors(false)
        .with_ansi(is_terminal && !as_json && std::env::var_os("NO_COLOR").is_none())
        .event_format(lines)
        .with_writer(io::stderr);
    let (filter, handle) = reload::Layer::new(filter_of(level));
    // Fails only if a log is installed already, as in tests: that one stays.
    if tracing_subscriber::registry().with(filter).with(log).try_init().is_ok() {
        SET_LEVEL.get_or_init(|| Box::new(move |level| handle.reload(filter_of(level)).is_ok()));
    }
    Ok(())
}

/// Changes the level of the log while the server runs: `off`, `error`, `warn`, `info`, `debug` or `trace`. A restart undoes
/// it.
///
/// # Errors
/// `InvalidArgument` if the level is not known; `Unsupported` if [`init_log`] has not installed the log of this process.
pub fn set_log_level(level: &str) -> Result<()> {
    let level = parse_level("the log level", level)?;
    match SET_LEVEL.get() {
        Some(set) if set(level) => Ok(()),
        _ => Err(Error::new(Code::Unsupported, "this process does not use the log of the server")),
    }
}

/// Audit events are logged at every level. openraft logs each failed heartbeat, which `replica_set::driver` sums up.
fn filter_of(level: LevelFilter) -> Targets {
    let openraft = if level <= LevelFilter::INFO { level.min(LevelFilter::ERROR) } else { level };
    Targets::new()
        .with_default(level)
        .with_target("openraft", openraft)
        .with_target("audit", LevelFilter::INFO)
}

fn parse_level(what: &str, text: &str) -> Result<LevelFilter> {
    text.parse().map_err(|_| {
        Error::invalid(format!("{what} must be off, error, warn, info, debug or trace, got={text:?}"))
    })
}

/// How an event becomes a line.
enum Lines {
    Text(Format<Compact>),
    Json,
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        match self {
            Lines::Text(text) => text.format_event(context, out, event),
            Lines::Json => write_json(out, event),
        }
    }
}

fn write_json(mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
    let mut time = String::new();
    SystemTime.format_time(&mut Writer::new(&mut time))?;
    let mut line = Map::new();
    line.insert("time".to_owned(), time.into());
    line.insert("level".to_owned(), event.metadata().level().as_str().to_ascii_lowercase().into());
    // Reserves the place of the message before the other fields.
    line.insert("message".to_owned(), "".into());
    event.record(&mut Fields(&mut line));
    writeln!(out, "{}", Value::Object(line))
}

/// Adds the fields of an event to an object.
struct Fields<'a>(&'a mut Map<String, Value>);

impl Fields<'_> {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for Fields<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Said(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Said {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_json_line_is_one_object_whatever_a_client_has_sent() {
        let said = Said::default();
        let writer = said.clone();
        let log =
            tracing_subscriber::fmt().event_format(Lines::Json).with_writer(move || writer.clone()).finish();
        let hostile = "a\"},\n{\"level\":\"error\u{1b}[2J\u{0}";
        tracing::subscriber::with_default(log, || {
            tracing::warn!(client = hostile, bytes = 7, part = 0.5, big = f64::NAN, "it said {hostile}");
        });
        let text = String::from_utf8(said.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.lines().count(), 1, "{text}");
        let line: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(line["client"], hostile);
        assert_eq!(line["message"], format!("it said {hostile}"));
        assert_eq!((&line["level"], &line["bytes"], &line["part"]), (&"warn".into(), &7.into(), &0.5.into()));
        assert_eq!(line["big"], Value::Null);
        assert!(line["time"].as_str().unwrap().ends_with('Z'), "{line}");
    }

    #[test]
    fn an_unknown_level_is_refused_and_the_known_ones_are_named() {
        let error = set_log_level("loud").unwrap_err();
        assert!(error.detail().contains("off, error, warn, info, debug or trace"), "{error}");
    }
}
