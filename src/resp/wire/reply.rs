//! Encodes replies in RESP2 or RESP3.
//!
//! Commands choose the kind of a reply. Only this file knows its form in either version. Format:
//! <https://redis.io/docs/latest/develop/reference/protocol-spec/>.

use super::number::{as_integer, format_double};
use crate::node::reserve_resident;

/// The version of the protocol that a client has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proto {
    /// RESP2, the version of every new connection.
    Two,
    /// RESP3, with maps, sets, doubles and pushes.
    Three,
}

/// Writes replies, one after the other.
#[derive(Debug)]
pub(crate) struct Reply<'a> {
    out: &'a mut Vec<u8>,
    proto: Proto,
    /// Beyond this length, strings are no longer added.
    limit: usize,
}

fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect()
}

impl<'a> Reply<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>, proto: Proto) -> Reply<'a> {
        Reply { out, proto, limit: usize::MAX }
    }

    /// Limits what is written from now on to about `len` bytes; `None`: not at all.
    pub(crate) fn limit(&mut self, len: Option<usize>) {
        self.limit = len.map_or(usize::MAX, |len| self.out.len() + len);
    }

    /// Whether the limit is exceeded. The reply is incomplete then, and must be replaced.
    pub(crate) fn is_full(&self) -> bool {
        self.out.len() > self.limit
    }

    /// The bytes that are left up to the limit.
    pub(crate) fn room(&self) -> usize {
        self.limit.saturating_sub(self.out.len())
    }

    pub(crate) fn proto(&self) -> Proto {
        self.proto
    }

    /// Writes all further replies in this version.
    pub(crate) fn set_proto(&mut self, proto: Proto) {
        self.proto = proto;
    }

    pub(crate) fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// A status without line breaks.
    pub(crate) fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// An error: a code in upper case, and what is wrong. Line breaks become spaces.
    pub(crate) fn error(&mut self, text: &str) {
        self.error_bytes(text.as_bytes());
    }

    /// An [`error`](Self::error) of any bytes.
    pub(crate) fn error_bytes(&mut self, text: &[u8]) {
        self.line(b'-', &one_line(text));
    }

    /// A status of any bytes. Line breaks become spaces.
    pub(crate) fn simple_bytes(&mut self, text: &[u8]) {
        self.line(b'+', &one_line(text));
    }

    pub(crate) fn int(&mut self, number: i64) {
        self.number(b':', number);
    }

    /// A floating-point number, which RESP2 has as a string.
    pub(crate) fn double(&mut self, number: f64) {
        let mut write = |text: &str| match self.proto {
            Proto::Three if !self.is_full() => self.line(b',', text.as_bytes()),
            _ => self.bulk(text.as_bytes()),
        };
        match as_integer(number) {
            Some(integer) => write(itoa::Buffer::new().format(integer)),
            None => write(&format_double(number)),
        }
    }

    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        if self.is_full() {
            return;
        }
        self.number(b'$', bytes.len() as i64);
        self.raw(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Begins a string. The caller adds its `len` bytes, and then the returned ones.
    pub(crate) fn begin_bulk(&mut self, len: usize) -> &'static [u8] {
        self.number(b'$', len as i64);
        b"\r\n"
    }

    /// Several strings.
    pub(crate) fn bulks<const N: usize>(&mut self, texts: [&str; N]) {
        texts.into_iter().for_each(|text| self.bulk(text.as_bytes()));
    }

    /// A truth value, which RESP2 has as a number.
    pub(crate) fn boolean(&mut self, is_true: bool) {
        match self.proto {
            Proto::Two => self.int(is_true.into()),
            Proto::Three => self.line(b'#', if is_true { b"t" } else { b"f" }),
        }
    }

    /// An integer of any length. RESP2 has it as a string. Line breaks become spaces.
    pub(crate) fn big_number(&mut self, digits: &[u8]) {
        match self.proto {
            Proto::Two => self.bulk(&one_line(digits)),
            Proto::Three => self.line(b'(', &one_line(digits)),
        }
    }

    /// A text for people that may have several lines.
    pub(crate) fn verbatim(&mut self, text: &str) {
        self.verbatim_bytes(text.as_bytes());
    }

    /// A [`verbatim`](Self::verbatim) text of any bytes.
    pub(crate) fn verbatim_bytes(&mut self, text: &[u8]) {
        match self.proto {
            Proto::Two => self.bulk(text),
            Proto::Three => {
                self.number(b'=', text.len() as i64 + 4);
                self.out.extend_from_slice(b"txt:");
                self.out.extend_from_slice(text);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    /// No value.
    pub(crate) fn nil(&mut self) {
        self.out.extend_from_slice(match self.proto {
            Proto::Two => b"$-1\r\n",
            Proto::Three => b"_\r\n",
        });
    }

    /// No array.
    pub(crate) fn nil_array(&mut self) {
        self.out.extend_from_slice(match self.proto {
            Proto::Two => b"*-1\r\n",
            Proto::Three => b"_\r\n",
        });
    }

    /// A value or none.
    #[inline]
    pub(crate) fn bulk_or_nil(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.nil(),
        }
    }

    /// Begins an array of `len` elements.
    pub(crate) fn array(&mut self, len: usize) {
        self.number(b'*', len as i64);
    }

    /// Begins a map of `len` pairs.
    pub(crate) fn map(&mut self, len: usize) {
        match self.proto {
            Proto::Two => self.array(2 * len),
            Proto::Three => self.number(b'%', len as i64),
        }
    }

    /// Begins a set of `len` elements.
    pub(crate) fn set(&mut self, len: usize) {
        self.number(if self.proto == Proto::Two { b'*' } else { b'~' }, len as i64);
    }

    /// Begins a push message of `len` elements, which answers no request.
    pub(crate) fn push(&mut self, len: usize) {
        self.number(if self.proto == Proto::Two { b'*' } else { b'>' }, len as i64);
    }

    /// Puts something in front of all that follows the first `at` bytes, such as a length that was not known.
    pub(crate) fn prepend(&mut self, at: usize, write: impl FnOnce(&mut Reply<'_>)) {
        let end = self.out.len();
        write(self);
        let added = self.out.len() - end;
        self.out[at..].rotate_right(added);
    }

    /// Adds encoded replies.
    #[inline]
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        // With room for a line end, which would otherwise double the buffer.
        let len = bytes.len() + 2;
        if len > self.out.capacity() - self.out.len() {
            self.out.reserve(len);
            reserve_resident(self.out, len);
        }
        self.out.extend_from_slice(bytes);
    }

    /// Bytes that wait to be sent.
    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    /// Removes everything after the first `len` bytes.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.out.truncate(len);
    }

    fn number(&mut self, kind: u8, number: i64) {
        self.out.push(kind);
        self.out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(proto: Proto, write: impl Fn(&mut Reply<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, proto));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn numbers_are_written_as_the_standard_library_does() {
        for number in [0, 7, -7, 10, i64::MAX, i64::MIN, 1_234_567_890] {
            assert_eq!(written(Proto::Two, |r| r.int(number)), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn each_kind_has_its_form_in_both_versions() {
        type Write = fn(&mut Reply<'_>);
        let table: [(Write, &str, &str); 9] = [
            (|r| r.bulk(b"a\r\nb"), "$4\r\na\r\nb\r\n", "$4\r\na\r\nb\r\n"),
            (|r| r.nil(), "$-1\r\n", "_\r\n"),
            (|r| r.nil_array(), "*-1\r\n", "_\r\n"),
            (|r| r.map(2), "*4\r\n", "%2\r\n"),
            (|r| r.set(3), "*3\r\n", "~3\r\n"),
            (|r| r.push(3), "*3\r\n", ">3\r\n"),
            (|r| r.verbatim("hi"), "$2\r\nhi\r\n", "=6\r\ntxt:hi\r\n"),
            (|r| r.simple("PONG"), "+PONG\r\n", "+PONG\r\n"),
            (|r| r.error("ERR two\r\nlines"), "-ERR two  lines\r\n", "-ERR two  lines\r\n"),
        ];
        for (write, two, three) in table {
            assert_eq!(written(Proto::Two, write), two);
            assert_eq!(written(Proto::Three, write), three);
        }
    }
}
