//! Builds a reply from its items, which can arrive one by one.

use std::io;

use super::{
    Collection, Item, Value,
    item::{COUNT_MAX, wrong},
};

/// Maximum nesting of collections. Only results of scripts are nested deeply.
const DEPTH_MAX: usize = 32;
/// Maximum length of a reply: the longest string, and some more.
const REPLY_LEN_MAX: usize = (512 + 64) << 20;

/// Decodes one reply after another.
///
/// ```
/// use emberkeep_client::internal::resp::{Decoder, Value};
///
/// let mut decoder = Decoder::default();
/// assert_eq!(decoder.decode(b"*2\r\n:1\r\n$2\r\nh").unwrap(), (8, None));
/// let whole = Value::Array(vec![Value::Int(1), Value::Bulk(b"hi".to_vec())]);
/// assert_eq!(decoder.decode(b"$2\r\nhi\r\n+next").unwrap(), (8, Some(whole)));
/// ```
#[derive(Debug, Default)]
pub struct Decoder {
    /// Incomplete collections, the outermost first.
    open: Vec<Open>,
    /// Bytes of this reply so far.
    len: usize,
    /// Announced elements of this reply so far, on all levels.
    count: usize,
}

#[derive(Debug)]
struct Open {
    collection: Collection,
    elements: Vec<Value>,
    missing: usize,
}

impl Decoder {
    /// Decodes complete items from the start of `input`. Returns the number of decoded bytes, and the reply if it is complete.
    /// The next `input` must begin behind these bytes.
    ///
    /// # Errors
    /// `InvalidData` if the bytes are not a reply, or if it exceeds a limit.
    pub fn decode(&mut self, input: &[u8]) -> io::Result<(usize, Option<Value>)> {
        let mut taken = 0;
        while let Some((item, len)) = Item::decode(&input[taken..])? {
            taken += len;
            self.len += len;
            if self.len > REPLY_LEN_MAX {
                return Err(wrong("a reply is too long", self.len.to_string().as_bytes()));
            }
            if let Some(value) = self.add(item)? {
                *self = Decoder::default();
                return Ok((taken, Some(value)));
            }
        }
        Ok((taken, None))
    }

    /// Returns the reply if this was its last item.
    fn add(&mut self, item: Item<'_>) -> io::Result<Option<Value>> {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let mut value = match item {
            Item::Simple(line) => Value::Simple(text(line)),
            Item::Error(line) => Value::Error(text(line)),
            Item::Int(number) => Value::Int(number),
            Item::Double(number) => Value::Double(number),
            Item::Bool(flag) => Value::Bool(flag),
            Item::Bulk(bytes) => Value::Bulk(bytes.to_vec()),
            Item::Verbatim(body) => Value::Verbatim(text(body)),
            Item::Nil => Value::Nil,
            Item::NilArray => Value::NilArray,
            Item::Start(collection, 0) => Value::collect(collection, Vec::new()),
            Item::Start(collection, missing) => {
                self.open(collection, missing)?;
                return Ok(None);
            }
        };
        // A value that completes a collection makes that the next value.
        while let Some(mut last) = self.open.pop() {
            last.elements.push(value);
            last.missing -= 1;
            if last.missing > 0 {
                self.open.push(last);
                return Ok(None);
            }
            value = Value::collect(last.collection, last.elements);
        }
        Ok(Some(value))
    }

    fn open(&mut self, collection: Collection, missing: usize) -> io::Result<()> {
        self.count += missing;
        if self.count > COUNT_MAX {
            return Err(wrong("a reply has too many elements", self.count.to_string().as_bytes()));
        }
        if self.open.len() == DEPTH_MAX {
            return Err(wrong("a reply is nested too deeply", DEPTH_MAX.to_string().as_bytes()));
        }
        // Allocates no memory for elements that were only announced.
        self.open.push(Open { collection, elements: Vec::new(), missing });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes replies that arrive in these parts.
    fn decode<'p>(parts: impl IntoIterator<Item = &'p [u8]>) -> io::Result<Vec<Value>> {
        let (mut decoder, mut input, mut values) = (Decoder::default(), Vec::new(), Vec::new());
        for part in parts {
            input.extend_from_slice(part);
            loop {
                let (taken, value) = decoder.decode(&input)?;
                input.drain(..taken);
                let Some(value) = value else { break };
                values.push(value);
            }
        }
        assert!(input.is_empty() && decoder.open.is_empty(), "the last reply is not whole");
        Ok(values)
    }

    const REPLIES: &[u8] = b"+OK\r\n*3\r\n$1\r\n0\r\n*2\r\n$2\r\n\r\n\r\n:7\r\n*0\r\n\
        %1\r\n+k\r\n~2\r\n#t\r\n,0.5\r\n>1\r\n_\r\n*-1\r\n=5\r\ntxt:a\r\n-ERR no\r\n";
    const SHOWN: [&str; 7] = [
        "+OK",
        "[\"0\", [\"\\r\\n\", :7], []]",
        "{+k: ~[#true, ,0.5]}",
        ">[nil]",
        "nil-array",
        "=\"a\"",
        "-ERR no",
    ];

    #[test]
    fn replies_are_the_same_wherever_they_are_split() {
        let shown = |values: Vec<Value>| values.iter().map(Value::to_string).collect::<Vec<_>>();
        assert_eq!(shown(decode([REPLIES]).unwrap()), SHOWN);
        assert_eq!(shown(decode(REPLIES.chunks(1)).unwrap()), SHOWN);
        for at in 0..REPLIES.len() {
            let (one, other) = REPLIES.split_at(at);
            assert_eq!(shown(decode([one, other]).unwrap()), SHOWN, "{at}");
        }
    }

    #[test]
    fn announced_elements_and_levels_are_bounded() {
        let nested = |levels: usize| [b"*1\r\n".repeat(levels), b":1\r\n".to_vec()].concat();
        assert!(decode([&*nested(DEPTH_MAX)]).is_ok());
        assert!(decode([&*nested(DEPTH_MAX + 1)]).unwrap_err().to_string().contains("nested"));
        let many = b"*2\r\n*1048575\r\n";
        assert!(Decoder::default().decode(many).unwrap_err().to_string().contains("too many"));
        // The bounds are those of one reply.
        assert_eq!(decode([&*nested(DEPTH_MAX).repeat(3)]).unwrap().len(), 3);
    }

    #[test]
    fn a_reply_as_a_whole_is_bounded() {
        let mut decoder = Decoder { len: REPLY_LEN_MAX - 4, ..Decoder::default() };
        assert!(decoder.decode(b"+OK\r\n").unwrap_err().to_string().contains("too long"));
    }
}
