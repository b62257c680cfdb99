//! Parses requests: RESP arrays of bulk strings, and inline commands.
//!
//! The buffer of the parser begins with a request. The parser returns the length of the request, or that more bytes are
//! needed. It continues where it stopped, so it reads each byte once, even if the request arrives in small pieces. It
//! allocates nothing for announced lengths: arguments are ranges of the buffer, which holds only received bytes.
//!
//! Format: <https://redis.io/docs/latest/develop/reference/protocol-spec/>. One rule is stricter than in redis-server: lines
//! and arguments must end with CR LF.

use std::fmt;

use crate::error::VALUE_SETTING;

/// The most arguments of a request. Their ranges take 128 MiB of the memory for requests.
const ARGS_MAX: i64 = 1 << 23;
/// The number of argument ranges that a connection keeps memory for: 1 KiB.
const RANGES_KEPT: usize = 64;
/// The longest line that announces a length.
const HEADER_MAX: usize = 32;
/// The longest inline command.
const INLINE_MAX: usize = 64 << 10;
/// A TLS connection begins with a handshake record of version 3.
const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];

/// Why the received bytes are not a request. The connection must end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Broken {
    /// Not a request. The text is that of redis-server where it has one.
    Protocol(String),
    /// An HTTP request.
    Http,
    /// A TLS handshake.
    Tls,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Broken::Protocol(what) => write!(f, "Protocol error: {what}"),
            Broken::Http => f.write_str("this port speaks the Redis protocol, HTTP has a port of its own"),
            Broken::Tls => {
                f.write_str("this port has no TLS: connect without it, with redis:// instead of rediss://")
            }
        }
    }
}

/// Reads one request after the other.
#[derive(Debug)]
pub struct Parser {
    arg_len_max: usize,
    /// Arguments found so far, in the buffer or, of an inline command, in `inline`.
    ranges: Vec<(usize, usize)>,
    inline: Option<Vec<u8>>,
    /// The number of announced arguments that have not arrived; `None` before the announcement.
    missing: Option<usize>,
    /// Where parsing continues.
    at: usize,
    /// The end of the last announced argument.
    announced: usize,
    done: bool,
}

/// The arguments of a request, the name of the command first.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    bytes: &'a [u8],
    ranges: &'a [(usize, usize)],
}

impl<'a> Args<'a> {
    /// Their number, including the name of the command.
    pub fn len(&self) -> usize {
        self.ranges.len()
    }

    /// Argument number `n`. The name of the command has number 0.
    pub fn get(&self, n: usize) -> Option<&'a [u8]> {
        self.ranges.get(n).map(|&(from, to)| &self.bytes[from..to])
    }

    /// The arguments from number `n` on.
    pub fn from(self, n: usize) -> Args<'a> {
        Args { ranges: self.ranges.get(n..).unwrap_or_default(), ..self }
    }

    /// The arguments `from..to`, which must exist.
    pub fn range(self, from: usize, to: usize) -> Args<'a> {
        Args { ranges: &self.ranges[from..to], ..self }
    }

    /// All arguments in order.
    pub fn iter(self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.ranges.iter().map(move |&(from, to)| &self.bytes[from..to])
    }

    /// Their total length in bytes.
    pub fn bytes(&self) -> usize {
        self.ranges.iter().map(|&(from, to)| to - from).sum()
    }
}

/// Whether a word equals `name`. Case does not matter.
#[inline]
pub(crate) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

impl std::ops::Index<usize> for Args<'_> {
    type Output = [u8];

    fn index(&self, n: usize) -> &[u8] {
        let (from, to) = self.ranges[n];
        &self.bytes[from..to]
    }
}

/// Arguments that outlive the buffer in which they arrived.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnedArgs {
    bytes: Vec<u8>,
    ranges: Vec<(usize, usize)>,
}

