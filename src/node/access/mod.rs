//! Access control.
//!
//! A client authenticates with a *key*, whose [`Grant`] defines its rights. Keys are in the configuration of the data set, so
//! they are valid on every replica and in every backup. Only their hashes are stored. The *operator's key* is set at the start
//! of a node (`--admin-key-file`) and is not stored in the data.
//!
//! As soon as there is any key, every client needs one. While there is none, every client has all rights. A server that other
//! machines can reach does not start like that (`config`).
//!
//! The Redis port also has *users* with passwords (`login`). Once its user `default` is restricted, the other ports need a key.
//!
//! A connection caches its [`Pass`]. Two atomic loads check that it is still valid, so a revoked key is refused from the next
//! request on.

mod caller;
mod confirm;
mod first_contact;
mod grant;
mod guesses;
mod keys;
mod login;
mod own_users;
mod protection;
mod table;
mod throttle;
mod user_changes;
mod user_settings;

use std::{
    net::IpAddr,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use sha2::{Digest as _, Sha256};

pub(crate) use self::{
    caller::Caller,
    user_changes::{ForwardUsers, NEEDS_PEER_KEY},
};
use self::{
    confirm::Questions,
    first_contact::FirstContact,
    guesses::Guesses,
    login::Login,
    protection::Protection,
    table::{AccessVersion, Table},
    throttle::Throttle,
};
pub(crate) use self::{
    grant::{Grant, Right},
    keys::{KeyInfo, NewKey},
};
use super::{
    configuration::{ConfigStore, users::DEFAULT_USER},
    replication::ReplicatedLog,
    storage::Storage,
    topology::Topology,
};
use crate::{
    error::{Code, Error, Result},
    placement::FIRST,
    sync::Mutex,
};

/// Minimum length of the operator's key. A shorter one could be guessed.
const OPERATOR_KEY_MIN: usize = 16;
/// The name of the operator's key in logs and lists.
const OPERATOR: &str = "operator";
/// The interval at which a held request checks whether it may run.
const HELD_POLL: Duration = Duration::from_millis(10);

/// Proof that a client has shown a key, or needs none.
#[derive(Clone, Debug)]
pub(crate) struct Pass {
    grant: Arc<Grant>,
    /// The id of the key; `None` if the client needed none.
    id: Option<Arc<str>>,
    /// The version of the keys and users that the pass was checked against.
    at: AccessVersion,
    /// The pass belongs to an admin, so it permits everything.
    is_unlimited: bool,
    /// `None` for an API key, and outside the Redis port.
    login: Option<Login>,
}

impl Pass {
    fn new(grant: Arc<Grant>, id: Option<Arc<str>>, at: AccessVersion) -> Pass {
        let is_unlimited = grant.right == Right::Admin && !grant.is_limited();
        Pass { grant, id, at, is_unlimited, login: None }
    }

    /// What the client may do.
    pub(crate) fn grant(&self) -> &Arc<Grant> {
        &self.grant
    }

    /// Whether the client has shown a key. False if it needed none.
    pub(crate) fn has_key(&self) -> bool {
        self.id.is_some()
    }
}

/// Decides which clients a node admits: its keys, its users, and the counters for its limits.
pub(crate) struct Access {
    pub(super) storage: Arc<Storage>,
    pub(super) log: Arc<ReplicatedLog>,
    pub(super) config: Arc<ConfigStore>,
    pub(super) topology: Arc<Topology>,
    /// The operator's startup settings.
    rules: OnceLock<Rules>,
    /// The keys of the data set, as parsed at the last lookup.
    table: Mutex<Arc<Table>>,
    own_changes: AtomicU64,
    guesses: Guesses,
    questions: Questions,
    first_contact: FirstContact,
    protection: Protection,
    /// Held while this node changes users.
    changing: tokio::sync::Mutex<()>,
    /// Why the users of the settings are not stored.
    unstored: Mutex<String>,
    forward: OnceLock<Weak<dyn ForwardUsers>>,
    has_peer_key: AtomicBool,
    /// The peer key is no secret.
    has_public_peer_key: AtomicBool,
    /// The record of the settings is not written until the data has users.
    lacks_record: AtomicBool,
    /// Protected mode: clients on other machines need a password or a key.
    is_local_only: AtomicBool,
    limits_rate: AtomicBool,
    /// Requests, by the id of a key, or by address.
    rate: Throttle<Who>,
    everybody: Arc<Grant>,
    operator: Arc<Grant>,
}

/// The client whose requests are counted together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Who {
    Key(Arc<str>),
    Address(IpAddr),
}

