//! Prefetches the entries for the requests of a pipeline before they run, so that their cache misses overlap.
//!
//! This is only an optimisation. Invalid requests, and first arguments that are not keys, do no harm here.

use std::cell::RefCell;

use crate::{
    node::{Key, Node},
    resp::wire::request::Parser,
};

/// Requests per prefetch: about the number of cache misses that a core can have in flight.
const AHEAD: usize = 16;

thread_local! {
    static LOOKAHEAD_PARSER: RefCell<Parser> = RefCell::new(Parser::new(usize::MAX >> 1));
}

/// Prefetches the entries for the first requests in `pending`, of which the first one is complete. Returns the number of these
/// requests, at least 1.
pub(super) fn fetch(node: &Node, namespace: u16, pending: &[u8]) -> usize {
    let mut keys = [&[][..]; AHEAD];
    let (mut seen, mut at) = (0, 0);
    LOOKAHEAD_PARSER.with_borrow_mut(|parser| {
        parser.forget();
        while seen < AHEAD
            && let Ok(Some(len)) = parser.next(&pending[at..])
        {
            keys[seen] =
                parser.first_key(&pending[at..]).map_or(&[], |(from, to)| &pending[at + from..at + to]);
            seen += 1;
            at += len;
        }
    });
    // A single key would gain nothing.
    if keys[..seen].iter().any(|key| *key != keys[0]) {
        node.prefetch(keys[..seen].iter().map(|bytes| Key { namespace, bytes }));
    }
    seen.max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_requests_are_counted_up_to_the_first_that_is_not() {
        let (node, get) = (Node::simulated(), b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
        assert_eq!(fetch(&node, 0, get), 1);
        assert_eq!(fetch(&node, 0, &[&get[..], &get[..], &get[..9]].concat()), 2);
        assert_eq!(fetch(&node, 0, &[&get[..], b"PING\r\n", b"*1\r\n$4\r\nPING\r\n", b"?"].concat()), 3);
        assert_eq!(fetch(&node, 0, &[&get[..], b"*1\r\n$x\r\n", &get[..]].concat()), 1);
        assert_eq!(fetch(&node, 0, &get.repeat(AHEAD + 1)), AHEAD);
        // The incomplete request of the last call is forgotten.
        assert_eq!(fetch(&node, 0, &[&get[..], b"*3\r\n$3\r\nSET\r\n$1"].concat()), 1);
        assert_eq!(fetch(&node, 0, &get.repeat(2)), 2);
    }
}