impl OwnedArgs {
    /// Copies the arguments.
    pub(crate) fn of(args: Args<'_>) -> OwnedArgs {
        let mut owned =
            OwnedArgs { bytes: Vec::with_capacity(args.bytes()), ranges: Vec::with_capacity(args.len()) };
        args.iter().for_each(|arg| owned.push(arg));
        owned
    }

    /// The words of a line, with the quotes of an inline command. `None` if they are unbalanced.
    pub(crate) fn of_line(line: &[u8]) -> Option<OwnedArgs> {
        let mut words = OwnedArgs::default();
        split_line(line, &mut words.bytes, &mut words.ranges).map(|()| words)
    }

    pub(crate) fn push(&mut self, arg: &[u8]) {
        let from = self.bytes.len();
        self.bytes.extend_from_slice(arg);
        self.ranges.push((from, self.bytes.len()));
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ranges.clear();
    }

    /// The arguments.
    pub(crate) fn args(&self) -> Args<'_> {
        Args { bytes: &self.bytes, ranges: &self.ranges }
    }
}

impl Parser {
    /// `arg_len_max`: the longest argument in bytes.
    pub fn new(arg_len_max: usize) -> Parser {
        Parser {
            arg_len_max,
            ranges: Vec::new(),
            inline: None,
            missing: None,
            at: 0,
            announced: 0,
            done: false,
        }
    }

    pub(crate) fn set_arg_len_max(&mut self, arg_len_max: usize) {
        self.arg_len_max = arg_len_max;
    }

    /// Returns the length of the request at the start of `buf`. `None`: more bytes are needed, and the next call must pass the
    /// same bytes with the new ones after them. A request may have no arguments; callers skip it.
    ///
    /// # Errors
    /// If the bytes are not a request, whatever follows them.
    pub fn next(&mut self, buf: &[u8]) -> Result<Option<usize>, Broken> {
        if std::mem::take(&mut self.done) {
            self.reset();
        }
        let found = match (buf.first(), self.missing) {
            (None, _) => None,
            (Some(b'*'), None) if let Some(len) = self.short_array(buf) => Some(len),
            (Some(b'*'), _) | (_, Some(_)) => self.array(buf)?,
            (Some(_), None) => self.line(buf)?,
        };
        self.done = found.is_some();
        Ok(found)
    }

    /// The arguments of the request that was found in `buf`.
    pub fn args<'a>(&'a self, buf: &'a [u8]) -> Args<'a> {
        Args { bytes: self.inline.as_deref().unwrap_or(buf), ranges: &self.ranges }
    }

    /// The memory in bytes that an incomplete request needs until its next argument is complete. `arrived`: the bytes received
    /// so far.
    pub fn memory_needed(&self, arrived: usize) -> usize {
        self.announced.max(arrived) + size_of_val(&*self.ranges)
    }

    /// The bytes that the last announced argument of an incomplete request still lacks.
    pub(crate) fn missing_len(&self, arrived: usize) -> usize {
        self.announced.saturating_sub(arrived)
    }

    /// The range of the first argument after the name of the command; `None` for an inline command.
    pub fn key_range(&self) -> Option<(usize, usize)> {
        if self.inline.is_some() { None } else { self.ranges.get(1).copied() }
    }

    /// As [`key_range`](Self::key_range), but skips the script of `EVAL`, `FCALL` and their forms.
    pub(crate) fn first_key(&self, buf: &[u8]) -> Option<(usize, usize)> {
        let first = self.key_range()?;
        let is_script = self.ranges.len() > 3
            && matches!(
                buf[self.ranges[0].0..],
                [b'e' | b'E', b'v' | b'V', ..] | [b'f' | b'F', b'c' | b'C', ..]
            );
        Some(if is_script { self.ranges[3] } else { first })
    }

    /// Forgets the last request, even if it is incomplete.
    pub fn forget(&mut self) {
        self.done = false;
        self.reset();
    }

    fn reset(&mut self) {
        self.ranges.clear();
        // Frees the memory that a request with very many arguments needed.
        self.ranges.shrink_to(RANGES_KEPT);
        self.inline = None;
        self.missing = None;
        self.at = 0;
        self.announced = 0;
    }

