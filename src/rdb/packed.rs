//! The layouts in which Redis packs several short strings and numbers into one string.
//!
//! ```text
//! listpack  u32 bytes, u16 entries, { header, data, length of both }, ff
//! ziplist   u32 bytes, u32 offset of the last entry, u16 entries, { length of the entry before, header, data }, ff
//! zipmap    u8 pairs, { length, field, length, u8 unused bytes, value, unused bytes }, ff
//! intset    u32 bytes of a number, u32 numbers, the numbers in ascending order
//! ```
//!
//! The highest numbers of entries and pairs mean that they were not counted. Every length and number is verified.

use std::io;

use super::string::wrong;

/// A packed string of up to this length is accepted even if the limit for elements is lower.
pub(super) const PACKED_LEN: u64 = 64 << 20;
const END: u8 = 0xff;
/// In a ziplist and a zipmap: a length of four bytes follows.
const LONG: u8 = 0xfe;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

/// A packed string that is being read.
#[derive(Debug)]
pub(super) struct Packed {
    layout: Layout,
    bytes: Vec<u8>,
    place: ReadState,
}

/// The fields of the header, and the position of the reader. Its methods return `None` for damage.
#[derive(Debug, Default)]
struct ReadState {
    /// The offsets of the next entry and of the one before it.
    at: usize,
    last: usize,
    read: usize,
    count: Option<usize>,
    /// In a ziplist, the offset of its last entry.
    tail: Option<usize>,
    /// In an intset, the size of a number in bytes, and the last number read.
    width: usize,
    number: Option<i64>,
}

enum Entry<'a> {
    Text(&'a [u8]),
    Number(i64),
    End,
}

impl Packed {
    pub(super) fn new(layout: Layout, bytes: Vec<u8>) -> io::Result<Packed> {
        let place = ReadState::first(layout, &bytes).ok_or_else(|| damaged(layout))?;
        Ok(Packed { layout, bytes, place })
    }

    /// Puts the next entry into `out`, a number in decimal. False at the end.
    pub(super) fn next(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        out.clear();
        match self.place.next(self.layout, &self.bytes).ok_or_else(|| damaged(self.layout))? {
            Entry::Text(text) => out.extend_from_slice(text),
            Entry::Number(number) => out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            Entry::End => return Ok(false),
        }
        Ok(true)
    }
}

/// The entries of a listpack that is being written.
#[derive(Debug)]
pub(super) struct Listpack {
    bytes: Vec<u8>,
    count: usize,
    has_short_lengths: bool,
}

impl Listpack {
    /// A length that just fills its bytes takes one byte more, unless `has_short_lengths`. A server may crash on the other form.
    pub(super) fn new(has_short_lengths: bool) -> Listpack {
        Listpack { bytes: Vec::new(), count: 0, has_short_lengths }
    }

