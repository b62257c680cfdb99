//! `cjson.decode`.

use mlua::{Lua, Result, Value};

use super::Options;
use crate::resp::{
    lua::{guard::Guard, library::wrong},
    wire::number,
};

pub(super) fn decode(lua: &Lua, guard: &Guard, text: &[u8], options: Options) -> Result<Value> {
    let mut decoder = Decoder { lua, guard, text, at: 0, options };
    let value = decoder.value(0)?;
    if decoder.peek().is_some() { decoder.expected("the end") } else { Ok(value) }
}

struct Decoder<'a> {
    lua: &'a Lua,
    guard: &'a Guard,
    text: &'a [u8],
    at: usize,
    options: Options,
}

impl Decoder<'_> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at += self.guard.span(&self.text[self.at..], |byte| b" \t\r\n".contains(byte));
        self.text.get(self.at).copied()
    }

    /// Skips this byte if it comes next.
    fn takes(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    fn expected<T>(&mut self, what: &str) -> Result<T> {
        let found = match self.peek() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b',') => "T_COMMA",
            Some(b':') => "T_COLON",
            Some(b'"') => "T_STRING",
            Some(b'0'..=b'9') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        self.found(what, found)
    }

    fn found<T>(&self, what: &str, found: &str) -> Result<T> {
        wrong(format!("Expected {what} but found {found} at character {}", self.at + 1))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.guard.check()?;
        match self.peek() {
            Some(b'[' | b'{') if depth == self.options.decode_depth => wrong(format!(
                "Found too many nested data structures ({}) at character {}",
                depth + 1,
                self.at + 1
            )),
            Some(b'[') => self.table(b']', depth + 1),
            Some(b'{') => self.table(b'}', depth + 1),
            Some(b'"') => self.string(),
            _ => self.word(),
        }
    }

    fn table(&mut self, end: u8, depth: usize) -> Result<Value> {
        self.at += 1;
        let (table, mut count) = (self.lua.create_table()?, 0);
        while !self.takes(end) {
            if count > 0 && !self.takes(b',') {
                return self.expected(if end == b']' { "comma or array end" } else { "comma or object end" });
            }
            count += 1;
            if end == b']' {
                table.raw_seti(count, self.value(depth)?)?;
                continue;
            }
            let key =
                if self.peek() == Some(b'"') { self.string() } else { self.expected("object key string") }?;
            if !self.takes(b':') {
                return self.expected("colon");
            }
            table.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    /// A number, `true`, `false` or `null`.
    fn word(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let word =
            &rest[..self.guard.span(rest, |byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte))];
        let digits = word.strip_prefix(b"-").unwrap_or(word);
        let is_valid = !matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..])
            && digits.first().is_some_and(u8::is_ascii_digit);
        let value = match word {
            b"true" | b"false" => Some(Value::Boolean(word == b"true")),
            b"null" => Some(Value::NULL),
            [b'.', ..] => None,
            _ if !is_valid && !self.options.decodes_invalid_numbers => None,
            _ if digits.eq_ignore_ascii_case(b"nan") => Some(Value::Number(f64::NAN)),
            _ => number::float(word).map(Value::Number),
        };
        let Some(value) = value else { return self.expected("value") };
        self.at += word.len();
        Ok(value)
    }

    fn string(&mut self) -> Result<Value> {
        let mut bytes = Vec::new();
        self.at += 1;
        loop {
            self.guard.check()?;
            let rest = &self.text[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            bytes.extend_from_slice(&rest[..plain]);
            self.at += plain;
            match rest[plain..] {
                [b'"', ..] => break,
                [b'\\', b'u', ..] => {
                    let Some(char) = self.unicode() else {
                        return self.found("value", "invalid unicode escape code");
                    };
                    bytes.extend(char.encode_utf8(&mut [0; 4]).as_bytes());
                }
                [b'\\', letter, ..]
                    if let Some(number) = b"\"\\/bfnrt".iter().position(|known| *known == letter) =>
                {
                    bytes.push(b"\"\\/\x08\x0c\n\r\t"[number]);
                    self.at += 2;
                }
                [b'\\', ..] => return self.found("value", "invalid escape code"),
                _ => return self.found("value", "unexpected end of string"),
            }
        }
        self.at += 1;
        self.lua.create_string(bytes).map(Value::String)
    }

    /// One `\uXXXX`, or a surrogate pair.
    fn unicode(&mut self) -> Option<char> {
        let unit = |escape: &[u8]| {
            let digits = escape.strip_prefix(b"\\u")?.get(..4)?;
            digits.iter().try_fold(0, |all, digit| Some(all << 4 | char::from(*digit).to_digit(16)? as u16))
        };
        let char = char::decode_utf16(self.text[self.at..].chunks(6).map_while(unit)).next()?.ok()?;
        self.at += 6 * char.len_utf16();
        Some(char)
    }
}