    /// A valid request that has arrived whole, as nearly all have. [`array`](Self::array) begins anew with any other.
    #[inline]
    fn short_array(&mut self, buf: &[u8]) -> Option<usize> {
        let (count, len) = short_number(&buf[1..]).filter(|(count, _)| *count <= RANGES_KEPT as i64)?;
        let mut rest = &buf[1 + len..];
        for _ in 0..count {
            let line = rest.strip_prefix(b"$")?;
            let (len, line_len) = short_number(line).filter(|(len, _)| *len as usize <= self.arg_len_max)?;
            let (argument, len) = (line.get(line_len..)?, len as usize);
            rest = argument.get(len..)?.strip_prefix(b"\r\n")?;
            let from = buf.len() - argument.len();
            self.ranges.push((from, from + len));
        }
        Some(buf.len() - rest.len())
    }

    fn array(&mut self, buf: &[u8]) -> Result<Option<usize>, Broken> {
        let mut missing = match self.missing {
            Some(missing) => missing,
            None => {
                self.ranges.clear();
                let Some((count, end)) = header(buf, 0, "too big mbulk count string")? else {
                    return Ok(None);
                };
                let count = count.filter(|count| *count <= i32::MAX.into());
                let count = count.ok_or_else(|| protocol("invalid multibulk length"))?;
                if count > ARGS_MAX {
                    return Err(protocol(format!(
                        "invalid multibulk length, arguments={count} max={ARGS_MAX}"
                    )));
                }
                self.at = end;
                count.max(0) as usize
            }
        };
        while missing > 0 {
            self.missing = Some(missing);
            let Some(next) = self.argument(buf)? else { return Ok(None) };
            self.ranges.push(next);
            self.at = next.1 + 2;
            missing -= 1;
        }
        Ok(Some(self.at))
    }

    /// The next argument, if all of it is there.
    fn argument(&mut self, buf: &[u8]) -> Result<Option<(usize, usize)>, Broken> {
        match buf.get(self.at) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(other) => {
                return Err(protocol(format!("expected '$', got '{}'", char::from(*other).escape_default())));
            }
        }
        let Some((len, from)) = header(buf, self.at, "too big bulk count string")? else { return Ok(None) };
        let len = len.and_then(|len| usize::try_from(len).ok());
        let len = len.ok_or_else(|| protocol("invalid bulk length"))?;
        if len > self.arg_len_max {
            return Err(protocol(format!(
                "invalid bulk length, len={len} max={} {VALUE_SETTING}",
                self.arg_len_max
            )));
        }
        self.announced = from + len + 2;
        match buf.get(from + len..from + len + 2) {
            None => Ok(None),
            Some(b"\r\n") => Ok(Some((from, from + len))),
            Some(_) => Err(protocol("an argument must end with CR LF")),
        }
    }

    /// An inline command: a line of text. A control byte in it means that the client speaks another
    /// protocol, and that the lines which follow may have been chosen by an attacker.
    fn line(&mut self, buf: &[u8]) -> Result<Option<usize>, Broken> {
        if TLS_HANDSHAKE.starts_with(&buf[..buf.len().min(2)]) {
            return if buf.len() < 2 { Ok(None) } else { Err(Broken::Tls) };
        }
        let searched = &buf[..buf.len().min(INLINE_MAX)];
        let is_control = |byte: &u8| byte.is_ascii_control() && !b"\t\r".contains(byte);
        let Some(end) = searched[self.at..].iter().position(is_control).map(|n| self.at + n) else {
            if searched.len() == INLINE_MAX {
                return Err(protocol("too big inline request"));
            }
            self.at = searched.len();
            return Ok(None);
        };
        if buf[end] != b'\n' {
            let byte = buf[end];
            return Err(protocol(format!(
                "control byte 0x{byte:02x} in an inline command; quote it as \"\\x{byte:02x}\" or send an array"
            )));
        }
        let line = buf[..end].strip_suffix(b"\r").unwrap_or(&buf[..end]);
        if is_http(line) {
            return Err(Broken::Http);
        }
        let mut words = Vec::new();
        split_line(line, &mut words, &mut self.ranges)
            .ok_or_else(|| protocol("unbalanced quotes in request"))?;
        self.inline = Some(words);
        Ok(Some(end + 1))
    }
}

