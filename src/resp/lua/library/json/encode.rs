//! `cjson.encode`.

use mlua::{Result, Table, Value};

use super::Options;
use crate::resp::lua::{convert::as_number, guard::Guard, library::wrong};

pub(super) fn encode(value: &Value, options: Options, guard: &Guard) -> Result<Vec<u8>> {
    let mut encoder = Encoder { out: Vec::new(), options, guard };
    encoder.value(value, 0)?;
    Ok(encoder.out)
}

struct Encoder<'a> {
    out: Vec<u8>,
    options: Options,
    guard: &'a Guard,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        // A table may occur many times.
        self.guard.check_len(self.out.len())?;
        match value {
            _ if value.is_nil() || value.is_null() => self.out.extend(b"null"),
            Value::Boolean(is_true) => self.out.extend(if *is_true { "true" } else { "false" }.as_bytes()),
            _ if let Some(number) = as_number(value) => self.number(number)?,
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => return wrong(format!("Cannot serialise {}: type not supported", value.type_name())),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        if !number.is_finite() && !self.options.encodes_invalid_numbers {
            return wrong("Cannot serialise number: must not be NaN or Inf");
        }
        match number as i64 {
            whole
                if whole as f64 == number
                    && (1..10u64.pow(self.options.precision as u32)).contains(&whole.unsigned_abs()) =>
            {
                self.out.extend(itoa::Buffer::new().format(whole).as_bytes())
            }
            _ => self.out.extend(general(number, self.options.precision).as_bytes()),
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.out.push(b'"');
        for piece in text.chunks(1 << 16) {
            self.guard.check_len(self.out.len())?;
            for &byte in piece {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    8..=10 | 12 | 13 => self.out.extend([b'\\', b"btn fr"[usize::from(byte) - 8]]),
                    ..b' ' | 0x7f => self.out.extend(format!("\\u{byte:04x}").as_bytes()),
                    _ => self.out.push(byte),
                }
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > self.options.encode_depth {
            return wrong(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        let len = self.array_len(table)?;
        let mut separator = if len > 0 { b'[' } else { b'{' };
        if len > 0 {
            for at in 1..=len {
                self.out.push(std::mem::replace(&mut separator, b','));
                self.value(&table.raw_get(at)?, depth)?;
            }
        } else {
            table.for_each(|key: Value, value: Value| {
                self.out.push(std::mem::replace(&mut separator, b','));
                self.key(&key)?;
                self.value(&value, depth)
            })?;
        }
        self.out.extend(Some(separator).filter(|unused| *unused == b'{'));
        self.out.push(if len > 0 { b']' } else { b'}' });
        Ok(())
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match key {
            Value::String(text) => self.string(&text.as_bytes())?,
            _ if let Some(number) = as_number(key) => {
                self.out.push(b'"');
                self.number(number)?;
                self.out.push(b'"');
            }
            _ => {
                return wrong(format!(
                    "Cannot serialise {}: table key must be a number or string",
                    key.type_name()
                ));
            }
        }
        self.out.push(b':');
        Ok(())
    }

    /// The length of a table as an array; 0 if it is an object. An empty table is an object.
    fn array_len(&self, table: &Table) -> Result<usize> {
        let (mut last, mut count) = (0, 0usize);
        for pair in table.pairs::<Value, bool>() {
            self.guard.check()?;
            let Value::Integer(index @ 1..) = pair?.0 else { return Ok(0) };
            (last, count) = (last.max(index as usize), count + 1);
        }
        let Options { sparse_ratio, sparse_safe, converts_sparse, .. } = self.options;
        match sparse_ratio > 0 && last > sparse_safe.max(count * sparse_ratio) {
            false => Ok(last),
            true if converts_sparse => Ok(0),
            true => wrong("Cannot serialise table: excessively sparse array"),
        }
    }
}

/// Formats a number like `%.*g` in C.
fn general(number: f64, precision: usize) -> String {
    let scientific = format!("{number:.*e}", precision - 1);
    let Some((mantissa, power)) = scientific.split_once('e') else { return scientific.to_ascii_lowercase() };
    let power: i32 = power.parse().expect("Rust writes a number");
    let trimmed = |digits: &str| match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => digits.to_owned(),
    };
    match (-4..precision as i32).contains(&power) {
        true => trimmed(&format!("{number:.*}", (precision as i32 - 1 - power) as usize)),
        false => format!("{}e{power:+03}", trimmed(mantissa)),
    }
}
