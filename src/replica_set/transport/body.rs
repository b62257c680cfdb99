//! The body of a message to another member, in pieces, so that frames are sent without a copy.

use bytes::Bytes;

/// Bytes that are sent one after the other.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    pub head: Vec<u8>,
    pub rest: Vec<Bytes>,
}

impl Body {
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        [&*self.head].into_iter().chain(self.rest.iter().map(|piece| &**piece))
    }

    pub fn len(&self) -> usize {
        self.pieces().map(<[u8]>::len).sum()
    }

    /// The body as its receiver gets it.
    #[cfg(test)]
    pub fn to_vec(&self) -> Vec<u8> {
        self.pieces().collect::<Vec<_>>().concat()
    }
}

impl From<Vec<u8>> for Body {
    fn from(head: Vec<u8>) -> Body {
        Body { head, rest: Vec::new() }
    }
}