fn protocol(what: impl Into<String>) -> Broken {
    Broken::Protocol(what.into())
}

/// The number after the byte at `at`, and the end of its line. The number is `None` if it is invalid.
fn header(buf: &[u8], at: usize, too_long: &str) -> Result<Option<(Option<i64>, usize)>, Broken> {
    let rest = &buf[at + 1..];
    if let Some((number, len)) = short_number(rest) {
        return Ok(Some((Some(number), at + 1 + len)));
    }
    let searched = &rest[..rest.len().min(HEADER_MAX)];
    let Some(len) = searched.iter().position(|b| *b == b'\n') else {
        return if searched.len() == HEADER_MAX { Err(protocol(too_long)) } else { Ok(None) };
    };
    let digits = searched[..len].strip_suffix(b"\r").and_then(|digits| std::str::from_utf8(digits).ok());
    Ok(Some((digits.and_then(|digits| digits.parse().ok()), at + 1 + len + 1)))
}

/// A line of one to nine digits, as nearly all are, and its length: these lines are a tenth of the work for a `GET` in a
/// pipeline.
#[inline(always)]
fn short_number(line: &[u8]) -> Option<(i64, usize)> {
    let of = |digits: &[u8]| {
        let add = |number, digit: &u8| digit.is_ascii_digit().then(|| number * 10 + i64::from(digit - b'0'));
        Some((digits.iter().try_fold(0, add)?, digits.len() + 2))
    };
    // With a constant length the loop unrolls.
    match line {
        [_, b'\r', b'\n', ..] => of(&line[..1]),
        [_, _, b'\r', b'\n', ..] => of(&line[..2]),
        [_, _, _, b'\r', b'\n', ..] => of(&line[..3]),
        _ => of(&line[..(4..=9).find(|&len| line.get(len..len + 2) == Some(b"\r\n"))?]),
    }
}

/// Whether the line comes from a browser or another HTTP client. As with redis-server, `POST` and `Host:`
/// end the connection, so that a web page cannot send commands in the body of a request.
fn is_http(line: &[u8]) -> bool {
    let version = line.rsplit(|b| *b == b' ').next().unwrap_or_default();
    let word = line.split(|b| is_blank(*b)).find(|word| !word.is_empty()).unwrap_or_default();
    version.starts_with(b"HTTP/")
        || word.eq_ignore_ascii_case(b"post")
        || word.get(..5).is_some_and(|head| head.eq_ignore_ascii_case(b"host:"))
}

/// Splits a line at white space, with the quotes and escapes of redis-cli. `None` if a quote is not closed, or if its closing
/// quote is not the end of a word.
fn split_line(line: &[u8], words: &mut Vec<u8>, ranges: &mut Vec<(usize, usize)>) -> Option<()> {
    let mut rest = line;
    loop {
        let blanks = rest.iter().take_while(|byte| is_blank(**byte)).count();
        rest = &rest[blanks..];
        if rest.is_empty() {
            return Some(());
        }
        let from = words.len();
        while let Some((&first, after)) = rest.split_first() {
            rest = match first {
                blank if is_blank(blank) => break,
                b'"' => double_quoted(after, words)?,
                b'\'' => single_quoted(after, words)?,
                byte => {
                    words.push(byte);
                    after
                }
            };
        }
        ranges.push((from, words.len()));
    }
}

/// Whether a byte separates words.
fn is_blank(byte: u8) -> bool {
    b" \t\r".contains(&byte)
}

/// Returns the text after a closing quote, which must end the word.
fn ends_word(rest: &[u8]) -> Option<&[u8]> {
    rest.first().is_none_or(|byte| is_blank(*byte)).then_some(rest)
}

