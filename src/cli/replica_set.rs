//! At its start, a node of a replica set finds the other nodes and joins them.

use std::{io, path::Path, sync::Arc, time::Duration};

use emberkeep_client::internal::PeerKey;
use emberkeep_storage::{
    Components, Fsync,
    internal::{
        Archive,
        format::file_name::{LOCK, SNAP_DIR, WAL_DIR},
        holds_data,
        ledger::Ledger,
        vfs::{Vfs, memory::MemoryVfs},
    },
};
use futures_util::FutureExt;
use tokio::time::timeout;

use super::notify;
use crate::{
    directory::create_dirs,
    error::{Code, Error, Result},
    http, name,
    node::{
        Node, Opening,
        recovery::Proposal,
        replication::{Names, show_id},
        role::{Decision, Formed, Member, Membership, TWO_ARE_NO_SET},
    },
    replica_set::{
        OwnSet, Sockets,
        bootstrap::{Hello, form, rejoin},
        driver::{Driver, Start},
        healing::{DamagedMember, Healing},
        identity::memory_only_id,
        timing::BOOTSTRAP_PAUSE,
    },
    replication::{follower::Limits, link},
    settings::Config,
    tool,
};

/// A founder without a disk that dies at once never returns, so the others wait for it only this long.
const FOUNDER_MAX: Duration = Duration::from_secs(30);

pub(super) const RECOVERY_INTERRUPTED: &str =
    "`cluster recover` was interrupted in this directory: run it again";

/// The place of this node in its replica set.
pub(super) struct Seat {
    pub opening: Opening,
    pub start: Start,
    /// The format version of the set, if this directory becomes a copy of its data.
    pub format: Option<u16>,
}

