//! Just enough of RESP and HTTP for the load generators. Every command but `SET` is taken for `GET`, and nothing is validated.

/// A request: a write if it has a value, otherwise a read.
pub struct Request<'a> {
    pub key: &'a [u8],
    pub value: Option<&'a [u8]>,
    is_http: bool,
}

impl Request<'_> {
    /// Takes the first request from `input`, if it is complete.
    pub fn take<'a>(input: &mut &'a [u8]) -> Option<Request<'a>> {
        let mut rest = *input;
        let request = if *rest.first()? == b'*' { resp(&mut rest) } else { http(&mut rest) }?;
        *input = rest;
        Some(request)
    }

    /// Appends the reply. `found`: the value that was read.
    pub fn reply(&self, found: &[u8], out: &mut Vec<u8>) {
        let mut digits = itoa::Buffer::new();
        let len = digits.format(found.len()).as_bytes();
        let parts: &[&[u8]] = match (self.is_http, self.value) {
            (true, _) => &[b"HTTP/1.1 200 OK\r\ncontent-length: ", len, b"\r\n\r\n", found],
            (false, Some(_)) => &[b"+OK\r\n"],
            (false, None) => &[b"$", len, b"\r\n", found, b"\r\n"],
        };
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}

fn resp<'a>(input: &mut &'a [u8]) -> Option<Request<'a>> {
    let mut words: [&[u8]; 3] = [&[]; 3];
    for at in 0..number(&line(input)?[1..]) {
        let len = number(&line(input)?[1..]);
        words[at.min(2)] = &input.split_off(..len + 2)?[..len];
    }
    Some(Request { key: words[1], value: (words[0] == b"SET").then_some(words[2]), is_http: false })
}

fn http<'a>(input: &mut &'a [u8]) -> Option<Request<'a>> {
    const LENGTH: &[u8] = b"content-length: ";
    let (key, mut len) = (line(input)?.split(|byte| *byte == b' ').nth(1)?, None);
    loop {
        match line(input)? {
            [] => break,
            header if header.get(..LENGTH.len()).is_some_and(|name| name.eq_ignore_ascii_case(LENGTH)) => {
                len = Some(number(&header[LENGTH.len()..]));
            }
            _ => {}
        }
    }
    let body = input.split_off(..len.unwrap_or(0))?;
    Some(Request { key, value: len.map(|_| body), is_http: true })
}

fn line<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = input.iter().position(|byte| *byte == b'\n')?;
    Some(&input.split_off(..=len)?[..len - 1])
}

fn number(digits: &[u8]) -> usize {
    digits.iter().fold(0, |number, digit| 10 * number + usize::from(digit - b'0'))
}
