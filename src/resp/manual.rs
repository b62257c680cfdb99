//! The page `/docs/redis`, in Markdown. It is rendered from the tables of commands, as are the lists in `COMPAT.md`.

use super::command::{missing::MISSING, row::Command, subcommand::SUBCOMMANDS, table::TABLE};
use crate::{
    name::{PRODUCT, REDIS_VERSION, VERSION},
    node::Node,
};

/// Makes the page available to the HTTP port, which does not import this protocol.
pub(crate) fn publish(node: &Node) {
    node.redis_manual.get_or_init(|| page);
}

fn page() -> String {
    format!(
        "# The Redis-compatible port\n\n\
         {PRODUCT} {VERSION} reports itself as Redis {REDIS_VERSION}. COMPAT.md in its sources lists where commands behave differently.\n\n\
         ## What is not here\n\n{}\n## Commands\n\n{}\n## Subcommands\n\n{}",
        missing(),
        commands(),
        subcommands(),
    )
}

/// The table of supported commands.
fn commands() -> String {
    let mut out = String::from("| group | command | since | what it does |\n| --- | --- | --- | --- |\n");
    let mut sorted: Vec<&Command> = TABLE.iter().collect();
    sorted.sort_by_key(|command| (command.group, command.name));
    out.extend(sorted.into_iter().map(|Command { group, name, since, summary, .. }| {
        let product = match &since[..2] {
            "0." => "Emberkeep",
            "9." => "Valkey",
            _ => "Redis",
        };
        format!("| {group} | `{}` | {product} {since} | {summary} |\n", name.to_uppercase())
    }));
    out
}

fn subcommands() -> String {
    let names: Vec<_> = SUBCOMMANDS
        .iter()
        .map(|(command, rows)| (*command, rows.iter().map(|row| row.name).collect::<Vec<_>>()))
        .collect();
    list(&names.iter().map(|(command, names)| (*command, &names[..])).collect::<Vec<_>>())
}

/// The list of refused commands, by reason.
pub(super) fn missing() -> String {
    list(MISSING)
}

fn list(items: &[(&str, &[&str])]) -> String {
    let line =
        |(label, names): &(&str, &[&str])| format!("* {label}: `{}`\n", names.join("` `").to_uppercase());
    items.iter().map(line).collect()
}
