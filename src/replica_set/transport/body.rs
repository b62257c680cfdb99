//! The body of a message to another member, in pieces, so that frames are sent without a copy.

use bytes::Bytes;

/// Bytes that are sent one after the other.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub head: Vec<u8>,
    pub rest: Vec<Bytes>,
    /// The message goes to another zone, whose link may be narrow or billed by the byte.
    pub is_compressible: bool,
}

impl Body {
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        [&*self.head].into_iter().chain(self.rest.iter().map(|piece| &**piece))
    }

    pub(crate) fn len(&self) -> usize {
        self.pieces().map(<[u8]>::len).sum()
    }

    /// The body as its receiver gets it.
    pub(crate) fn to_vec(&self) -> Vec<u8> {
        self.pieces().collect::<Vec<_>>().concat()
    }
}

impl From<Vec<u8>> for Body {
    fn from(head: Vec<u8>) -> Body {
        Body { head, rest: Vec::new(), is_compressible: false }
    }
}
