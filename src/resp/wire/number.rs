//! Numbers in arguments and values, parsed as strictly as in redis-server, and formatted as there.

/// A decimal integer in its only valid form: no plus, no spaces, no leading zeros.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let plain = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    plain.then(|| std::str::from_utf8(text).ok()?.parse().ok())?
}

/// A floating-point number: decimal, with or without an exponent, or an infinity. Or a hexadecimal integer.
pub(crate) fn float(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if let Some(digits) = unsigned.strip_prefix("0x").or(unsigned.strip_prefix("0X")) {
        let plain = digits.starts_with(|c: char| c.is_ascii_hexdigit());
        let number = plain.then(|| u64::from_str_radix(digits, 16).ok())?? as f64;
        return Some(if text.starts_with('-') { -number } else { number });
    }
    let infinite = ["inf", "infinity"].iter().any(|name| unsigned.eq_ignore_ascii_case(name));
    let plain = unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.');
    (infinite || plain).then(|| text.parse().ok())?
}

/// A score or a coordinate: as [`float`], but not hexadecimal, nor too large or too small for 64 bits.
pub(crate) fn double(text: &[u8]) -> Option<f64> {
    let number = float(text).filter(|_| !text.iter().any(|byte| matches!(byte, b'x' | b'X')))?;
    let digits = || text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    let is_lost = (number.is_infinite() || number == 0.0) && digits().any(|byte| matches!(byte, b'1'..=b'9'));
    (!is_lost).then_some(number)
}

/// The integer that a float is written as, if it is one.
pub(crate) fn as_integer(number: f64) -> Option<i64> {
    let is_whole = number.abs() <= (i64::MAX / 2) as f64 && number as i64 as f64 == number;
    (is_whole && (number != 0.0 || number.is_sign_positive())).then_some(number as i64)
}

/// The shortest digits that mean this number, with an exponent where redis-server writes one.
pub(crate) fn format_double(number: f64) -> String {
    if let Some(integer) = as_integer(number) {
        return integer.to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, power)) = scientific.split_once('e') else { return scientific.to_ascii_lowercase() };
    let power: i32 = power.parse().expect("Rust writes a number");
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    // The power of ten of the last digit.
    let last = power + 1 - digits;
    let is_plain = if last >= 0 { power < digits + 7 } else { last > -7 || power.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{mantissa}e{power:+}") }
}

/// The sum of two numbers in its shortest form. Decimal numbers are added exactly, so that 0.1 and 0.2 are 0.3; redis-server
/// uses longer floats for that. `None` if either text is not a number.
pub(crate) fn add_floats(a: &[u8], b: &[u8]) -> Option<Result<String, NotFinite>> {
    let (x, y) = (float(a)?, float(b)?);
    if let (Some(a), Some(b)) = (Decimal::parse(a), Decimal::parse(b))
        && let Some(sum) = a.plus(b)
    {
        return Some(Ok(sum));
    }
    let sum = x + y;
    Some(if sum.is_finite() { Ok(rounded(sum)) } else { Err(NotFinite) })
}

/// The shortest decimal form with at most 17 digits after the point, as redis-server writes it.
fn rounded(number: f64) -> String {
    // The sign of zero is not written.
    let shortest = (number + 0.0).to_string();
    if shortest.split_once('.').is_none_or(|(_, fraction)| fraction.len() <= Decimal::SCALE_MAX) {
        return shortest;
    }
    let digits = format!("{number:.0$}", Decimal::SCALE_MAX);
    match digits.trim_end_matches('0').trim_end_matches('.') {
        "-0" => "0".to_owned(),
        digits => digits.to_owned(),
    }
}

/// The sum is infinite or NaN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotFinite;

/// A decimal number: its digits, and how many of them are after the point.
#[derive(Clone, Copy, Debug)]
struct Decimal {
    digits: i128,
    scale: u32,
}

impl Decimal {
    const SCALE_MAX: usize = 17;

    fn parse(text: &[u8]) -> Option<Decimal> {
        let text = std::str::from_utf8(text).ok()?;
        let (text, power) = match text.split_once(['e', 'E']) {
            Some((text, power)) => (text, power.parse::<i32>().ok().filter(|power| power.abs() <= 18)?),
            None => (text, 0),
        };
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let plain = whole.strip_prefix(['+', '-']).unwrap_or(whole).bytes().chain(fraction.bytes());
        let fits = fraction.len() <= Self::SCALE_MAX && whole.len() + fraction.len() <= 20;
        if !fits || !plain.clone().all(|b| b.is_ascii_digit()) || plain.count() == 0 {
            return None;
        }
        let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = fraction.len() as i32 - power;
        let digits = digits.checked_mul(10i128.checked_pow(scale.min(0).unsigned_abs())?)?;
        let scale = scale.max(0) as u32;
        (scale <= Self::SCALE_MAX as u32).then_some(Decimal { digits, scale })
    }

    fn plus(self, other: Decimal) -> Option<String> {
        let scale = self.scale.max(other.scale);
        let scaled = |d: Decimal| d.digits.checked_mul(10i128.checked_pow(scale - d.scale)?);
        let sum = scaled(self)?.checked_add(scaled(other)?)?;
        let one = 10i128.pow(scale);
        let sign = if sum < 0 { "-" } else { "" };
        let (whole, fraction) = (sum.abs() / one, sum.abs() % one);
        if fraction == 0 {
            return Some(format!("{sign}{whole}"));
        }
        let fraction = format!("{fraction:0width$}", width = scale as usize);
        Some(format!("{sign}{whole}.{}", fraction.trim_end_matches('0')))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_is_written_in_one_way() {
        assert_eq!(integer(b"0"), Some(0));
        assert_eq!(integer(b"-12"), Some(-12));
        assert_eq!(integer(b"9223372036854775807"), Some(i64::MAX));
        assert_eq!(integer(b"-9223372036854775808"), Some(i64::MIN));
        for text in ["", "-", "+1", "01", "-0", " 1", "1 ", "1.0", "9223372036854775808", "abc", "0x1"] {
            assert_eq!(integer(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn floats_are_added_as_people_do() {
        let table = [
            ("10.50", "0.1", "10.6"),
            ("0.1", "0.2", "0.3"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "-3", "0"),
            ("-0.5", "0.25", "-0.25"),
            ("1", "1.5", "2.5"),
            ("1e20", "1", "100000000000000000000"),
            ("9223372036854775806", "1.5e3", "9223372036854777306"),
            ("1", "25e-2", "1.25"),
            ("0x10", "-0X1", "15"),
            ("0", "1e-20", "0"),
            ("-1e-20", "0", "0"),
            ("0", "1.5e-16", "0.00000000000000015"),
        ];
        for (a, b, sum) in table {
            assert_eq!(add_floats(a.as_bytes(), b.as_bytes()), Some(Ok(sum.to_owned())), "{a} + {b}");
        }
        assert_eq!(add_floats(b"inf", b"1"), Some(Err(NotFinite)));
        assert_eq!(add_floats(b"1e308", b"1e308"), Some(Err(NotFinite)));
        for text in ["", "x", "1x", "nan", " 1", "1 ", "--1", "e5", "0x", "0x+1", "0xg"] {
            assert_eq!(add_floats(text.as_bytes(), b"1"), None, "{text}");
        }
    }
}
