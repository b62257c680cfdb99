//! Chooses the form of a value for a client: the stored bytes if it accepts their coding, else the decompressed value (RFC 9110,
//! sections 8.4, 8.8.3 and 12.5.3).
//!
//! The two forms have different ETags, `"17"` and `"17-zstd"`. A condition may use either: both mean version 17. Every reply with
//! a value has `Vary: Accept-Encoding`.
//!
//! A client without Accept-Encoding gets the decompressed value: few such clients can decompress it.

use axum::http::{HeaderMap, HeaderValue, header};

use crate::{
    error::{Code, Error, Result},
    node::{Codec, Entry},
};

/// Separates the version from the coding in an ETag.
const SEPARATOR: &str = "-";
/// The weight of a coding that is neither listed nor excluded: acceptable, with the lowest priority.
const UNLISTED: u16 = 1;

/// The form of a value: `None` is the original value, `Some` the compressed one.
pub(crate) type Form = Option<Codec>;

/// The form for this client.
///
/// # Errors
/// `NotAcceptable` if it excludes the plain form and does not accept the stored one.
pub(crate) fn choose(request: &HeaderMap, stored: Form) -> Result<Form> {
    let wanted = Wanted::of(request);
    let plain = wanted.identity();
    let coded = stored.map_or(0, |codec| wanted.coding(codec));
    match (coded, plain) {
        (0, 0) => Err(Error::new(
            Code::NotAcceptable,
            format!(
                "accept-encoding excludes every available form, available=identity{}",
                stored.map_or(String::new(), |codec| format!(",{}", codec.as_str()))
            ),
        )),
        (coded, plain) if coded > 0 && coded >= plain => Ok(stored),
        _ => Ok(None),
    }
}

/// Says that the form depends on the request.
pub(crate) fn put_vary(map: &mut HeaderMap) {
    map.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
}

/// The length of a value in this form, in bytes.
pub(crate) fn len(entry: &Entry, form: Form) -> usize {
    if form.is_some() { entry.stored_len() } else { entry.value_len() }
}

/// The ETag of a version in a form.
pub(crate) fn etag(version: u64, form: Form) -> HeaderValue {
    let (separator, coding) = form.map_or(("", ""), |codec| (SEPARATOR, codec.as_str()));
    let text = ["\"", itoa::Buffer::new().format(version), separator, coding, "\""].concat();
    HeaderValue::try_from(text).expect("digits and letters in quotes are a valid header")
}

/// The version in an ETag of this server, in any form. `None` for other tags, such as `007`.
pub(crate) fn version_of(tag: &[u8]) -> Option<u64> {
    let codings = [Codec::Zstd, Codec::Gzip].map(|codec| codec.as_str().as_bytes());
    let digits = match tag.iter().position(|b| SEPARATOR.as_bytes().contains(b)) {
        Some(at) if codings.contains(&&tag[at + 1..]) => &tag[..at],
        Some(_) => return None,
        None => tag,
    };
    let plain = digits.first()? != &b'0' && digits.iter().all(u8::is_ascii_digit);
    plain.then(|| std::str::from_utf8(digits).ok()?.parse().ok())?
}

/// The weights in Accept-Encoding, in thousandths; 0 excludes a coding. Malformed elements are ignored.
#[derive(Default)]
struct Wanted {
    given: bool,
    identity: Option<u16>,
    zstd: Option<u16>,
    gzip: Option<u16>,
    any: Option<u16>,
}

impl Wanted {
    fn of(request: &HeaderMap) -> Wanted {
        let mut wanted = Wanted::default();
        for line in request.get_all(header::ACCEPT_ENCODING) {
            wanted.given = true;
            let Ok(text) = line.to_str() else { continue };
            for (coding, weight) in text.split(',').filter_map(element) {
                let known = match coding.to_ascii_lowercase().as_str() {
                    "identity" => &mut wanted.identity,
                    "zstd" => &mut wanted.zstd,
                    // `x-gzip` is an older name for the same coding.
                    "gzip" | "x-gzip" => &mut wanted.gzip,
                    "*" => &mut wanted.any,
                    _ => continue,
                };
                *known = Some(weight);
            }
        }
        wanted
    }

    fn identity(&self) -> u16 {
        if !self.given { 1000 } else { self.identity.or(self.any).unwrap_or(UNLISTED) }
    }

    fn coding(&self, codec: Codec) -> u16 {
        let listed = match codec {
            Codec::Zstd => self.zstd,
            Codec::Gzip => self.gzip,
        };
        listed.or(self.any).unwrap_or(0)
    }
}

/// `gzip`, `gzip;q=0.5`; an element may be empty.
fn element(text: &str) -> Option<(&str, u16)> {
    let (coding, weight) = match text.split_once(';') {
        None => (text, 1000),
        Some((coding, parameter)) => {
            let (name, value) = parameter.split_once('=')?;
            if !name.trim().eq_ignore_ascii_case("q") {
                return None;
            }
            (coding, weight(value.trim())?)
        }
    };
    Some((coding.trim(), weight)).filter(|(coding, _)| !coding.is_empty())
}

