//! The link of a replica to its primary, as `INFO` and `ROLE` report it.

use std::time::Duration;

use emberkeep_client::internal::Address;

use crate::{
    error::Code,
    node::{
        Node,
        replication::{Advertised, Link},
    },
    resp::{fail::Fail, wire::reply::Reply},
};

pub(crate) const COPYING: Fail = Fail::text("LOADING this node still copies the data of its replica set");

/// The default is the link of a replica that has never known a primary.
#[derive(Debug, Default)]
pub(crate) struct LinkReport {
    /// The primary, or the last one.
    primary: Option<Advertised>,
    state: State,
    /// The time since the last contact. `None`: there was none since the startup.
    silence: Option<Duration>,
    offset: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Down,
    Copying,
    Up,
}

impl LinkReport {
    pub(crate) fn of(node: &Node) -> LinkReport {
        let stats = node.storage().stats();
        let (primary, state, heard_at) = match node.log().upstream() {
            Some(upstream) => {
                let state = match upstream.link {
                    _ if stats.halted.is_some() => State::Down,
                    Link::Following if !is_loading(node) => State::Up,
                    Link::Following | Link::Copying(..) => State::Copying,
                    _ => State::Down,
                };
                (Some(Advertised { http: upstream.primary, resp: upstream.resp }), state, upstream.heard_at)
            }
            None => {
                let mut set = node.log().replica_set();
                let last =
                    set.last_primary.filter(|id| *id != set.own).and_then(|id| set.members.remove(&id));
                (last, State::Down, node.log().replication().had_primary_at())
            }
        };
        LinkReport {
            primary,
            state,
            silence: heard_at.map(|at| node.storage().uptime_since(at)),
            offset: stats.appended.0,
        }
    }

    /// Monitors expect the fields of an unknown primary too. Redis Cluster also writes `?` for an unknown host.
    fn address(&self) -> (String, u16) {
        self.primary.as_ref().map_or_else(|| ("?".to_owned(), 0), redis_address)
    }

    /// The lines of `INFO replication`.
    pub(crate) fn info(&self) -> String {
        let ((host, port), offset) = (self.address(), self.offset);
        let silence = self.silence.map_or(-1, |silence| silence.as_secs() as i64);
        let (status, down_since) = match self.state {
            State::Up => ("up", String::new()),
            _ => ("down", format!("master_link_down_since_seconds:{silence}\r\n")),
        };
        format!(
            "master_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:{status}\r\n\
             master_last_io_seconds_ago:{silence}\r\nmaster_sync_in_progress:{}\r\n\
             slave_read_repl_offset:{offset}\r\nslave_repl_offset:{offset}\r\n{down_since}\
             slave_priority:100\r\nslave_read_only:1\r\n",
            u8::from(self.state == State::Copying)
        )
    }

    /// Writes the reply to `ROLE`.
    pub(crate) fn write_role(&self, reply: &mut Reply<'_>) {
        let (host, port) = self.address();
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(host.as_bytes());
        reply.int(port.into());
        reply.bulk(match self.state {
            State::Down => b"connect",
            State::Copying => b"sync",
            State::Up => b"connected",
        });
        reply.int(self.offset as i64);
    }
}

/// Whether reads get `-LOADING` until more data has arrived.
pub(crate) fn is_loading(node: &Node) -> bool {
    node.log().awaits_data() || node.count(0).is_err_and(|error| error.code() == Code::Recovering)
}

/// Whether this member lacks the users of its set, and can expect them from its primary.
pub(crate) fn expects_users(node: &Node) -> bool {
    // A new member knows no primary between two attempts to copy. It learns the members when one succeeds.
    let is_new = || node.log().is_member() && node.log().replica_set().members.is_empty();
    node.access().awaits_users()
        && (node.log().upstream().is_some() || is_new())
        && node.engine().halt_cause().is_none()
}

/// The Redis port of a node; port 0 if it has none.
pub(crate) fn redis_address(at: &Advertised) -> (String, u16) {
    let port = at.resp.as_ref().map_or(0, Address::port);
    (at.resp.as_ref().unwrap_or(&at.http).host().to_owned(), port)
}
