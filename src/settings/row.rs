//! A row of the table of settings, and the macro that expands the table.

use clap::{
    Arg, ArgAction, ArgMatches,
    builder::{TypedValueParser, ValueParser},
    parser::ValueSource,
};

/// A group of settings, in the order of `docs/configuration.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Section {
    File,
    Network,
    Memory,
    Security,
    Durability,
    Replication,
    Autoscaling,
    Scripts,
    Logging,
}

impl Section {
    pub(crate) fn heading(self) -> &'static str {
        match self {
            Section::File => "Settings file",
            Section::Network => "Network",
            Section::Memory => "Memory and TTL",
            Section::Security => "Security",
            Section::Durability => "Durability",
            Section::Replication => "Replication and clusters",
            Section::Autoscaling => "Autoscaling",
            Section::Scripts => "Scripts",
            Section::Logging => "Logging",
        }
    }
}

/// Converts the value of a directive into that of its flag. The error must not repeat the value, which may be a password.
type Convert = fn(&str) -> Result<String, String>;

/// The description of one setting.
pub(crate) struct Row {
    pub section: Section,
    /// The name of the flag, without the leading dashes.
    pub name: &'static str,
    pub arg: Arg,
    pub is_common: bool,
    pub directive: Option<(&'static str, Convert)>,
    pub parameter: Option<&'static str>,
    pub validated_as: Option<(&'static str, &'static str)>,
}

impl Row {
    pub(super) fn new(
        section: Section,
        name: &'static str,
        value_name: Option<&'static str>,
        parser: ValueParser,
        help: &'static str,
    ) -> Row {
        let arg = Arg::new(name).long(name).help(help.trim());
        // `ignore_case` affects only a parser with a list of choices.
        let arg = match value_name {
            Some(value_name) => {
                arg.action(ArgAction::Set).value_name(value_name).value_parser(parser).ignore_case(true)
            }
            None => arg.action(ArgAction::SetTrue),
        };
        Row { section, name, arg, is_common: false, directive: None, parameter: None, validated_as: None }
    }

    /// Lists the flag in `-h` too.
    pub(super) fn common(self) -> Row {
        Row { is_common: true, ..self }
    }

    /// Lets the flag be repeated, and its values be separated by commas.
    pub(super) fn list(self) -> Row {
        self.with(|arg| arg.action(ArgAction::Append).value_delimiter(','))
    }

    /// Refuses the flag together with any of these flags.
    pub(super) fn conflicts(self, flags: &[&'static str]) -> Row {
        self.with(|arg| arg.conflicts_with_all(flags))
    }

    /// Applies any other option of clap.
    pub(super) fn with(self, change: impl FnOnce(Arg) -> Arg) -> Row {
        Row { arg: change(self.arg), ..self }
    }

    /// Names the directive of Redis that sets the flag. Directives that depend on others, as paths do on `dir`, are translated in
    /// `cli::redis_server` instead.
    pub(super) fn directive(self, name: &'static str, convert: Convert) -> Row {
        Row { directive: Some((name, convert)), ..self }
    }

    /// Names a parameter that `CONFIG SET` cannot change, so that the refusal recommends the flag.
    pub(super) fn parameter(self, name: &'static str) -> Row {
        Row { parameter: Some(name), ..self }
    }

    /// Names the field with which errors of `validate` begin. Users see the flag and then `unit` in its place.
    pub(super) fn validated_as(self, field: &'static str, unit: &'static str) -> Row {
        Row { validated_as: Some((field, unit)), ..self }
    }
}

/// Calls `set` with each value that was given for a flag. The parser only fixes the type of the values, so that a setter for another
/// type does not compile.
pub(super) fn store<T, P: TypedValueParser>(
    matches: &ArgMatches,
    name: &str,
    _parser: P,
    target: &mut T,
    set: fn(&mut T, P::Value),
) {
    // A switch that was not given still has the value `false`.
    if matches.value_source(name) == Some(ValueSource::CommandLine) {
        matches.get_many::<P::Value>(name).into_iter().flatten().for_each(|value| set(target, value.clone()));
    }
}

/// Expands the table into `Config`, `Inputs`, `ROWS` and `read`. The head of `table.rs` describes the syntax.
macro_rules! settings {
    (@setter $($field:ident)*; ; $set:expr) => { $set };
    (@setter $field:ident; ;) => { |config, value| config.$field = value.into() };
    (@setter ; $input:ident;) => { |inputs, value| inputs.$input = Some(value) };
    (@target $config:ident $inputs:ident) => { &mut $config };
    (@target $config:ident $inputs:ident $input:ident) => { &mut $inputs };
    (@option) => { None };
    (@option $value:literal) => { Some($value) };
    (
        $(#[$about:meta])*
        struct Config { $($(#[$doc:meta])* $vis:vis $own:ident: $own_type:ty = $own_default:expr,)* }
        $(
            $(#[doc = $help:literal])+
            $section:ident $name:literal $($value_name:literal)? $(.$method:ident($($argument:expr),*))*, $parser:expr
            $(, field $field:ident: $field_type:ty = $default:expr)*
            $(, input $input:ident: $input_type:ty)?
            $(, set $set:expr)?;
        )*
    ) => {
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $($(#[$doc])* $vis $own: $own_type,)*
            $($(pub(crate) $field: $field_type,)*)*
        }

        impl Default for Config {
            fn default() -> Config {
                Config { $($own: $own_default,)* $($($field: $default,)*)* }
            }
        }

        /// The given values that `resolve` combines with other settings.
        #[derive(Debug, Default)]
        pub(super) struct Inputs {
            $($(pub $input: Option<$input_type>,)?)*
        }

        /// The descriptions of all settings.
        pub(crate) static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| vec![$(
            Row::new(Section::$section, $name, settings!(@option $($value_name)?), $parser.into(), concat!($($help),+))
                $(.$method($($argument),*))*
        ),*]);

        /// Runs the setter of each flag that was given.
        pub(super) fn read(matches: &ArgMatches) -> (Config, Inputs) {
            let (mut config, mut inputs) = (Config::default(), Inputs::default());
            $(store(
                matches,
                $name,
                $parser,
                settings!(@target config inputs $($input)?),
                settings!(@setter $($field)*; $($input)?; $($set)?),
            );)*
            (config, inputs)
        }
    };
}

pub(super) use settings;
