//! Compares the generated parts of `COMPAT.md` with the tables of commands. With `BLESS=1` in its environment the test writes
//! them.

#![expect(clippy::disallowed_methods, reason = "a file of the sources, and no data")]

use std::{collections::BTreeMap, fs, path::Path};

use super::{command::table::TABLE, manual::missing};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/COMPAT.md");

/// `text` with `content` between the marks of this name.
fn replaced(text: &str, name: &str, content: &str) -> String {
    let (begin, end) = (format!("<!-- {name} -->\n"), format!("<!-- /{name} -->"));
    let from = text.find(&begin).expect("the file has the mark") + begin.len();
    let to = from + text[from..].find(&end).expect("the file has the closing mark");
    format!("{}{content}{}", &text[..from], &text[to..])
}

/// The names of the supported commands, by group. `/docs/redis` has their descriptions.
fn commands() -> String {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for command in TABLE.iter() {
        groups.entry(command.group).or_default().push(command.name);
    }
    let line = |(group, mut names): (&str, Vec<&str>)| {
        names.sort_unstable();
        format!("* {group}: `{}`\n", names.join("` `").to_uppercase())
    };
    groups.into_iter().map(line).collect()
}

#[test]
fn compat_md_says_what_the_tables_say() {
    let path = Path::new(FILE);
    let text = fs::read_to_string(path).unwrap();
    let mut right = text.clone();
    for (name, content) in [("commands", commands()), ("missing", missing())] {
        right = replaced(&right, name, &content);
    }
    if std::env::var_os("BLESS").is_some() {
        fs::write(path, &right).unwrap();
        return;
    }
    assert!(text == right, "COMPAT.md differs from the tables: BLESS=1 cargo test --lib compat_md writes it");
}
