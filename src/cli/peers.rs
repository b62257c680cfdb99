//! What a start needs to know about other nodes: the peer key, the addresses, and whether this node is a replica.

use std::{
    net::{IpAddr, TcpListener, ToSocketAddrs, UdpSocket},
    path::Path,
};

use emberkeep_client::internal::{Address, PeerKey, input};
use emberkeep_storage::{
    Components, Fsync,
    internal::{Archive, holds_data},
};

use super::{notify, serve::news::find_successor};
use crate::{
    error::{Code, Error, Result},
    http::Loading,
    name,
    net::peers::{PUBLIC_KEY_REFUSED, is_public},
    node::{
        Opening,
        replication::Names,
        role::{Decision, origin::Origin},
    },
    replication::{
        follower::{Limits, Status, last_in_common},
        link,
    },
    settings::{Config, PeerSettings},
    tool,
};

/// The key that nodes share: from the file, else from the environment.
///
/// # Errors
/// `InvalidArgument` if it cannot be read or is too short.
pub(super) fn key(settings: &PeerSettings) -> Result<Option<PeerKey>> {
    read_key(settings.key_file.as_deref(), "--peer-key-file", name::ENV_PEER_KEY)
}

/// The [`key`] of a server, with its second one.
pub(super) fn keys(settings: &PeerSettings, second_file: Option<&Path>) -> Result<Option<PeerKey>> {
    match (key(settings)?, read_key(second_file, "--second-peer-key-file", name::ENV_SECOND_PEER_KEY)?) {
        (Some(first), Some(second)) => Ok(Some(first.with_second(second))),
        (None, Some(_)) => Err(Error::invalid("a second peer key needs a first one: set --peer-key-file")),
        (first, None) => Ok(first),
    }
}

/// Whether there is a peer key that only the operator knows.
pub(super) fn is_secret(key: Option<&PeerKey>) -> bool {
    key.is_some_and(|key| !is_public(key))
}

/// # Errors
/// `InvalidArgument` if clients need a key or a password, and the peer key would let anyone bypass it.
pub(super) fn refuse_public_key(key: Option<&PeerKey>, requires_key: bool) -> Result<()> {
    if requires_key && key.is_some_and(is_public) { Err(Error::invalid(PUBLIC_KEY_REFUSED)) } else { Ok(()) }
}

fn read_key(file: Option<&Path>, flag: &str, variable: &str) -> Result<Option<PeerKey>> {
    let key = match file {
        Some(path) => input::read_bytes(path)
            .map_err(|e| Error::invalid(format!("cannot read {flag} {}: {e}", path.display())))?,
        None => match std::env::var_os(variable) {
            Some(key) => input::without_bom(key.as_encoded_bytes()).to_vec(),
            None => return Ok(None),
        },
    };
    let source = if file.is_some() { flag } else { variable };
    PeerKey::new(&key).map(Some).map_err(|why| Error::invalid(format!("{source}: {why}")))
}

/// The addresses that this node advertises.
///
/// # Errors
/// `Io` if the system does not know the port that it has chosen.
pub(super) fn names(
    settings: &PeerSettings,
    http: &TcpListener,
    resp: Option<&TcpListener>,
    is_encrypted: bool,
) -> Result<Names> {
    let name = |given: &Option<Address>, listener: &TcpListener| match given {
        Some(address) => Ok(address.authority()),
        None => {
            let address = listener.local_addr();
            let address = address
                .map_err(|e| Error::new(Code::Io, format!("cannot read the address of this port: {e}")))?;
            Ok(format!(":{}", address.port()))
        }
    };
    let with_scheme = |name: String| if is_encrypted { format!("https://{name}") } else { name };
    let resp = resp.map(|resp| name(&settings.advertise_resp, resp)).transpose()?;
    Ok(Names { http: with_scheme(name(&settings.advertise, http)?), resp })
}

/// Refuses a node that is to follow itself: it would wait for its own reply for ever.
///
/// # Errors
/// `InvalidArgument`.
pub(super) fn refuse_itself(settings: &PeerSettings, http: &TcpListener) -> Result<()> {
    let Some(primary) = &settings.replica_of else { return Ok(()) };
    if is_own(primary, http) {
        let what = "--replica-of names this node itself: use another --port, name the primary, or remove the flag if this node was promoted";
        return Err(Error::invalid(format!("{what}, got={primary}")));
    }
    Ok(())
}

/// Whether this node listens at an address.
pub(super) fn is_own(address: &Address, http: &TcpListener) -> bool {
    let Some(own) = http.local_addr().ok().filter(|own| own.port() == address.port()) else { return false };
    // A host name that does not resolve yet may resolve later.
    let mut addresses = (address.host(), address.port()).to_socket_addrs().into_iter().flatten();
    let is_own = |ip: IpAddr| ip == own.ip() || (own.ip().is_unspecified() && is_of_this_machine(ip));
    addresses.any(|address| is_own(address.ip()))
}

