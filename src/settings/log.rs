//! The format and the level of the log. [`HttpSettings`](super::HttpSettings) decides which requests are logged.

/// The log on stderr.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogSettings {
    /// Text or JSON. Default [`LogFormat::Auto`].
    pub format: LogFormat,
    /// `off`, `error`, `warn`, `info`, `debug` or `trace`. `None` (the default): the level in the environment, else `info`.
    pub level: Option<String>,
}

impl LogSettings {
    /// Settings for a tool: text, even if stderr is redirected, because a person has called it.
    pub fn of_a_tool() -> LogSettings {
        LogSettings { format: LogFormat::Text, level: None }
    }
}

/// How a line of the log is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Text if stderr is a terminal, else JSON.
    #[default]
    Auto,
    /// For people.
    Text,
    /// One object per line.
    Json,
}