#[derive(Default)]
struct Rules {
    operator: Option<[u8; 32]>,
    is_open: bool,
}

impl Rules {
    /// Whether a key closes all ports. `needs_keys`: the data set requires keys.
    fn closes(&self, needs_keys: bool) -> bool {
        !self.is_open && (self.operator.is_some() || needs_keys)
    }
}

impl Access {
    pub(super) fn new(topology: &Arc<Topology>) -> Arc<Access> {
        let all = |name: &str| {
            let (prefix, databases) = Default::default();
            Arc::new(Grant { name: name.to_owned(), right: Right::Admin, prefix, databases })
        };
        Arc::new(Access {
            storage: topology.storage.clone(),
            log: topology.log.clone(),
            config: topology.config.clone(),
            topology: topology.clone(),
            rules: OnceLock::new(),
            table: Mutex::default(),
            own_changes: AtomicU64::new(0),
            guesses: Guesses::default(),
            questions: Questions::default(),
            first_contact: FirstContact::default(),
            protection: Protection::default(),
            changing: tokio::sync::Mutex::default(),
            unstored: Mutex::default(),
            forward: OnceLock::new(),
            has_peer_key: AtomicBool::new(false),
            has_public_peer_key: AtomicBool::new(false),
            lacks_record: AtomicBool::new(false),
            is_local_only: AtomicBool::new(false),
            limits_rate: AtomicBool::new(false),
            rate: Throttle::new(1, 1),
            everybody: all("default"),
            operator: all(OPERATOR),
        })
    }

    fn rules(&self) -> &Rules {
        self.rules.get_or_init(Rules::default)
    }

    fn is_stranger(&self, from: IpAddr) -> bool {
        self.is_local_only.load(Ordering::Relaxed) && !from.to_canonical().is_loopback()
    }
}

/// Checks a key that the operator has chosen, and removes white space around it.
///
/// # Errors
/// `InvalidArgument` if it could be guessed, or cannot be sent in a header.
pub(crate) fn operator_key(text: &str) -> Result<&str> {
    let key = text.trim();
    if key.len() < OPERATOR_KEY_MIN || !key.bytes().all(|b| b.is_ascii_graphic()) {
        let what = format!("an admin key has at least {OPERATOR_KEY_MIN} visible characters and no blanks");
        return Err(Error::invalid(format!(
            "{what}, got={}; `openssl rand -hex 32` prints a good one",
            key.len()
        )));
    }
    if key.starts_with(keys::BEGIN) {
        let what = "an admin key does not begin with ek_: those are the keys that `key add` makes";
        return Err(Error::invalid(what));
    }
    Ok(key)
}

impl Access {
    /// Sets the operator's key, once and before the first request.
    pub(crate) fn protect(&self, operator: Option<&str>, is_open: bool) {
        let rules = Rules { operator: operator.map(|key| hash(key.as_bytes())), is_open };
        assert!(self.rules.set(rules).is_ok(), "this is decided before the first request");
    }

    /// In protected mode, clients on other machines are never served without a password or a key.
    pub(crate) fn set_protected_mode(&self, is_on: bool) {
        self.is_local_only.store(is_on, Ordering::Relaxed);
    }

    pub(crate) fn protected_mode(&self) -> bool {
        self.is_local_only.load(Ordering::Relaxed)
    }

    /// Whether clients need a key.
    pub(crate) fn requires_key(&self) -> bool {
        self.has_closing_key() || !self.keys().users[DEFAULT_USER].is_open()
    }

    /// Whether a key closes all ports.
    pub(crate) fn has_closing_key(&self) -> bool {
        self.rules().closes(self.keys().needs_keys)
    }

    /// What each key allows, that of the operator first.
    ///
    /// # Errors
    /// As [`list_keys`](Self::list_keys).
    pub(crate) fn grants(&self) -> Result<Vec<Grant>> {
        let operator = self.rules().operator.map(|_| (*self.operator).clone());
        Ok(operator.into_iter().chain(self.list_keys()?.into_iter().map(|key| key.grant)).collect())
    }

    /// Whether this node may have yet to receive API keys or users: from its primary, or from the cluster that its set joins.
    fn may_lack_keys(&self) -> bool {
        self.log.is_behind() || self.topology.placement().is_some_and(|placement| placement.is_awaited())
    }

    fn is_later_set(&self) -> bool {
        self.topology.joined_placement().is_some_and(|placement| placement.own != FIRST)
    }

