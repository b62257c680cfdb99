//! Positions in the replication stream of a primary.

use std::fmt;

use crate::tool::import::source::{field, number, replicas};

/// The position of a target set in the replication stream of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The replication id of the source.
    pub history: String,
    pub offset: u64,
    /// The offset behind the last write. Only pings and messages follow it.
    pub written: u64,
    /// The database that the stream has selected there.
    pub db: u32,
    /// While a dump is loaded: the id of that attempt. The offsets then count its writes.
    pub copy: Option<String>,
}

impl Position {
    pub(super) fn parse(text: &str) -> Option<Position> {
        let mut words = text.split(' ');
        let (history, offset, db) =
            (words.next()?.to_owned(), words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        let (written, copy) = match words.next() {
            Some(word) if let Some(written) = word.strip_prefix('=') => (written.parse().ok()?, None),
            copy => (offset, copy.map(str::to_owned)),
        };
        Some(Position { history, offset, written, db, copy })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.history, self.offset, self.db)?;
        match &self.copy {
            Some(copy) => write!(f, " {copy}"),
            None if self.written < self.offset => write!(f, " ={}", self.written),
            None => Ok(()),
        }
    }
}

/// The stream of a node, from its `INFO replication`.
#[derive(Debug)]
pub(crate) struct Head {
    pub is_primary: bool,
    pub history: String,
    pub offset: u64,
    /// The history before its last promotion or restart, and the first offset that is not part of it.
    pub earlier: (String, u64),
    /// The first offset that the node can still send.
    pub backlog_from: u64,
    /// The node has paused its writes for `FAILOVER`.
    pub is_failing_over: bool,
    /// The hosts and ports of its replicas. A tool such as this one has no port, and is left out.
    pub replicas: Vec<(String, u16)>,
}

impl Head {
    pub(crate) fn parse(info: &str) -> Head {
        let text = |name| field(info, name).unwrap_or_default().to_owned();
        Head {
            is_primary: text("role") == "master",
            history: text("master_replid"),
            offset: number(info, "master_repl_offset"),
            earlier: (text("master_replid2"), number(info, "second_repl_offset")),
            backlog_from: number(info, "repl_backlog_first_byte_offset"),
            is_failing_over: field(info, "master_failover_state").is_some_and(|state| state != "no-failover"),
            replicas: replicas(info),
        }
    }

    /// Where this stream continues a position. If the old primary has sent only messages since the fork, that is the fork.
    pub(super) fn resume(&self, position: &Position) -> Option<Position> {
        let (history, fork) = &self.earlier;
        let offset = match position.copy {
            Some(_) if [&self.history, history].contains(&&position.history) => position.offset,
            _ if position.history == self.history && position.offset <= self.offset => position.offset,
            _ if position.history == *history && position.written < *fork => position.offset.min(fork - 1),
            _ => return None,
        };
        Some(Position { offset, ..position.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_round_trips_through_text() {
        for text in ["a 7 2", "a 7 2 =5", "a 7 2 c0ffee"] {
            assert_eq!(Position::parse(text).unwrap().to_string(), text);
        }
        assert_eq!(Position::parse("a 7 2").unwrap().written, 7);
    }

    #[test]
    fn a_promoted_replica_continues_a_position_unless_it_lacks_a_write() {
        let head = Head::parse(
            "master_replid:new\nmaster_repl_offset:150\nmaster_replid2:old\nsecond_repl_offset:101",
        );
        for (position, resumed) in [
            ("new 150 0", Some(150)),
            ("new 151 0 =3", None),
            ("old 90 0", Some(90)),
            ("old 100 0", Some(100)),
            ("old 101 0", None),
            ("old 400 0 =100", Some(100)),
            ("old 400 0 =101", None),
            ("old 400 0 c0ffee", Some(400)),
            ("other 1 0", None),
        ] {
            let found = head.resume(&Position::parse(position).unwrap());
            assert_eq!(found.map(|found| found.offset), resumed, "{position}");
        }
    }
}
