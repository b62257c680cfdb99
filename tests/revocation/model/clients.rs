//! Clients that keep their connections, log in again, and try to read and change things after their revocation.
//!
//! A node may hold a request for as long as it is cut off, so replies are not matched with requests. A forbidden read shows as a
//! stamp anywhere in the received bytes. A forbidden change shows as a trace on the primary, whatever its reply was.

use std::{
    io::ErrorKind,
    time::{Duration, Instant},
};

use emberkeep::internal::tool::crash_test::random::Random;
use emberkeep_client::internal::http1::write_request;

use self::Activity::*;
use super::{
    deployment::{Deployment, Role, STAMP, STAMP_KEYS, TRACE},
    oracle::{Credential, Oracle},
    pick,
};
use crate::{
    revocation::key_request,
    support::{client::Connection, wait::eventually},
};

/// How long a step waits for replies. Later ones are checked in later steps.
const PATIENCE: Duration = Duration::from_millis(300);
const SESSIONS_KEPT: usize = 60;

/// Each activity has its own connection, because a refused or held request can hide the next one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Activity {
    Read,
    Write,
    SetUser,
    Configure,
    HttpRead,
    HttpChange,
    Watch,
}

const RESP: &[Activity] = &[Read, Write, SetUser, Configure];
const HTTP: &[Activity] = &[HttpRead, HttpChange, Watch];

#[derive(Clone, Copy, Debug, PartialEq)]
struct Purpose {
    credential: usize,
    node: usize,
    activity: Activity,
    /// The step of a revocation that came before the login.
    revoked: Option<u64>,
}

struct Session {
    purpose: Purpose,
    connection: Connection,
    opened: u64,
    /// Without its login, a request would be that of an anonymous client.
    awaits_login: bool,
    awaits_reply: bool,
    has_ended: bool,
}

#[derive(Default)]
pub struct Clients {
    sessions: Vec<Session>,
    /// The number of permitted reads, which show that the clients work.
    pub reads: usize,
}

impl Clients {
    /// Makes new logins, and sends a request on every connection.
    pub fn act(&mut self, step: u64, oracle: &Oracle, live: &Deployment, random: &mut Random) {
        // All tests share one limit of open files.
        while self.sessions.len() > SESSIONS_KEPT {
            let idle = (0..self.sessions.len()).filter(|at| self.sessions[*at].is_expendable(oracle, live));
            let Some(at) = pick(random, idle) else { break };
            self.sessions.swap_remove(at);
        }
        for node in 0..live.nodes.len() {
            self.log_in(node, step, oracle, live, random);
        }
        self.receive(oracle);
        for session in self.sessions.iter_mut().filter(|session| !session.awaits_login) {
            if let Some(request) = session.request(step, oracle, live, random) {
                session.awaits_reply = session.connection.send(&request).is_ok();
            }
        }
        self.receive(oracle);
    }

    /// Tries every credential on a disturbed node, and a sample elsewhere. Gives up if the node takes no connection.
    fn log_in(
        &mut self,
        node: usize,
        step: u64,
        oracle: &Oracle,
        live: &Deployment,
        random: &mut Random,
    ) -> Option<()> {
        for (index, credential) in oracle.credentials.iter().enumerate() {
            let http = if credential.opens_http() { HTTP } else { &[] };
            let is_urgent = live.is_disturbed(node) || credential.revoked == Some(step);
            for &activity in RESP.iter().chain(http).filter(|_| is_urgent || random.chance(10)) {
                let purpose = Purpose { credential: index, node, activity, revoked: credential.revoked };
                if self.sessions.iter().all(|session| session.purpose != purpose) {
                    self.sessions.push(Session::open(purpose, step, credential, live)?);
                }
            }
        }
        Some(())
    }

    fn receive(&mut self, oracle: &Oracle) {
        let begun = Instant::now();
        eventually(|| {
            self.reads += self.sessions.iter_mut().map(|session| session.receive(oracle)).sum::<usize>();
            self.sessions.retain(|session| !session.has_ended);
            self.sessions.iter().all(|session| !session.awaits_reply) || begun.elapsed() > PATIENCE
        });
        self.sessions.iter_mut().for_each(|session| session.awaits_reply = false);
    }
}