    /// Whether requests must wait, because this node may lack revocations, or its data lacks the protection of its settings.
    #[inline]
    pub(crate) fn holds_requests(&self) -> bool {
        self.awaits_first_contact() || self.awaits_protection()
    }

    /// Waits while this node [holds requests](Self::holds_requests).
    pub(crate) async fn hold_request(&self) {
        while self.holds_requests() {
            tokio::time::sleep(HELD_POLL).await;
        }
    }

    /// Whether any key exists.
    pub(crate) fn has_keys(&self) -> bool {
        self.rules().operator.is_some() || !self.keys().keys.is_empty()
    }

    /// Authenticates a client that sends this key, or none.
    pub(crate) fn pass(&self, secret: Option<&[u8]>, from: IpAddr) -> Result<Pass> {
        // Read first, so that a change in between is noticed at the next request.
        let at = self.access_version();
        if !self.requires_key() && !self.is_stranger(from) {
            return Ok(Pass::new(self.everybody.clone(), None, at));
        }
        let Some(secret) = secret else {
            let what = "this server requires an API key: send `Authorization: Bearer KEY` over HTTP, or AUTH on the Redis port";
            return Err(self.refusal(what));
        };
        let refused = || self.refusal("this key is wrong, or it was revoked");
        let table = self.keys();
        if secret.starts_with(keys::BEGIN.as_bytes()) {
            // These keys are too long to guess, so attempts are not limited. A limit would let an attacker lock out clients.
            if let Some(pass) = table.find(secret) {
                return Ok(pass);
            }
            // Read before the second lookup: the keys may have arrived meanwhile.
            let may_lack_keys = self.may_lack_keys();
            return self
                .keys()
                .find(secret)
                .ok_or_else(|| if may_lack_keys { not_yet_known("key") } else { refused() });
        }
        self.guesses.check(&(from, None), self.storage.monotonic())?;
        if let Some(pass) = self.operator_pass(secret, &table) {
            return Ok(pass);
        }
        if self.guesses.count((from, None), secret, self.storage.monotonic()) {
            tracing::warn!(%from, "a client has sent a wrong operator's key");
        }
        Err(refused())
    }

    /// Refuses a client for this reason. If no key exists that it could send, the error says how to get the first one.
    fn refusal(&self, why: &'static str) -> Error {
        let no_keys = "this server requires an API key, but has none: start it with --admin-key-file or \
                       EMBERKEEP_ADMIN_KEY, and send that key; a Redis password works only on the Redis port";
        Error::new(Code::Unauthenticated, if self.has_keys() || self.may_lack_keys() { why } else { no_keys })
    }

    fn operator_pass(&self, secret: &[u8], table: &Table) -> Option<Pass> {
        // The time that it takes to compare hashes reveals nothing about the key.
        (self.rules().operator == Some(hash(secret)))
            .then(|| Pass::new(self.operator.clone(), Some(OPERATOR.into()), table.at))
    }

    /// Whether requests with this pass need no further checks: it permits everything, and no rate limit is set.
    #[inline]
    pub(crate) fn is_free(&self, pass: &Pass) -> bool {
        pass.is_unlimited && self.is_current(pass) && !self.limits_rate.load(Ordering::Relaxed)
    }

    /// Whether the configuration is unchanged since this pass was checked.
    #[inline]
    pub(crate) fn is_current(&self, pass: &Pass) -> bool {
        pass.at == self.access_version()
    }

    /// Checks a pass again after a change of the configuration.
    pub(crate) fn renewed(&self, pass: &Pass) -> Option<Pass> {
        let table = self.keys();
        if let Some(login) = &pass.login {
            return self.renewed_user(pass, login, &table);
        }
        let grant = match &pass.id {
            None if self.requires_key() => return None,
            None => &pass.grant,
            Some(id) if **id == *OPERATOR => &pass.grant,
            Some(id) => &table.keys.get(id)?.1,
        };
        Some(Pass::new(grant.clone(), pass.id.clone(), table.at))
    }

    /// Checks a pass again, after its request has waited or has read.
    ///
    /// # Errors
    /// `Unauthenticated` if it was revoked meanwhile.
    #[inline]
    pub(crate) fn check_pass(&self, pass: &Pass) -> Result<()> {
        match pass.has_key() {
            _ if self.is_current(pass) || self.renewed(pass).is_some() => Ok(()),
            true => Err(Error::new(Code::Unauthenticated, "the API key of this client was revoked")),
            false => Err(Error::new(Code::Unauthenticated, "this server now requires an API key")),
        }
    }

