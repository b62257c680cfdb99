//! Puts the table of settings on the command line.

use clap::{ArgMatches, Args, Command, FromArgMatches};

use crate::{
    error::Result,
    node::Policy,
    settings::{Config, Limit, ROWS, memory::MemoryLimit},
};

/// The flags of `serve`.
#[derive(Debug)]
pub(super) struct ServeFlags(ArgMatches);

impl ServeFlags {
    /// Returns the validated settings.
    pub(super) fn config(&self) -> Result<Config> {
        let config = Config::from_flags(&self.0)?;
        config.users.read()?;
        Ok(config)
    }
}

impl Args for ServeFlags {
    fn augment_args(command: Command) -> Command {
        command.args(
            ROWS.iter().map(|row| {
                row.arg.clone().help_heading(row.section.heading()).hide_short_help(!row.is_common)
            }),
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServeFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(ServeFlags(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

/// The flags of `serve` that `crash-test` passes on to its servers.
#[derive(Debug)]
pub(super) struct LimitFlags {
    pub(super) max_memory: Option<MemoryLimit>,
    pub(super) max_items: Option<Limit>,
    pub(super) eviction: Option<Policy>,
}

impl Args for LimitFlags {
    fn augment_args(command: Command) -> Command {
        let rows = ROWS.iter().filter(|row| ["max-memory", "max-items", "eviction"].contains(&row.name));
        command.args(rows.map(|row| row.arg.clone()))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for LimitFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(LimitFlags {
            max_memory: matches.get_one("max-memory").copied(),
            max_items: matches.get_one("max-items").copied(),
            eviction: matches.get_one("eviction").copied(),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

#[cfg(test)]
mod tests;
