//! The layout of the help: commands are grouped by task, and long lines are wrapped.

use clap::{Command, CommandFactory};

use super::args::Args;

const WIDTH: usize = 100;
/// Each task and its commands, the most common first.
const TASKS: [(&str, &[&str]); 6] = [
    ("Run a server", &["serve", "dev", "redis-server", "config", "doctor"]),
    ("Operate a running server", &["status", "health", "key", "cluster", "replication", "promote"]),
    ("Back up and move data", &["backup", "restore", "import", "export", "go-back"]),
    ("Examine and repair files", &["wal", "snapshot", "inspect"]),
    ("Test and measure", &["bench", "crash-test", "crash-explore"]),
    ("Set up your shell", &["completions", "man"]),
];
/// To fit a screen, `-h` describes the commands of this many tasks, and only names the others.
const COMMON_TASKS: usize = 2;

/// Returns the command line with grouped help. Clap has only one list of commands, so that list is hidden.
pub(super) fn command() -> Command {
    let command = Args::command();
    let examples = command.get_before_long_help().map(ToString::to_string).unwrap_or_default();
    let (short, long) = (tasks(&command, COMMON_TASKS), examples + "\n" + &tasks(&command, TASKS.len()));
    command
        .mut_subcommands(|command| command.hide(true))
        .override_usage("emberkeep [OPTIONS]\n       emberkeep <COMMAND>")
        .help_template("{about}\n\n{usage-heading} {usage}\n\n{before-help}{all-args}{after-help}")
        .before_help(short)
        .before_long_help(long)
}

/// Lists the commands of all tasks, with descriptions for the first `described` tasks.
fn tasks(root: &Command, described: usize) -> String {
    let mut text = String::new();
    for (task, names) in &TASKS[..described] {
        let rows =
            String::from_iter(names.iter().map(|name| format!("  {name:13}  {}\n", about(root, name))));
        text += &format!("{task}:\n{rows}\n");
    }
    text.extend(TASKS[described..].iter().map(|(task, names)| format!("{task}: {}\n", names.join(", "))));
    text.trim_end().to_owned()
}

fn about(root: &Command, name: &str) -> String {
    root.find_subcommand(name)
        .and_then(Command::get_about)
        .expect("each command has a description")
        .to_string()
}

/// Wraps the long lines of a help text, and keeps its columns.
pub(super) fn wrapped(help: &str) -> String {
    let is_prose = |line: &&str| !line.is_empty() && !line.starts_with(' ');
    let (mut lines, mut text) = (help.lines().peekable(), String::new());
    while let Some(first) = lines.next() {
        let mut line = first.to_owned();
        if is_prose(&first) && first.len() > WIDTH {
            // The rest of the paragraph is filled again, so that long and short lines do not alternate.
            while let Some(next) = lines.next_if(is_prose) {
                line = line + " " + next;
            }
        }
        let indent = text_column(first);
        while let Some(at) = line_break(&line, indent) {
            text.extend([line[..at].trim_end(), "\n"]);
            line = " ".repeat(indent) + line[at..].trim_start();
        }
        text.extend([&line, "\n"]);
    }
    text
}

/// Returns the column at which a line continues: that of the description after a name, or else the line's own indentation.
fn text_column(line: &str) -> usize {
    let text = line.trim_start();
    if text.starts_with(|c: char| c.is_ascii_digit()) && text != line {
        // The gaps between exit codes are not columns.
        return line.len() - text.len() + 2;
    }
    line.len() - text.split_once("  ").map_or(text, |(_, description)| description.trim_start()).len()
}

/// Returns the last space at which a long line can break. A flag at the start of a line would look like its definition.
fn line_break(line: &str, indent: usize) -> Option<usize> {
    let can_break = |at: &usize| {
        matches!(line.as_bytes()[*at..], [b' ', next, ..] if next != b'-')
            && !line[..*at].ends_with("[default:")
    };
    if line.len() > WIDTH { (indent + 1..=WIDTH).rfind(can_break) } else { None }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_command_belongs_to_one_task() {
        let root = Args::command();
        let mut commands = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        let mut grouped = TASKS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(commands, grouped);
    }

    #[test]
    fn every_help_fits_the_width_and_keeps_its_words() {
        fn check(command: &mut Command) {
            for help in [command.render_help().to_string(), command.render_long_help().to_string()] {
                let text = wrapped(&help);
                assert_eq!(text.lines().find(|line| line.len() > WIDTH), None);
                assert!(text.split_whitespace().eq(help.split_whitespace()), "{text}");
                // A wrapped example could not be pasted into a shell.
                assert_eq!(
                    help.lines().find(|line| line.starts_with("  emberkeep ") && !text.contains(line)),
                    None
                );
            }
            command.get_subcommands_mut().for_each(check);
        }
        check(&mut command());
        // `redis-server` prints its help without clap.
        assert!(crate::cli::redis_server::USAGE.lines().all(|line| line.len() <= WIDTH));
    }

    #[test]
    fn a_description_continues_in_its_column_and_not_with_a_flag() {
        let word = "é".repeat(42);
        assert_eq!(
            wrapped(&format!("  --to  {word} with --from")),
            format!("  --to  {word}\n        with --from\n")
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]
    fn command_line_md_says_what_the_commands_say() {
        const MARK: &str = "<!-- The rest is generated from the commands. -->\n";
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/command-line.md");
        let (text, root) = (fs::read_to_string(path).unwrap(), Args::command());
        let mut right = text.split_once(MARK).expect("the page has the mark").0.to_owned() + MARK;
        for (task, names) in TASKS {
            right += &format!("\n## {task}\n\n");
            for name in names {
                let actions = root.find_subcommand(name).unwrap().get_subcommands().map(Command::get_name);
                let usage = format!("{name} {}", Vec::from_iter(actions).join("|"));
                right += &format!("* `{}`: {}.\n", usage.trim_end(), about(&root, name));
            }
        }
        if std::env::var_os("BLESS").is_some() {
            return fs::write(path, &right).unwrap();
        }
        assert!(
            text == right,
            "docs/command-line.md is out of date: BLESS=1 cargo test --lib command_line_md writes it"
        );
    }
}