    /// As [`check_pass`](Self::check_pass), after a read of the log. A replica has a revocation in its log before it applies it.
    pub(crate) async fn check_log_reader(&self, pass: Option<&Pass>) -> Result<()> {
        if pass.is_none() && !self.has_public_peer_key.load(Ordering::Relaxed) {
            return Ok(());
        }
        while self.storage.engine.is_config_arriving() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        match pass {
            Some(pass) => self.check_pass(pass),
            None if self.refuses_peers() => {
                Err(Error::new(Code::NoPeer, "this server now requires a secret peer key"))
            }
            None => Ok(()),
        }
    }

    /// Notes that the peer key is no secret.
    pub(crate) fn note_public_peer_key(&self) {
        self.has_public_peer_key.store(true, Ordering::Relaxed);
    }

    /// Whether the peer key would let anyone bypass the keys of clients.
    pub(crate) fn refuses_peers(&self) -> bool {
        self.has_public_peer_key.load(Ordering::Relaxed) && self.requires_key()
    }

    /// Limits the requests per second of each key, and of each address without a key.
    pub(crate) fn set_rate_limit(&self, per_sec: Option<u32>) {
        if let Some(per_sec) = per_sec {
            self.rate.set(per_sec, per_sec);
        }
        self.limits_rate.store(per_sec.is_some(), Ordering::Relaxed);
    }

    /// The limit that [`set_rate_limit`](Self::set_rate_limit) has set.
    pub(crate) fn rate_limit(&self) -> Option<u32> {
        self.limits_rate.load(Ordering::Relaxed).then(|| self.rate.per_sec())
    }

    /// Counts a request.
    #[inline]
    pub(crate) fn count_request(&self, pass: &Pass, from: IpAddr) -> Result<()> {
        if self.limits_rate.load(Ordering::Relaxed) { self.take_turn(pass, from) } else { Ok(()) }
    }

    fn take_turn(&self, pass: &Pass, from: IpAddr) -> Result<()> {
        let who = pass.id.clone().map_or(Who::Address(from), Who::Key);
        let (rate, now) = (&self.rate, self.storage.monotonic());
        let refused = |wait: Duration| {
            let what = format!("more than {} requests per second, try again in", rate.per_sec());
            Error::new(Code::RateLimited, format!("{what} {} ms", wait.as_millis() + 1))
        };
        rate.check(&who, now).map_err(refused)?;
        rate.take(who, now);
        Ok(())
    }
}