/// Finds out which replica set this node belongs to. If the set is not formed yet, waits for all members. `None`: the
/// node belongs to no set.
///
/// # Errors
/// `InvalidArgument` for fewer than three nodes; `Io` or `Unsupported` if the directory cannot be read.
pub(super) fn take_seat(
    settings: &Config,
    components: &Components,
    key: Option<&PeerKey>,
    names: &Names,
    loading: &http::Loading,
) -> Result<Option<Seat>> {
    let greeting = &loading.greeting;
    let (data_dir, peers) = (&settings.engine.data_dir, &settings.peers);
    // Without a disk every start is that of a new node.
    let is_memory_only = settings.engine.fsync == Fsync::Off && !peers.members.is_empty();
    let memory = MemoryVfs::new(data_dir);
    let vfs: &dyn Vfs = if is_memory_only { &memory } else { &*components.vfs };
    Proposal::repair_role(vfs, data_dir)?;
    let decision = Decision::load(vfs, data_dir)?;
    if decision.membership.is_none() && Ledger::exists(vfs, data_dir).map_err(Error::from_engine)? {
        let what = "this directory belongs to a member of a replica set, but its file ROLE is missing: restore the \
                    file; or empty the directory and add the node again with `cluster add`; or, if it is the last \
                    node, run `cluster recover`";
        return Err(Error::new(Code::Unsupported, format!("{what}, dir={}", data_dir.display())));
    }
    if decision.membership.is_none() && (!peers.members.is_empty() || peers.join.is_some()) {
        refuse_data_above(vfs, data_dir)?;
    }
    let healing = Healing::pending(vfs, data_dir, &decision)?;
    healing.iter().try_for_each(|healing| healing.set_aside(vfs, data_dir))?;
    let membership = match decision.membership {
        None if peers.members.is_empty() => return Ok(None),
        // A read replica that was to become a member stays one without --peers.
        Some(_) if decision.follows.is_some() && peers.members.is_empty() => return Ok(None),
        // One address suits only a node that waits for `cluster add`.
        None if peers.members.len() == 1
            && decision.follows.is_none()
            && holds_data(vfs, data_dir).map_err(Error::from_engine)? =>
        {
            let what = "this node has data, so --peers must name two empty nodes, or be left out";
            return Err(Error::invalid(format!("{what}; {TWO_ARE_NO_SET}")));
        }
        None => {
            create_dirs(vfs, data_dir).map_err(|e| {
                Error::new(
                    Code::Io,
                    format!("cannot create the data directory dir={}: {e}", data_dir.display()),
                )
            })?;
            let id = random_id(components);
            let membership = Membership {
                id: if is_memory_only { memory_only_id(id) } else { id },
                ..Membership::default()
            };
            // Saved before the other nodes learn the id, so that the node keeps it after a crash.
            Decision { membership: Some(membership.clone()), ..decision.clone() }.save(vfs, data_dir)?;
            membership
        }
        Some(membership) if membership.is_given_up => {
            return Err(Error::invalid(format!("{RECOVERY_INTERRUPTED}, dir={}", data_dir.display())));
        }
        Some(membership) => membership,
    };
    if settings.engine.fsync != Fsync::Always && !is_memory_only {
        let what = "this directory belongs to a member of a replica set, which acknowledges writes when they are on \
                    disk: leave out --fsync";
        return Err(Error::invalid(what));
    }
    // The first startup may have ended just after it had created the data set, which then lacks its format version.
    let is_unused = membership.set.is_some() && !membership.has_ledger && has_no_frame(vfs, data_dir);
    let has_data = !is_unused && holds_data(vfs, data_dir).map_err(Error::from_engine)?;
    let copied =
        (has_data && decision.follows.is_some()).then(|| end_of_log(components, data_dir)).transpose()?;
    let hello =
        Hello { has_data, copied, set: membership.set.clone(), ..hello(settings, names, membership.id) };
    greeting.set(&hello);
    let way_back =
        hello.copied.as_ref().map_or("", |_| "; to promote this read replica, restart it without --peers");
    let waiting = |why: &str| report_wait(loading, &format!("{why}{way_back}"));
    let runtime = tool::runtime()?;
    let set = match membership.set {
        Some(set) => set,
        None if peers.members.is_empty() && healing.is_none() => {
            let what = "the replica set of this directory was never formed: start the node with --peers";
            return Err(Error::invalid(format!("{what}, dir={}", data_dir.display())));
        }
        None => {
            let set = match healing {
                Some(healing) => {
                    waiting(
                        "its damaged files are in lost/, and the primary adds it again; if that runs an earlier release, or this node was replaced, run `cluster add`",
                    );
                    let members = [healing.members, peers.members.clone()].concat();
                    runtime.block_on(rejoin(&hello, &names.http, &members, key, greeting).boxed_local())
                }
                None => runtime.block_on(
                    form(hello.clone(), &names.http, &peers.members, key, greeting, waiting).boxed_local(),
                )?,
            };
            let membership = Membership { id: hello.id, set: Some(set.clone()), ..Membership::default() };
            Decision { membership: Some(membership), follows: None, yielded: None, ..decision }
                .save(vfs, data_dir)?;
            set
        }
    };
    greeting.set(&Hello { set: Some(set.clone()), ..hello.clone() });
    let Formed { members, founder } = &set;
    let me = members.get(&hello.id).cloned().ok_or_else(|| {
        Error::new(
            Code::Unsupported,
            format!("the file ROLE names a replica set without this node, dir={}", data_dir.display()),
        )
    })?;
    let is_founder = *founder == hello.id;
    let source = match is_founder || hello.has_data {
        true => None,
        // An empty directory becomes a copy of the founder's data set, which later all members have.
        false => {
            let mut others: Vec<_> = members.iter().filter(|(id, _)| **id != hello.id).collect();
            others.sort_by_key(|(id, _)| *id != founder);
            let others: Vec<_> = others.iter().filter_map(|(_, member)| member.http.parse().ok()).collect();
            let within = if is_memory_only { FOUNDER_MAX } else { Duration::MAX };
            let lost =
                |_| Error::new(Code::Io, "no member of the replica set has its data: start this node again");
            let status = runtime
                .block_on(async { timeout(within, link::first_contact(&others, key, waiting)).await })
                .map_err(lost)??;
            Some((status.data_set().map_err(Error::invalid)?, status.format_version))
        }
    };
    let ((of, format), founds) = (source.unzip(), is_founder.then(|| members.clone()));
    Ok(Some(Seat { opening: Opening::Member(of), start: Start::new(hello, me, founds), format }))
}

/// The greeting of a node without data.
fn hello(settings: &Config, names: &Names, id: u64) -> Hello {
    Hello {
        id,
        name: settings.peers.node_id.clone().unwrap_or_else(|| own_name(&names.http)),
        resp: names.resp.clone(),
        limits: Limits { is_derived: settings.has_derived_limit, ..Limits::of(&settings.engine) },
        ..Hello::default()
    }
}

/// The seat that a single node takes if it founds a set later.
///
/// # Errors
/// `Io` if the system has no random numbers.
pub(super) fn seat_of_founder(settings: &Config, names: &Names) -> Result<Start> {
    let id = random_id(&Components::os().map_err(Error::from_engine)?);
    Ok(Start::new(Hello { has_data: true, ..hello(settings, names, id) }, Member::default(), None))
}

