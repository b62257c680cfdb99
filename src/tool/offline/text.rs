//! Columns, keys and names for people and for JSON.

use serde_json::{Map, Value};

use crate::text::{Text, encode64};

/// Rows in columns as wide as their content, two spaces apart. Columns of numbers are right-aligned.
pub(super) fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        rows.iter().map(|row| row[column].chars().count()).chain([head[column].len()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let is_number = |cell: &String| cell == "-" || cell.bytes().all(|b| b.is_ascii_digit());
    let right: Vec<bool> = (0..head.len()).map(|c| rows.iter().all(|row| is_number(&row[c]))).collect();
    let mut out = String::new();
    let head: Vec<String> = head.iter().map(|name| (*name).to_owned()).collect();
    for row in std::iter::once(&head).chain(rows) {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = widths[column];
            let cell = if right[column] { format!("{cell:>width$}") } else { format!("{cell:<width$}") };
            line += &cell;
            line += "  ";
        }
        out += line.trim_end();
        out += "\n";
    }
    out
}

/// Bytes for a terminal: as text with control characters escaped, or as base64url if they are not UTF-8.
pub(super) fn format_bytes(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.escape_debug().to_string(),
        Err(_) => format!("base64:{}", encode64(bytes)),
    }
}

/// A key, with its namespace if that is not 0.
pub(super) fn shown_key(namespace: u16, key: &[u8]) -> String {
    if namespace == 0 { format_bytes(key) } else { format!("{namespace}:{}", format_bytes(key)) }
}

/// Puts bytes into an object: as text under `name`, or in base64url under `name` with the suffix 64 if they are not
/// UTF-8.
pub(super) fn put_bytes(object: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match Text::from(bytes) {
        Text::Plain(text) => object.insert(name.to_owned(), text.into()),
        Text::Encoded(text) => object.insert(format!("{name}64"), text.into()),
    };
}

/// Counts with a word that fits: `1 key`, `2 keys`, `0 flushes`.
pub(super) fn count(n: u64, word: &str) -> String {
    match word.strip_suffix("ry") {
        _ if n == 1 => format!("{n} {word}"),
        Some(stem) => format!("{n} {stem}ries"),
        None if word.ends_with("sh") => format!("{n} {word}es"),
        None => format!("{n} {word}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_could_move_the_cursor_is_escaped() {
        assert_eq!(format_bytes(b"a\x1b[2Jb\n"), "a\\u{1b}[2Jb\\n");
        assert_eq!(format_bytes(&[0xff, 0]), "base64:_wA");
    }

    #[test]
    fn counts_have_a_word_that_fits() {
        let told =
            [count(1, "key"), count(2, "key"), count(0, "flush"), count(1, "entry"), count(2, "entry")];
        assert_eq!(told, ["1 key", "2 keys", "0 flushes", "1 entry", "2 entries"]);
    }

    #[test]
    fn columns_are_as_wide_as_their_content() {
        let rows = [vec!["a".into(), "7".into()], vec!["bcd".into(), "1234".into()]];
        assert_eq!(table(&["name", "n"], &rows), "name     n\na        7\nbcd   1234\n");
    }
}
