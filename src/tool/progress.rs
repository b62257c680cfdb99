//! The progress of a tool on stderr: a bar on a terminal, else a line every few seconds. A closed stderr does not stop the work.

use std::{
    cell::Cell,
    io::{self, IsTerminal, Write},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};

use crate::{name, settings::units::show_bytes};

const LINE_EVERY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Bytes,
    Keys,
}

#[derive(Debug)]
pub(crate) struct Bar {
    bar: ProgressBar,
    unit: Unit,
    /// The age of the bar at the last line. `None`: no lines are written.
    line_at: Cell<Option<Duration>>,
}

impl Bar {
    pub(crate) fn new(unit: Unit, is_quiet: bool) -> Bar {
        let is_drawn = !is_quiet && io::stderr().is_terminal();
        let bar = if is_drawn { ProgressBar::no_length() } else { ProgressBar::hidden() };
        Bar { bar, unit, line_at: Cell::new((!is_quiet && !is_drawn).then_some(Duration::ZERO)) }
    }

    /// Begins a part of the work, of which `done` is done already.
    pub(crate) fn stage(&self, what: &str, done: u64, total: Option<u64>) {
        let template = match (self.unit, total) {
            (Unit::Bytes, Some(_)) => "{msg} {wide_bar} {bytes}/{total_bytes}, {eta} left",
            (Unit::Bytes, None) => "{spinner} {msg}: {bytes}",
            (Unit::Keys, Some(_)) => "{msg} {wide_bar} {pos}/{len} keys, {eta} left",
            (Unit::Keys, None) => "{spinner} {msg}: {pos} keys",
        };
        let bar = &self.bar;
        bar.set_style(ProgressStyle::with_template(template).expect("a valid template"));
        bar.set_message(what.to_owned());
        bar.set_length(total.unwrap_or(0));
        bar.set_position(done);
        bar.reset_eta();
        if !bar.is_hidden() {
            bar.enable_steady_tick(Duration::from_millis(200));
        }
    }

    pub(crate) fn at(&self, done: u64) {
        let bar = &self.bar;
        bar.set_position(done);
        if self.line_at.get().is_some_and(|at| bar.elapsed() >= at + LINE_EVERY) {
            self.line_at.set(Some(bar.elapsed()));
            let show =
                |count| if self.unit == Unit::Bytes { show_bytes(count) } else { format!("{count} keys") };
            let of = bar
                .length()
                .filter(|len| *len > 0)
                .map_or_else(String::new, |len| format!(" of {}", show(len)));
            writeln!(io::stderr(), "{}: {}{of}", bar.message(), show(done)).ok();
        }
    }

    /// Reports the progress of a read whose total length only the reader knows.
    pub(crate) fn reading(&self, done: u64, total: u64) {
        if self.bar.length() != Some(total) {
            self.stage("reading", done, Some(total));
        }
        self.at(done);
    }

    /// Reports an event, on a line of its own.
    pub(crate) fn say(&self, text: &str) {
        self.bar.suspend(|| say(text));
    }
}

/// Reports an event of a tool that has no bar.
pub(crate) fn say(text: impl std::fmt::Display) {
    writeln!(io::stderr(), "{}: {text}", name::PRODUCT).ok();
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