    pub(super) fn number(&mut self, number: i64) {
        match number {
            0..0x80 => self.push(&[number as u8], &[]),
            -0x8000..0x8000 => self.push(&[0xf1], &number.to_le_bytes()[..2]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn text(&mut self, text: &[u8]) {
        let [low, second, third, high] = (text.len() as u32).to_le_bytes();
        match text.len() {
            ..0x40 => self.push(&[0x80 | low], text),
            0x40..0x1000 => self.push(&[0xe0 | second, low], text),
            _ => self.push(&[0xf0, low, second, third, high], text),
        }
    }

    fn push(&mut self, header: &[u8], data: &[u8]) {
        let len = header.len() + data.len();
        self.bytes.extend_from_slice(header);
        self.bytes.extend_from_slice(data);
        let last = (len + usize::from(len > 0x7f && !self.has_short_lengths)).ilog2() / 7;
        self.bytes.extend(
            (0..=last).rev().map(|at| (len >> (7 * at)) as u8 & 0x7f | if at == last { 0 } else { 0x80 }),
        );
        self.count += 1;
    }

    /// Encodes a listpack with these entries, followed by those of `rest`.
    pub(super) fn finish(&self, rest: &Listpack) -> Vec<u8> {
        let len = (self.bytes.len() + rest.bytes.len() + 7) as u32;
        let count = u16::try_from(self.count + rest.count).unwrap_or(u16::MAX);
        [&len.to_le_bytes()[..], &count.to_le_bytes(), &self.bytes, &rest.bytes, &[END]].concat()
    }
}

fn damaged(layout: Layout) -> io::Error {
    wrong(format!("a packed collection is malformed, layout={layout:?}").to_lowercase())
}

impl ReadState {
    fn first(layout: Layout, bytes: &[u8]) -> Option<ReadState> {
        let (rest, mut place) = (&mut &*bytes, ReadState::default());
        match layout {
            Layout::Listpack | Layout::Ziplist => {
                require(unsigned(rest, 4)? == bytes.len())?;
                if layout == Layout::Ziplist {
                    place.tail = Some(unsigned(rest, 4)?);
                }
                place.count = Some(unsigned(rest, 2)?).filter(|count| *count < u16::MAX.into());
            }
            Layout::Zipmap => {
                place.count = Some(unsigned(rest, 1)?).filter(|pairs| *pairs < LONG.into()).map(|n| 2 * n);
            }
            Layout::Intset => {
                place.width = unsigned(rest, 4).filter(|width| matches!(width, 2 | 4 | 8))?;
                place.count = Some(unsigned(rest, 4)?);
            }
        }
        let at = bytes.len() - rest.len();
        Some(ReadState { at, last: at, ..place })
    }

    fn next<'a>(&mut self, layout: Layout, bytes: &'a [u8]) -> Option<Entry<'a>> {
        let rest = &mut &bytes[self.at..];
        let end: &[u8] = if layout == Layout::Intset { &[] } else { &[END] };
        if *rest == end {
            require(self.count.is_none_or(|count| count == self.read))?;
            require(self.tail.is_none_or(|tail| tail == self.last))?;
            return Some(Entry::End);
        }
        let entry = match layout {
            Layout::Listpack => of_listpack(rest)?,
            Layout::Ziplist => {
                require(short_or_long(rest)? == self.at - self.last)?;
                of_ziplist(rest)?
            }
            Layout::Zipmap => {
                let len = short_or_long(rest)?;
                let unused = if self.read % 2 == 1 { unsigned(rest, 1)? } else { 0 };
                Entry::Text(&take(rest, len.checked_add(unused)?)?[..len])
            }
            Layout::Intset => {
                let number = signed(rest, self.width)?;
                require(self.number.replace(number) < Some(number))?;
                Entry::Number(number)
            }
        };
        (self.last, self.at) = (self.at, bytes.len() - rest.len());
        self.read += 1;
        Some(entry)
    }
}

fn of_listpack<'a>(rest: &mut &'a [u8]) -> Option<Entry<'a>> {
    let before = rest.len();
    let text = |rest: &mut &'a [u8], len| take(rest, len).map(Entry::Text);
    let entry = match unsigned(rest, 1)? {
        first @ ..0x80 => Entry::Number(first as i64),
        first @ 0x80..0xc0 => text(rest, first & 0x3f)?,
        first @ 0xc0..0xe0 => Entry::Number(extended((first & 0x1f) << 8 | unsigned(rest, 1)?, 13)),
        first @ 0xe0..0xf0 => unsigned(rest, 1).and_then(|low| text(rest, (first & 0xf) << 8 | low))?,
        0xf0 => unsigned(rest, 4).and_then(|len| text(rest, len))?,
        first @ 0xf1..=0xf4 => Entry::Number(signed(rest, [2, 3, 4, 8][first - 0xf1])?),
        _ => return None,
    };
    // Seven bits in each byte, the highest first. A length that just fills its bytes may have one more.
    let len = before - rest.len();
    let count = len.ilog2() as usize / 7 + 1 + usize::from(rest.first() == Some(&0));
    let (&first, others) = take(rest, count)?.split_first()?;
    require(first < 0x80 && others.iter().all(|byte| *byte >= 0x80))?;
    let stored = others.iter().fold(u64::from(first), |len, byte| len << 7 | u64::from(byte & 0x7f));
    (stored == len as u64).then_some(entry)
}

