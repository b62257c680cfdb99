//! Earlier names in `resp`.

pub use crate::net::port::Port;

/// Parses requests of the Redis protocol.
#[deprecated(note = "use `resp::request`")]
pub mod parse {
    use std::fmt;

    use crate::resp::request;
    pub use crate::resp::request::Args;

    /// A [`request::Parser`] that reports a TLS handshake as a protocol error.
    #[derive(Debug)]
    pub struct Parser(request::Parser);

    impl Parser {
        /// A parser for arguments of up to `arg_len_max` bytes.
        pub fn new(arg_len_max: usize) -> Parser {
            Parser(request::Parser::new(arg_len_max))
        }

        /// The length of the request at the start of `buf`; `None` if it is incomplete.
        ///
        /// # Errors
        /// If the bytes are not a request.
        pub fn next(&mut self, buf: &[u8]) -> Result<Option<usize>, Broken> {
            self.0.next(buf).map_err(|broken| match broken {
                request::Broken::Protocol(text) => Broken::Protocol(text),
                request::Broken::Http => Broken::Http,
                request::Broken::Tls => Broken::Protocol("unexpected TLS handshake".to_owned()),
            })
        }

        /// The arguments of the request that [`next`](Self::next) has found in `buf`.
        pub fn args<'a>(&'a self, buf: &'a [u8]) -> Args<'a> {
            self.0.args(buf)
        }
    }

    /// Why the received bytes are not a request.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Broken {
        /// A protocol error, with its message.
        Protocol(String),
        /// An HTTP request.
        Http,
    }

    impl fmt::Display for Broken {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            match self {
                Broken::Protocol(text) => request::Broken::Protocol(text.clone()).fmt(f),
                Broken::Http => request::Broken::Http.fmt(f),
            }
        }
    }
}