/// `0`, `1`, `0.5`: at most three digits after the point.
fn weight(text: &str) -> Option<u16> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    if part.len() > 3 || !part.bytes().all(|b| b.is_ascii_digit()) || !matches!(whole, "0" | "1") {
        return None;
    }
    let thousandths: u16 = format!("{whole}{part:0<3}").parse().ok()?;
    (thousandths <= 1000).then_some(thousandths)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of a value stored by zstd, by gzip, and as it is.
    type OfEach = [Result<Form, Code>; 3];

    fn chosen(accept: &[&str], stored: Form) -> Result<Form, Code> {
        let mut map = HeaderMap::new();
        for line in accept {
            map.append(header::ACCEPT_ENCODING, HeaderValue::from_str(line).unwrap());
        }
        choose(&map, stored).map_err(|e| e.code())
    }

    #[test]
    fn the_stored_form_goes_to_those_who_accept_it_and_like_it_no_less() {
        let (zstd, gzip) = (Some(Codec::Zstd), Some(Codec::Gzip));
        let none = Err(Code::NotAcceptable);
        let table: [(&[&str], OfEach); 22] = [
            (&[], [Ok(None), Ok(None), Ok(None)]),
            (&[""], [Ok(None), Ok(None), Ok(None)]),
            (&["zstd"], [Ok(zstd), Ok(None), Ok(None)]),
            (&["gzip"], [Ok(None), Ok(gzip), Ok(None)]),
            (&["X-GZip"], [Ok(None), Ok(gzip), Ok(None)]),
            (&["gzip, deflate, br, zstd"], [Ok(zstd), Ok(gzip), Ok(None)]),
            (&["gzip", "zstd"], [Ok(zstd), Ok(gzip), Ok(None)]),
            (&["*"], [Ok(zstd), Ok(gzip), Ok(None)]),
            (&["*;q=0"], [none, none, none]),
            (&["identity"], [Ok(None), Ok(None), Ok(None)]),
            (&["identity;q=0"], [none, none, none]),
            (&["identity;q=0, *"], [Ok(zstd), Ok(gzip), none]),
            (&["identity;q=0, gzip"], [none, Ok(gzip), none]),
            (&["gzip, *;q=0"], [none, Ok(gzip), none]),
            (&["identity, *;q=0"], [Ok(None), Ok(None), Ok(None)]),
            (&["zstd;q=0, *"], [Ok(None), Ok(gzip), Ok(None)]),
            (&["zstd;q=0.5, gzip;q=0"], [Ok(zstd), Ok(None), Ok(None)]),
            (&["zstd;q=0.5, identity"], [Ok(None), Ok(None), Ok(None)]),
            (&["zstd;q=0.5, identity;q=0.5"], [Ok(zstd), Ok(None), Ok(None)]),
            (&[" zstd ; Q = 0.001 ,, "], [Ok(zstd), Ok(None), Ok(None)]),
            (&["zstd;q=2, gzip;q=0.1234"], [Ok(None), Ok(None), Ok(None)]),
            (&["zstd;level=3, gzip;q=, ;q=1"], [Ok(None), Ok(None), Ok(None)]),
        ];
        for (accept, wanted) in table {
            assert_eq!([zstd, gzip, None].map(|stored| chosen(accept, stored)), wanted, "{accept:?}");
        }
    }

    #[test]
    fn a_weight_has_three_digits_at_most() {
        for (text, wanted) in
            [("1", 1000), ("0", 0), ("0.", 0), ("1.000", 1000), ("0.5", 500), ("0.05", 50), ("0.999", 999)]
        {
            assert_eq!(weight(text), Some(wanted), "{text}");
        }
        for text in ["", "2", "1.001", "0.1234", "-1", ".5", "0.x", "00"] {
            assert_eq!(weight(text), None, "{text}");
        }
    }

    #[test]
    fn every_form_of_a_version_has_its_own_tag_and_all_of_them_name_it() {
        let tags = [None, Some(Codec::Zstd), Some(Codec::Gzip)].map(|form| etag(17, form));
        assert_eq!(tags, ["\"17\"", "\"17-zstd\"", "\"17-gzip\""]);
        for tag in &tags {
            assert_eq!(
                version_of(
                    tag.as_bytes().trim_ascii().strip_prefix(b"\"").unwrap().strip_suffix(b"\"").unwrap()
                ),
                Some(17)
            );
        }
        for tag in ["", "-", "17-", "-zstd", "17-br", "17-zstd-gzip", "17_zstd", "017-zstd", "17-ZSTD"] {
            assert_eq!(version_of(tag.as_bytes()), None, "{tag}");
        }
    }
}
