//! `cluster add`, `replace` and `remove`. The primary replies when the change is complete.
//!
//! After a failover the request is repeated, through another member if necessary. It then continues the running change.

#![expect(clippy::disallowed_methods, reason = "it waits for real servers, in real time")]

use std::{
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

use emberkeep_client::internal::Address;
use hyper::Method;
use serde_json::Value;

use super::{
    node::{ask_retryable, ask_status, read},
    waiting::show_until,
};
use crate::{
    error::{Code, Error, Result},
    replies::cluster::{Member, Status},
};

/// A frozen node keeps its connections open, so the next one is asked after this time.
const STATUS_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The tool gives up when no primary has worked on its request for this long.
const FAILOVER_MAX: Duration = Duration::from_secs(60);

/// Adds `new`, removes the member `old`, or both. Returns the status afterwards.
///
/// # Errors
/// `Io` if no primary answers; `InvalidArgument` with its reply if it refuses or undoes the change.
pub(super) fn change(node: &Address, new: Option<&Address>, old: Option<&str>) -> Result<Status> {
    let status = ask_status(node)?;
    let mut set = Set { node: node.clone(), status, served_at: Instant::now() };
    // The new node may have the same name.
    let is_old = |member: &&Member| old.is_some_and(|old| member.id == old || has_uid(member, old));
    let uid = match set.status.members().filter(is_old).collect::<Vec<_>>()[..] {
        [member] => member.uid.clone(),
        _ => None,
    };
    let (mut old, had_primary) = (old, set.status.set.primary.is_some());
    while let Some(request) = request(new, old) {
        let term = set.status.set.term;
        let (reply, has_primary) = (set.send(request), set.refresh());
        let Err(error) = reply else { break };
        let has_failed_over = !has_primary || set.status.set.term != term;
        let has_left = |set: &Set| {
            uid.as_ref().is_some_and(|uid| set.status.members().all(|member| !has_uid(member, uid)))
        };
        // The status also shows an uncommitted removal, but the primary refuses a repeated one only after the commit.
        if new.is_none() && error.code() == Code::InvalidArgument && !has_failed_over && has_left(&set) {
            break;
        }
        if !had_primary && !has_primary || error.code() == Code::InvalidArgument && !has_failed_over {
            return Err(if error.code() == Code::Io { error } else { Error::invalid(error.detail()) });
        }
        set.await_primary(&error)?;
        if let Some(uid) = &uid {
            old = (new.is_none() || !has_left(&set)).then_some(uid);
            set.move_lead_from(uid);
        }
    }
    Ok(set.status)
}

/// The request for what remains to be done.
fn request(new: Option<&Address>, old: Option<&str>) -> Option<(Method, String)> {
    Some(match (new, old) {
        (Some(new), None) => (Method::POST, format!("/cluster/nodes?url={new}")),
        (Some(new), Some(old)) => (Method::POST, format!("/cluster/nodes?url={new}&replaces={old}")),
        (None, old) => (Method::DELETE, format!("/cluster/nodes/{}", old?)),
    })
}

/// A replica set, as the tool has last seen it.
struct Set {
    /// The member that has reported `status`.
    node: Address,
    status: Status,
    /// When a primary was last known to work on the request.
    served_at: Instant,
}

impl Set {
    /// Sends a request, and shows the progress until the reply or a failover.
    fn send(&mut self, (method, target): (Method, String)) -> Result<Value> {
        let (node, term) = (self.node.clone(), self.status.set.term);
        let reply = ask_in_background(&node, method, target);
        let operations = || {
            (self.refresh() && self.node == node && self.status.set.term == term).then(|| {
                self.served_at = Instant::now();
                self.status.operations().to_vec()
            })
        };
        show_until(&reply, operations)
            .unwrap_or_else(|| Err(Error::new(Code::OutcomeUnknown, "the primary has not replied")))
    }

    /// Reads the status from the first member that knows a primary. False: none does.
    fn refresh(&mut self) -> bool {
        let others = self.status.members().filter_map(|member| member.url.as_ref()?.parse().ok());
        // The API key must not leave TLS.
        let others =
            others.filter(|at: &Address| *at != self.node && at.is_encrypted() >= self.node.is_encrypted());
        // Behind a port mapping, another server may have the address of a member.
        let is_known = |member: &Member| self.status.members().any(|known| known.uid == member.uid);
        let found = [self.node.clone()].into_iter().chain(others).find_map(|node| {
            let reply = ask_in_background(&node, Method::GET, "/cluster/status".to_owned());
            let status: Status = read(&node, reply.recv_timeout(STATUS_MAX).ok()?.ok()?).ok()?;
            (status.set.primary.is_some() && status.members().any(is_known)).then_some((node, status))
        });
        found.map(|found| (self.node, self.status) = found).is_some()
    }

    fn await_primary(&mut self, cause: &Error) -> Result<()> {
        while self.served_at.elapsed() < FAILOVER_MAX {
            thread::sleep(RETRY_PAUSE);
            if self.refresh() {
                return Ok(());
            }
        }
        let what = "no primary has confirmed the change, which may still complete: check `cluster status`";
        Err(Error::new(Code::Io, format!("{what} ({cause})")))
    }

    /// Moves the leadership away from the leaving member, which a failover may have elected. If that fails, the next request
    /// reports it.
    fn move_lead_from(&mut self, uid: &str) {
        let leads = self.status.members().any(|member| has_uid(member, uid) && member.role == "primary");
        let able = self
            .status
            .members()
            .filter(|member| leads && !has_uid(member, uid) && member.votes == Some(true));
        let able: Vec<String> = able.filter_map(|member| member.uid.clone()).collect();
        for next in able {
            let sent = self.send((Method::POST, format!("/cluster/primary?name={next}")));
            if !sent.is_err_and(|error| error.code() == Code::InvalidArgument) {
                return;
            }
        }
    }
}

fn has_uid(member: &Member, uid: &str) -> bool {
    member.uid.as_deref() == Some(uid)
}

/// Sends a request on its own thread. The thread is not joined, because the request may hang.
fn ask_in_background(node: &Address, method: Method, target: String) -> Receiver<Result<Value>> {
    let (node, (reply, replied)) = (node.clone(), mpsc::channel());
    thread::spawn(move || reply.send(ask_retryable(&node, method, &target, None)).ok());
    replied
}
