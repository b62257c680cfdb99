//! Earlier names in `tool::import`.

/// Commands and replies of RESP2.
#[deprecated(note = "use `emberkeep_client::transport::resp`")]
pub mod resp {
    use std::io::{self, BufRead, ErrorKind};

    use emberkeep_client::resp::{Decoder, Value};

    /// Bytes copied at a time, so that a short reply does not copy a long buffer.
    const CHUNK_LEN_MAX: usize = 4096;

    /// One reply.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Reply {
        /// A status such as `OK`.
        Status(String),
        /// An error, with the reason.
        Error(String),
        /// An integer.
        Integer(i64),
        /// Arbitrary bytes.
        Bulk(Vec<u8>),
        /// No value.
        Null,
        /// Ordered elements.
        Array(Vec<Reply>),
    }

    impl Reply {
        /// Reads one reply, and consumes no byte after it.
        ///
        /// # Errors
        /// `InvalidData` if the bytes are not a reply or exceed a limit; `UnexpectedEof` if they end early.
        pub fn read(input: &mut impl BufRead) -> io::Result<Reply> {
            let (mut decoder, mut pending) = (Decoder::default(), Vec::new());
            loop {
                let chunk = match input.fill_buf() {
                    Ok([]) => {
                        return Err(io::Error::new(ErrorKind::UnexpectedEof, "the reply is incomplete"));
                    }
                    Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                    filled => filled?,
                };
                let len = chunk.len().min(CHUNK_LEN_MAX);
                pending.extend_from_slice(&chunk[..len]);
                let (decoded, value) = decoder.decode(&pending)?;
                pending.drain(..decoded);
                if let Some(value) = value {
                    input.consume(len - pending.len());
                    return Reply::of(value);
                }
                input.consume(len);
            }
        }

        fn of(value: Value) -> io::Result<Reply> {
            Ok(match value {
                Value::Simple(text) => Reply::Status(text),
                Value::Error(text) => Reply::Error(text),
                Value::Int(number) => Reply::Integer(number),
                Value::Bulk(bytes) => Reply::Bulk(bytes),
                Value::Nil | Value::NilArray => Reply::Null,
                Value::Array(all) => Reply::Array(all.into_iter().map(Reply::of).collect::<Result<_, _>>()?),
                _ => return Err(io::Error::new(ErrorKind::InvalidData, "the reply is RESP3, not RESP2")),
            })
        }
    }

    /// Appends a command, as an array of its words.
    pub fn write_command(out: &mut Vec<u8>, words: &[&[u8]]) {
        emberkeep_client::resp::write_command(out, words);
    }
}