fn double_quoted<'a>(mut rest: &'a [u8], words: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (&first, after) = rest.split_first()?;
        rest = match (first, after) {
            (b'"', after) => return ends_word(after),
            (b'\\', [b'x', a, b, after @ ..]) if a.is_ascii_hexdigit() && b.is_ascii_hexdigit() => {
                let hex = |digit: u8| char::from(digit).to_digit(16).expect("a hexadecimal digit") as u8;
                words.push(hex(*a) << 4 | hex(*b));
                after
            }
            (b'\\', [escaped, after @ ..]) => {
                words.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                after
            }
            (byte, after) => {
                words.push(byte);
                after
            }
        };
    }
}

fn single_quoted<'a>(mut rest: &'a [u8], words: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        rest = match rest {
            [] => return None,
            [b'\'', after @ ..] => return ends_word(after),
            [b'\\', b'\'', after @ ..] => {
                words.push(b'\'');
                after
            }
            [byte, after @ ..] => {
                words.push(*byte);
                after
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The arguments, and the length of the request.
    type Found = Option<(Vec<Vec<u8>>, usize)>;

    fn parse(buf: &[u8]) -> Result<Found, Broken> {
        let mut parser = Parser::new(1000);
        let found = parser.next(buf)?;
        Ok(found.map(|len| (parser.args(buf).iter().map(<[u8]>::to_vec).collect(), len)))
    }

    fn words(buf: &str) -> Vec<String> {
        let (words, len) = parse(buf.as_bytes()).unwrap().unwrap();
        assert_eq!(len, buf.len());
        words.into_iter().map(|word| String::from_utf8(word).unwrap()).collect()
    }

    fn broken(buf: &[u8]) -> String {
        parse(buf).unwrap_err().to_string()
    }

    #[test]
    fn a_short_number_is_a_whole_line_of_one_to_nine_digits() {
        for digits in (0..=10).map(|len| &"9081726354"[..len]) {
            let line = format!("{digits}\r\n").into_bytes();
            let number = digits.parse().ok().filter(|_| digits.len() < 10);
            assert_eq!(short_number(&line.repeat(2)), number.map(|number| (number, line.len())), "{digits}");
            for at in 0..line.len() {
                assert_eq!(short_number(&line[..at]), None);
                assert_eq!(short_number(&[&line[..at], b"-", &line[at + 1..]].concat()), None);
            }
        }
    }

    proptest! {
        #[test]
        fn a_request_is_read_whole_however_it_was_cut(
            args in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..50), 1..8),
            cuts in proptest::collection::vec(1usize..20, 1..100),
        ) {
            let mut buf = format!("*{}\r\n", args.len()).into_bytes();
            for arg in &args {
                buf.extend(format!("${}\r\n", arg.len()).bytes().chain(arg.iter().copied()).chain(*b"\r\n"));
            }
            let mut parser = Parser::new(50);
            let mut end = 0;
            for cut in cuts.iter().cycle() {
                end = (end + cut).min(buf.len());
                let found = parser.next(&buf[..end]).unwrap();
                prop_assert_eq!(found.is_some(), end == buf.len());
                if found.is_some() {
                    break;
                }
            }
            let found: Vec<Vec<u8>> = parser.args(&buf).iter().map(<[u8]>::to_vec).collect();
            prop_assert_eq!(found, args);
        }

        #[test]
        fn a_line_is_taken_or_refused_however_it_was_cut(
            bytes in proptest::collection::vec(proptest::sample::select(b"\x16\x03\0\r\n\t '\"\\xPOST:".as_slice()), 1..12),
        ) {
            let mut parser = Parser::new(50);
            // No array begins with one of these bytes.
            let in_pieces = (1..=bytes.len()).map(|end| parser.next(&bytes[..end])).find(|found| *found != Ok(None));
            prop_assert_eq!(in_pieces.unwrap_or(Ok(None)), Parser::new(50).next(&bytes));
        }

        #[test]
        fn whatever_comes_nothing_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(parse(&bytes));
            drop(parse(&[b"*2\r\n$1\r\n", &bytes[..]].concat()));
        }
    }

    #[test]
    fn an_inline_command_has_words_and_quotes() {
        assert_eq!(words("PING\r\n"), ["PING"]);
        assert_eq!(words("  SET  k \"a b\\n\\x41\" 'it\\'s'\n"), ["SET", "k", "a b\nA", "it's"]);
        assert_eq!(words("SET k \"\"\r\n"), ["SET", "k", ""]);
        assert!(words("\r\n").is_empty());
        assert_eq!(words("SET\tk \"\\x00\" ü\r\n"), ["SET", "k", "\0", "ü"]);
    }

    #[test]
    fn two_requests_in_a_buffer_are_read_one_after_the_other() {
        let buf = b"*1\r\n$4\r\nPING\r\nPING x\r\n";
        let mut parser = Parser::new(10);
        let first = parser.next(buf).unwrap().unwrap();
        assert_eq!(parser.args(buf).len(), 1);
        assert_eq!(parser.next(&buf[first..]).unwrap(), Some(8));
        assert_eq!(&parser.args(&buf[first..])[1], b"x");
        assert_eq!(parser.next(b"").unwrap(), None);
    }

    #[test]
    fn what_is_no_request_is_told_in_words() {
        const HTTP: &str = "this port speaks the Redis protocol, HTTP has a port of its own";
        const CONTROL: &str =
            "Protocol error: control byte 0x00 in an inline command; quote it as \"\\x00\" or send an array";
        let table: [(&[u8], &str); 18] = [
            (b"*2\r\n+OK\r\n", "Protocol error: expected '$', got '+'"),
            (b"*x\r\n", "Protocol error: invalid multibulk length"),
            (b"*2147483648\r\n", "Protocol error: invalid multibulk length"),
            (b"*1\n", "Protocol error: invalid multibulk length"),
            (b"*1\r\n$-1\r\n", "Protocol error: invalid bulk length"),
            (
                b"*1\r\n$1001\r\n",
                "Protocol error: invalid bulk length, len=1001 max=1000 setting=--max-value-size",
            ),
            (b"*1\r\n$99999999999999999999\r\n", "Protocol error: invalid bulk length"),
            (b"*1\r\n$1\r\nabc", "Protocol error: an argument must end with CR LF"),
            (b"*000000000000000000000000000000001", "Protocol error: too big mbulk count string"),
            (b"SET k \"open\r\n", "Protocol error: unbalanced quotes in request"),
            (b"SET k \"a\"b\r\n", "Protocol error: unbalanced quotes in request"),
            (b"GET / HTTP/1.1\r\n", HTTP),
            (b" POST /x\r\n", HTTP),
            (b"host:here\n", HTTP),
            // These fail before the end of the line.
            (b"SET k \0", CONTROL),
            (b"SET k \"\0\"\r\n", CONTROL),
            (b"\x16\x03", "this port has no TLS: connect without it, with redis:// instead of rediss://"),
            (
                b"\x16\x02",
                "Protocol error: control byte 0x16 in an inline command; quote it as \"\\x16\" or send an array",
            ),
        ];
        for (bytes, text) in table {
            assert_eq!(broken(bytes), text, "{}", bytes.escape_ascii());
        }
        assert_eq!(broken(&vec![b'a'; INLINE_MAX]), "Protocol error: too big inline request");
    }

    #[test]
    fn nothing_is_kept_for_what_was_only_announced() {
        let mut parser = Parser::new(512 << 20);
        assert_eq!(parser.next(b"*1048576\r\n$536870912\r\n").unwrap(), None);
        assert_eq!(parser.ranges.capacity(), 0);
    }

    #[test]
    fn an_array_of_nothing_is_skipped() {
        for buf in [&b"*0\r\n"[..], b"*-1\r\n"] {
            assert_eq!(parse(buf).unwrap(), Some((Vec::new(), buf.len())));
        }
    }
}