fn of_ziplist<'a>(rest: &mut &'a [u8]) -> Option<Entry<'a>> {
    let len = match unsigned(rest, 1)? {
        first @ ..0x40 => first,
        first @ 0x40..0x80 => (first & 0x3f) << 8 | unsigned(rest, 1)?,
        0x80 => u32::from_be_bytes(take(rest, 4)?.try_into().ok()?) as usize,
        0xfe => return signed(rest, 1).map(Entry::Number),
        0xc0 => return signed(rest, 2).map(Entry::Number),
        0xf0 => return signed(rest, 3).map(Entry::Number),
        0xd0 => return signed(rest, 4).map(Entry::Number),
        0xe0 => return signed(rest, 8).map(Entry::Number),
        first @ 0xf1..=0xfd => return Some(Entry::Number(first as i64 - 0xf1)),
        _ => return None,
    };
    take(rest, len).map(Entry::Text)
}

fn short_or_long(rest: &mut &[u8]) -> Option<usize> {
    match take(rest, 1)?[0] {
        END => None,
        LONG => unsigned(rest, 4),
        len => Some(len.into()),
    }
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    rest.split_off(..len)
}

/// A number of up to four bytes.
fn unsigned(rest: &mut &[u8], width: usize) -> Option<usize> {
    Some(take(rest, width)?.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

fn signed(rest: &mut &[u8], width: usize) -> Option<i64> {
    let mut bytes = [0; 8];
    bytes[8 - width..].copy_from_slice(take(rest, width)?);
    Some(i64::from_le_bytes(bytes) >> (64 - 8 * width))
}

/// Sign-extends a two's complement number of `bits` bits.
fn extended(low: usize, bits: u32) -> i64 {
    (low as i64) << (64 - bits) >> (64 - bits)
}

fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(layout: Layout, bytes: &[u8]) -> io::Result<String> {
        let (mut packed, mut entry, mut all) = (Packed::new(layout, bytes.to_vec())?, Vec::new(), Vec::new());
        while packed.next(&mut entry)? {
            all.push(entry.escape_ascii().to_string());
        }
        Ok(all.join(" "))
    }

    const SAMPLES: [(Layout, &[u8], &str); 4] = [
        (
            Layout::Listpack,
            b"\x26\0\0\0\x08\0\x7f\x01\x82ab\x03\xdf\xff\x02\xe0\x01c\x03\xf1\0\x80\x03\xf2\0\0\x80\x04\xf0\x01\0\0\0d\x06\x80\x01\xff",
            "127 ab -1 c -32768 -8388608 d ",
        ),
        (
            Layout::Ziplist,
            b"\x25\0\0\0\x1a\0\0\0\x05\0\0\x02ab\x04\xf1\x02\xfe\xff\xfe\x03\0\0\0\x40\0\x07\xe0\0\0\0\0\0\0\0\x80\xff",
            "ab 0 -1  -9223372036854775808",
        ),
        (Layout::Zipmap, b"\x02\x01f\x01\x02v..\x01g\0\0\xff", "f v g "),
        (Layout::Intset, b"\x02\0\0\0\x02\0\0\0\xff\xff\x07\0", "-1 7"),
    ];

    #[test]
    fn every_layout_is_read_and_refused_if_it_is_cut_or_longer() {
        for (layout, bytes, entries) in SAMPLES {
            assert_eq!(read(layout, bytes).unwrap(), entries);
            assert!((0..bytes.len()).all(|len| read(layout, &bytes[..len]).is_err()), "{layout:?}");
            assert!(read(layout, &[bytes, &[END]].concat()).is_err(), "{layout:?}");
        }
    }

    #[test]
    fn numbers_and_lengths_that_disagree_are_refused() {
        // The length, the number of entries, and the lengths and offsets that lead backwards; the order of an intset.
        for (sample, at) in [(0, 0), (0, 4), (0, 7), (1, 0), (1, 4), (1, 8), (1, 14), (2, 0), (3, 4), (3, 11)]
        {
            let (layout, bytes, _) = SAMPLES[sample];
            let mut bytes = bytes.to_vec();
            bytes[at] ^= 0x80;
            assert!(read(layout, &bytes).is_err(), "{layout:?} {at}");
        }
    }
}