/// As [`Hello::copied`]. Loads the data.
fn end_of_log(components: &Components, data_dir: &Path) -> Result<(String, String)> {
    let read = || {
        let data = Archive::open(data_dir, components.clone(), None)?;
        let end = (show_id(data.data_set()?.id), data.position()?.to_string());
        data.close().map(|()| end)
    };
    read().map_err(Error::from_engine)
}

/// Tells the log, the supervisor and the clients why the startup waits for other members.
pub(super) fn report_wait(loading: &http::Loading, why: &str) {
    tracing::warn!("waiting for the other members of the replica set: {why}");
    let status = format!("waits for the other members of the replica set: {why}");
    notify::started(&status);
    loading.set(status);
}

/// A member creates its first segment with its first frame.
fn has_no_frame(vfs: &dyn Vfs, data_dir: &Path) -> bool {
    [WAL_DIR, SNAP_DIR].iter().all(|dir| vfs.list(&data_dir.join(dir)).is_ok_and(|files| files.is_empty()))
}

/// Waits until the set has every write without this damaged member, and gives its directory a new id. [`take_seat`] does the rest.
///
/// # Errors
/// `error`, with which the directory did not open, if it needs an operator; `Io`.
pub(super) fn heal(
    settings: &Config,
    error: Error,
    key: Option<PeerKey>,
    names: &Names,
    loading: &http::Loading,
) -> Result<()> {
    let (components, damage) = (Components::os().map_err(Error::from_engine)?, error.to_string());
    let Components { vfs, clock, .. } = &components;
    let mut member =
        DamagedMember::of(&**vfs, &settings.engine.data_dir, error, clock.wall(), settings.heal_interval)?;
    tracing::error!("this member has damaged files, and heals from its peers: {damage}");
    loading.set(format!("its files are damaged, and it heals from its peers: {damage}"));
    let retire = async {
        let (network, mut told) = (Sockets::new(key), String::new());
        loop {
            let more = [settings.peers.members.clone(), loading.greeting.searchers().recent()].concat();
            match member.retire(&network, &names.http, &more).await {
                Ok(retired) => return retired,
                Err(why) if why == told => {}
                Err(why) => {
                    let status = format!(
                        "its files are damaged ({damage}), and stay unchanged until a primary confirms that the other members have \
                         every write: {why}"
                    );
                    tracing::warn!("this member cannot heal yet: {status}");
                    notify::started(&status);
                    loading.set(status);
                    told = why;
                }
            }
            tokio::time::sleep(BOOTSTRAP_PAUSE).await;
        }
    };
    let retired = tool::runtime()?.block_on(retire.boxed_local());
    member.renew(retired, random_id(&components), clock.wall())
}

/// Starts this member of the set.
///
/// # Errors
/// `Io` if the votes of this node cannot be read, or do not fit its data.
pub(super) fn take_part(
    node: &Arc<Node>,
    start: Start,
    key: Option<PeerKey>,
    loading: &http::Loading,
) -> Result<OwnSet> {
    let failed = |e: io::Error| Error::new(Code::Io, format!("cannot take part in the replica set: {e}"));
    node.topology().greeting().copy(&loading.greeting);
    Driver::start(node, key, start).map(OwnSet::of).map_err(failed)
}

/// With `--peers` or `--join` the default directory of a node is below that of a single node. So a single node that is restarted
/// with one of these flags would begin without its data.
fn refuse_data_above(vfs: &dyn Vfs, data_dir: &Path) -> Result<()> {
    let has_data = |dir: &Path| holds_data(vfs, dir).unwrap_or(false);
    let above = data_dir.parent().filter(|dir| dir.ends_with(name::DATA_DIR.trim_start_matches("./")));
    let Some(above) = above.filter(|above| has_data(above) && !has_data(data_dir)) else { return Ok(()) };
    // The data belongs to another node if that founds a set with it, or runs.
    if Decision::load(vfs, above)?.membership.is_some() || matches!(vfs.lock(&above.join(LOCK)), Ok(None)) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "this node would begin empty, and ignore the data of the single node in {0}: to use that data, first start one node with \
         --data-dir {0}; to begin without it, give --data-dir a directory elsewhere",
        above.display()
    )))
}

/// Never zero.
fn random_id(components: &Components) -> u64 {
    u64::from_le_bytes(components.seed[..8].try_into().expect("eight bytes")) | 1
}

/// `host:port`; the host is that of the machine if only the port is known.
fn own_name(http: &str) -> String {
    let http = http.trim_start_matches("https://");
    match http.strip_prefix(':') {
        Some(port) => format!("{}:{port}", rustix::system::uname().nodename().to_string_lossy()),
        None => http.to_owned(),
    }
}
