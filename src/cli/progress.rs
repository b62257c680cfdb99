//! The progress of a backup or a restore on stderr: a bar on a terminal, else a line every few seconds.

use std::{
    cell::Cell,
    io::{self, IsTerminal, Write},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};

use crate::{config::units::show_bytes, name, tool::backup::Event};

const LINE_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Bar {
    bar: ProgressBar,
    /// The age of the bar at the last line. `None`: no lines are written.
    line_at: Cell<Option<Duration>>,
}

impl Bar {
    pub fn new(is_quiet: bool) -> Bar {
        let is_drawn = !is_quiet && io::stderr().is_terminal();
        let bar = if is_drawn { ProgressBar::no_length() } else { ProgressBar::hidden() };
        if is_drawn {
            bar.enable_steady_tick(Duration::from_millis(200));
        }
        Bar { bar, line_at: Cell::new((!is_quiet && !is_drawn).then_some(Duration::ZERO)) }
    }

    /// A closed stderr must not stop the work, so errors are ignored.
    pub fn show(&self, event: Event<'_>) {
        let bar = &self.bar;
        match event {
            Event::Stage(what, bytes) => {
                let template = if bytes.is_some() {
                    "{msg} {wide_bar} {bytes}/{total_bytes}, {eta} left"
                } else {
                    "{spinner} {msg}: {bytes}"
                };
                bar.set_style(ProgressStyle::with_template(template).expect("a valid template"));
                bar.set_message(what.to_owned());
                bar.set_length(bytes.unwrap_or(0));
                bar.set_position(0);
                bar.reset_eta();
            }
            Event::At { stage, .. } => {
                bar.set_position(stage);
                if self.line_at.get().is_some_and(|at| bar.elapsed() >= at + LINE_EVERY) {
                    self.line_at.set(Some(bar.elapsed()));
                    let of = bar
                        .length()
                        .filter(|len| *len > 0)
                        .map_or_else(String::new, |len| format!(" of {}", show_bytes(len)));
                    writeln!(io::stderr(), "{}: {}{of}", bar.message(), show_bytes(stage)).ok();
                }
            }
            Event::Retry(why) => {
                bar.suspend(|| drop(writeln!(io::stderr(), "{}: {why}; trying again", name::PRODUCT)))
            }
        }
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