/// Whether an address belongs to this machine: then the system chooses it as the source too. Connecting a UDP socket
/// sends nothing.
fn is_of_this_machine(ip: IpAddr) -> bool {
    let any = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let sender = UdpSocket::bind(any).and_then(|socket| {
        socket.connect((ip, 9))?;
        socket.local_addr()
    });
    sender.is_ok_and(|sender| sender.ip() == ip)
}

/// Decides whether this node is a primary or a replica. A primary first asks its replicas whether one of them was promoted while
/// it was down: a write that it confirmed before it knows that would be lost. A new replica waits here until its primary answers:
/// it has no data to serve before that.
///
/// # Errors
/// `Io` or `Unsupported` if the directory cannot be read; `InvalidArgument` if the primary refuses this node.
pub(super) fn opening(
    settings: &Config,
    components: &Components,
    key: Option<PeerKey>,
    loading: &Loading,
) -> Result<Opening> {
    if settings.engine.fsync == Fsync::Off {
        return Ok(Opening::Primary);
    }
    let (vfs, data_dir) = (&*components.vfs, &settings.engine.data_dir);
    let runtime = tool::runtime()?;
    let (mut decision, flag) = (Decision::load(vfs, data_dir)?, settings.peers.replica_of.as_ref());
    let outdated = flag.filter(|flag| decision.predates_promotion(flag, vfs, data_dir));
    // The flag may name the old primary in another way than `ROLE` does, or name an earlier one.
    decision.left = outdated.cloned().or(decision.left);
    let Some(primary) = decision.primary(flag) else {
        let successor = find_successor(vfs, data_dir, key.as_ref(), loading)?;
        return Ok(successor.map_or(Opening::Primary, |successor| Opening::Replica(successor, None)));
    };
    let waiting = |why: &str| {
        tracing::warn!("waiting for the primary (--replica-of): {why}");
        let status = format!("waits for its primary: {why}");
        notify::started(&status);
        loading.set(status);
    };
    let first_contact =
        || runtime.block_on(link::first_contact(std::slice::from_ref(&primary), key.as_ref(), waiting));
    let mut holds_data = holds_data(vfs, data_dir).map_err(Error::from_engine)?;
    if let Some(after) = settings.peers.discard_after.filter(|_| holds_data) {
        holds_data = !discard_after(after, &first_contact()?, components, data_dir)?;
    }
    if holds_data {
        return Ok(Opening::Replica(primary, None));
    }
    let status = first_contact()?;
    let own = Limits { is_derived: settings.has_derived_limit, ..Limits::of(&settings.engine) };
    if let Some(what) = own.refusal(status.limits) {
        return Err(Error::invalid(what));
    }
    let data_set = status.data_set().map_err(Error::invalid)?;
    Ok(Opening::Replica(primary, Some(data_set)))
}

/// Moves the data to `lost/` if `after` is the last frame in common with the primary, and this node has later ones.
/// Otherwise does nothing, so the flag may stay after it was used. Returns whether the data was moved.
fn discard_after(after: u64, primary: &Status, components: &Components, data_dir: &Path) -> Result<bool> {
    let data = Archive::open(data_dir, components.clone(), None).map_err(Error::from_engine)?;
    let (common, last) =
        (last_in_common(&data.runs(), &primary.runs), data.position().map_err(Error::from_engine)?);
    if common != Some(after) || last.lsn.0 <= after {
        data.close().map_err(Error::from_engine)?;
        tracing::warn!(
            "--discard-after {after} was ignored: it was applied before, or is not the last LSN that both nodes have"
        );
        return Ok(false);
    }
    let aside = data.set_aside().map_err(Error::from_engine)?;
    Origin::Detached("its data was discarded by --discard-after".to_owned()).save(
        &*components.vfs,
        &aside,
        None,
    )?;
    let aside = aside.display();
    tracing::warn!(
        "the old data was moved to {aside}; to look at it, run {} --data-dir {aside}",
        name::PRODUCT
    );
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It waited for its own reply.
    #[test]
    fn a_node_that_is_to_follow_itself_is_refused() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let follow = |host: &str, port| PeerSettings {
            replica_of: Some(Address::new(host, port)),
            ..PeerSettings::default()
        };
        for own in ["127.0.0.1", "localhost"] {
            assert!(refuse_itself(&follow(own, port), &listener).is_err());
        }
        refuse_itself(&follow("127.0.0.1", port ^ 1), &listener).unwrap();
        refuse_itself(&follow("127.0.0.2", port), &listener).unwrap();
        refuse_itself(&PeerSettings::default(), &listener).unwrap();
    }
}