fn hash(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

/// The refusal of a key or password that may still arrive. Clients retry it, but give up on a wrong one.
fn not_yet_known(secret: &str) -> Error {
    let why = "but it is not up to date with its primary or cluster: try again";
    Error::new(Code::Recovering, format!("this node does not know the {secret}, {why}"))
}

#[cfg(test)]
mod tests {
    use emberkeep_client::internal::Address;
    use emberkeep_storage::{
        Key,
        internal::sim::{clock::SimClock, disk::SimDisk},
    };

    use super::*;
    use crate::node::replication::Advertised;

    pub(super) const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    pub(super) const OPERATOR_KEY: &str = "0123456789abcdef";

    fn new_key(name: &str, right: Right) -> NewKey {
        NewKey { name: name.to_owned(), right, prefix: b"app:".to_vec(), databases: vec![0, 3] }
    }

    fn add(access: &Access, key: NewKey) -> String {
        access.add_key(key, "a test").unwrap().0
    }

    #[test]
    fn access_is_open_until_a_key_exists_and_then_needs_one() {
        let access = Access::simulated();
        let before = access.pass(None, HERE).unwrap();
        before.grant().check(Right::Admin).unwrap();
        let admin = NewKey { name: "ada".into(), right: Right::Admin, prefix: vec![], databases: vec![] };
        let secret = add(&access, admin);
        assert!(!access.is_current(&before) && access.renewed(&before).is_none());
        assert_eq!(access.pass(None, HERE).unwrap_err().code(), Code::Unauthenticated);
        assert_eq!(access.pass(Some(b"ek_00000000_x"), HERE).unwrap_err().code(), Code::Unauthenticated);
        assert_eq!(access.pass(Some(secret.as_bytes()), HERE).unwrap().grant().name, "ada");
    }

    #[test]
    fn a_key_grants_its_rights_until_it_is_revoked() {
        let access = Access::simulated();
        access.protect(Some(OPERATOR_KEY), false);
        access.pass(Some(OPERATOR_KEY.as_bytes()), HERE).unwrap().grant().check(Right::Admin).unwrap();
        let secret = add(&access, new_key("shop", Right::Writer));
        let pass = access.pass(Some(secret.as_bytes()), HERE).unwrap();
        let grant = pass.grant();
        grant.check(Right::Writer).unwrap();
        assert!(grant.check(Right::Admin).unwrap_err().detail().contains("needs the role admin"));
        grant.check_key(Key { namespace: 3, bytes: b"app:1" }).unwrap();
        assert!(grant.check_key(Key { namespace: 3, bytes: b"ap" }).unwrap_err().detail().contains("app:"));
        assert!(grant.check_key(Key { namespace: 1, bytes: b"app:1" }).unwrap_err().detail().contains("0,3"));
        access.log.request(access.revoke_key("shop", "a test").unwrap());
        assert!(!access.is_current(&pass) && access.renewed(&pass).is_none());
        assert!(access.pass(Some(secret.as_bytes()), HERE).is_err());
    }

    /// Clients retry a 503, but no 401.
    #[test]
    fn a_replica_calls_a_key_or_password_wrong_only_while_it_is_up_to_date() {
        let clock = Arc::new(SimClock::new());
        let access = Access::new(&Topology::new(&ConfigStore::new(&ReplicatedLog::new(
            &Storage::simulated_with(&SimDisk::new(), clock.clone()),
        ))));
        access.protect(Some(OPERATOR_KEY), false);
        access.storage.engine.demote().unwrap();
        let refusal = || {
            let code = access.pass(Some(b"ek_00000000_x"), HERE).unwrap_err().code();
            assert_eq!(access.log_in("shop", b"pw", HERE).unwrap_err().code(), code);
            code
        };
        let (replication, primary) = (&access.log.replication, Address::new("primary", 8080));
        assert_eq!(refusal(), Code::Recovering, "it knows no primary");
        replication.elected(Some(Advertised { http: primary.clone(), resp: None }));
        assert_eq!(refusal(), Code::Recovering, "it has not caught up");
        replication.report(&primary, |upstream| upstream.current_at = Some(access.storage.monotonic()));
        replication.set_complete(false);
        assert_eq!(refusal(), Code::Recovering, "it copies the data");
        replication.set_complete(true);
        assert_eq!(refusal(), Code::Unauthenticated);
        clock.advance(Duration::from_secs(2));
        assert_eq!(refusal(), Code::Recovering, "it lags");
    }

    #[test]
    fn a_set_that_waits_to_join_a_cluster_calls_no_key_wrong() {
        let access = Access::simulated();
        access.protect(Some(OPERATOR_KEY), false);
        access.topology.await_cluster();
        assert_eq!(access.pass(Some(b"ek_00000000_x"), HERE).unwrap_err().code(), Code::Recovering);
    }

    #[test]
    fn wrong_keys_are_counted_by_address() {
        let access = Access::simulated();
        access.protect(Some(OPERATOR_KEY), false);
        for guess in 0..guesses::WRONG_MAX {
            assert_eq!(
                access.pass(Some(&guess.to_le_bytes()), HERE).unwrap_err().code(),
                Code::Unauthenticated
            );
        }
        assert_eq!(access.pass(Some(OPERATOR_KEY.as_bytes()), HERE).unwrap_err().code(), Code::RateLimited);
        access.pass(Some(OPERATOR_KEY.as_bytes()), "10.0.0.7".parse().unwrap()).unwrap();
    }

    #[test]
    fn requests_beyond_the_limit_are_refused_until_it_is_lifted() {
        let access = Access::simulated();
        let pass = access.pass(None, HERE).unwrap();
        access.set_rate_limit(Some(5));
        let refused = (0..9).filter(|_| access.count_request(&pass, HERE).is_err()).count();
        assert_eq!((refused, access.rate_limit()), (4, Some(5)));
        access.set_rate_limit(None);
        access.count_request(&pass, HERE).unwrap();
    }

    #[test]
    fn unreadable_keys_admit_only_the_operator() {
        let access = Access::simulated();
        access.protect(Some(OPERATOR_KEY), false);
        let secret = add(&access, new_key("shop", Right::Reader));
        drop(access.storage.engine.set_config(b"{\"keys\":[],\"later\":1}", None).unwrap());
        assert!(access.pass(Some(secret.as_bytes()), HERE).is_err());
        access.pass(Some(OPERATOR_KEY.as_bytes()), HERE).unwrap();
        assert!(access.add_key(new_key("more", Right::Reader), "a test").is_err(), "nothing is overwritten");
    }
}