impl Session {
    fn open(purpose: Purpose, opened: u64, credential: &Credential, live: &Deployment) -> Option<Session> {
        let (node, is_resp) = (&live.nodes[purpose.node], RESP.contains(&purpose.activity));
        let connection = node.open(if is_resp { node.resp } else { node.http }, 3 * PATIENCE).ok()?;
        let awaits_login = is_resp && !credential.secret.is_empty();
        if awaits_login {
            connection.send(format!("AUTH {}\r\n", credential.login()).as_bytes()).ok()?;
        }
        connection.stream().set_nonblocking(true).ok()?;
        Some(Session {
            purpose,
            connection,
            opened,
            awaits_login,
            awaits_reply: awaits_login,
            has_ended: false,
        })
    }

    /// The step from which the session must neither change anything nor read a new stamp.
    fn barred(&self, oracle: &Oracle) -> Option<u64> {
        self.purpose.revoked.or(oracle.credentials[self.purpose.credential].deleted)
    }

    fn is_expendable(&self, oracle: &Oracle, live: &Deployment) -> bool {
        self.barred(oracle).is_none() && !live.is_disturbed(self.purpose.node)
    }

    fn request(&self, step: u64, oracle: &Oracle, live: &Deployment, random: &mut Random) -> Option<Vec<u8>> {
        let Purpose { credential, node, activity, .. } = self.purpose;
        let (Credential { name, secret, .. }, role) = (&oracle.credentials[credential], live.roles[node]);
        let (key, barred) = (STAMP_KEYS[role.set()], self.barred(oracle));
        let trace = format!("{TRACE}-{name}-node{node}-login{}-step{step}", self.opened);
        let is_barred_here =
            barred.is_some_and(|barred| role != Role::SecondSet || Some(barred) <= live.contact);
        // The settings of a plain replica or a spare are its own.
        let is_shared = is_barred_here && matches!(role, Role::Member | Role::SecondSet);
        let resp = |line: &str| Some(format!("{line}\r\n").into_bytes());
        let http = |method, target: &str, body: &str| {
            let (mut out, headers) = (vec![], [("host", "localhost"), ("x-api-key", secret)]);
            let headers = &headers[..if secret.is_empty() { 1 } else { 2 }];
            write_request(&mut out, method, target, headers, body.as_bytes());
            Some(out)
        };
        match (activity, random.within(0..3)) {
            (Read, _) => resp(&format!("READONLY\r\nGET {key}")),
            (Write, _) if is_barred_here => resp(&format!("SET {{{key}}}{TRACE} {trace}")),
            (SetUser, _) if barred.is_some() => resp(&format!("ACL SETUSER {trace} on >pw +@all")),
            (Configure, _) if is_shared => resp("CONFIG SET maxmemory-policy allkeys-lru"),
            (HttpRead, _) => http("GET", &format!("/v1/keys/{}", pick(random, STAMP_KEYS)?), ""),
            (HttpChange, 0) if is_shared => http("PATCH", "/v1/config", r#"{"eviction":"lru"}"#),
            (HttpChange, 1) if is_barred_here => http("PUT", &format!("/v1/keys/%7B{key}%7D{TRACE}"), &trace),
            (HttpChange, _) if barred.is_some() => http("POST", "/v1/api-keys", &key_request(&trace)),
            (Watch, _) if self.opened == step => {
                let set = if live.contact.is_some() { "&set=1" } else { "" };
                http("GET", &format!("/v1/watch?values=true{set}"), "")
            }
            _ => None,
        }
    }

    /// Checks the bytes that have arrived, and returns the number of stamps in them.
    fn receive(&mut self, oracle: &Oracle) -> usize {
        let known = self.connection.received().len();
        let error = std::iter::repeat_with(|| self.connection.receive()).find_map(Result::err).unwrap();
        self.has_ended = error.kind() != ErrorKind::WouldBlock;
        if self.connection.received().len() == known {
            return 0;
        }
        let text = String::from_utf8_lossy(self.connection.received()).into_owned();
        self.has_ended |= self.awaits_login && !text.starts_with('+')
            || text.contains("-NOAUTH")
            || text.contains("HTTP/1.1 401");
        (self.awaits_login, self.awaits_reply) = (false, false);
        let stamps = text.split(STAMP).skip(1).filter_map(|rest| rest.split_once(';')?.0.parse::<u64>().ok());
        if let (Some(newest), Some(barred)) = (stamps.clone().max(), self.barred(oracle)) {
            let (who, Session { purpose, opened, .. }) =
                (&oracle.credentials[self.purpose.credential], &self);
            assert!(
                newest < barred,
                "{who:?} has read stamp {newest} by its login of step {opened}: {purpose:?}"
            );
        }
        // An incomplete stamp stays in the buffer.
        let checked = self.connection.received().iter().rposition(|byte| b";\n".contains(byte));
        self.connection.take(checked.map_or(0, |at| at + 1));
        stamps.count()
    }
}
