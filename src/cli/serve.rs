//! `serve`: listens, opens the data directory, serves until a signal, and stops cleanly.
//!
//! The server listens before it opens the data, so a port in use is reported at once, and not after a long recovery.
//! Until the data is loaded, requests get the error `recovering`; no reply comes from partly loaded data.
//!
//! SIGTERM and SIGINT stop the server: it accepts no new connections, running requests on both ports get 5 s, then
//! the log is synced and marked clean. Only that last sync has no time limit, so the stop is normally complete before
//! `docker stop` kills the process after 10 s. A second signal exits at once; only the clean mark is missing then.
//!
//! A failed write or sync of the log stops the server too, after a grace period. Until then it serves reads of
//! durable data, so that clients can move to another server. The exit code is 7, also if a signal ends the grace
//! period. A member of a replica set whose reload finds damage starts again at once, and heals from its peers.

mod baseline;
mod copies;
mod format;
mod loading;
mod must_fit;
pub(super) mod news;
mod recovery;
mod redis_files;
mod size_limits;
mod sockets;

use std::{
    io::{self, Write},
    os::unix::process::CommandExt,
    process::Command,
    sync::Arc,
    time::Duration,
};

use emberkeep_client::internal::PeerKey;
use emberkeep_storage::{
    Components, Fsync,
    internal::{OpenOptions, Role, allocator, vfs::os::OsVfs},
};
use futures_util::FutureExt;
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::sockets::{Sockets, Transient};
use super::{exit::Failed, files, key_rules, notify, peers, reload, replica_set, replica_set::Seat};
use crate::{
    cluster,
    directory::create_dirs,
    error::{Code, Error, Result},
    http,
    memory::{pressure, reclaim},
    net::{
        budget::Budget,
        listeners::Listeners,
        port::{Jobs, Port},
        tls::{Files, Tls},
    },
    node::{
        Node, NodeOptions, Opening, access::NEEDS_PEER_KEY, replication::Names, traffic::History,
        upgrade::FORMAT_MIN, users::DEFAULT_USER,
    },
    observe::{self, startup},
    replica_set::{OwnSet, driver::Start, healing::open_checked},
    replication::{link, messages},
    resp::{self, EarlyClient, LoadState, PortOptions, RedisConf},
    settings::{Config, TlsFiles, threads_on},
};

/// Time between two progress reports of a recovery, and before the first.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Programs that start a redis-server expect its first reply to work, so a short startup gives none before its end.
const LOADING_AFTER: Duration = Duration::from_secs(3);
/// How long a single node waits at startup until the users of its settings are stored.
const USERS_DEADLINE: Duration = Duration::from_secs(2);
/// How often a stop reports that it waits for the disk.
const CLOSING_EVERY: Duration = Duration::from_secs(2);
/// How long a stop waits for jobs that no client waits for any more, such as an export. The log is closed by then.
const JOBS_DEADLINE: Duration = Duration::from_secs(1);
/// How long the last sync of the log waits for the eviction order to be saved.
const ACCESS_STATE_DEADLINE: Duration = Duration::from_secs(2);

pub(super) fn run(mut config: Config, redis_conf: RedisConf, reread: reload::Reread) -> Result<(), Failed> {
    if config.tier.is_some() {
        allocator::share_heap();
    }
    let read = config.clone();
    files::fit(&mut config);
    let mut transient = Transient::default();
    let sockets = Sockets::open(&config, &mut transient)?;
    let (listener, resp_listener) =
        sockets.named().map_err(|e| Error::new(Code::CannotListen, format!("cannot listen: {e}")))?;
    config.redis_server.iter().flat_map(|mode| &mode.pidfile).for_each(|path| transient.write_pid(path));
    peers::refuse_itself(&config.peers, &listener)?;
    let key = peers::keys(&config.peers, config.second_peer_key_file.as_deref())?;
    let operator_key = config.access.operator_key()?;
    let users = config.users.read()?;
    let has_peers = !config.peers.members.is_empty() || config.peers.join.is_some();
    let has_password = users.users.get(DEFAULT_USER).is_some_and(|user| !user.is_open());
    if has_peers && key.is_none() && has_password {
        return Err(Error::invalid(NEEDS_PEER_KEY).into());
    }
    peers::refuse_public_key(key.as_ref(), operator_key.is_some() || has_password)?;
    let tls = config.tls.as_ref().map(load_tls).transpose()?;
    let no_threads = |e| Error::new(Code::Io, format!("cannot start threads: {e}"));
    // Waits for signals. The ports have threads of their own.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(no_threads)?;
    // The first process of a container needs handlers: without one the kernel ignores the signal.
    let stopped_early = runtime.block_on(async { Signals::new() }).map_err(no_threads)?;
    let stopped_early = runtime.spawn(exit_at_once(stopped_early).boxed());
    // From here on SIGHUP does not end the process.
    let hangups = runtime.block_on(async { signal(SignalKind::hangup()) }).map_err(no_threads)?;
    runtime.spawn(notify::watchdog().boxed());
    runtime.spawn(crate::tool::dev::exit_with_parent().boxed());
    if config.engine.fsync != Fsync::Off {
        crate::tool::backup::check_restored(&config.engine.data_dir)?;
    }
    let loading = Arc::<http::Loading>::default();
    config.zone.iter().for_each(|zone| loading.greeting.set_zone(zone));
    let load_state = loading::expected(&config);
    let recovering = answer_while_recovering(
        &sockets,
        (&config, &redis_conf),
        (&loading, &load_state, &key),
        tls.as_ref(),
    )?;
    let names = peers::names(&config.peers, &listener, resp_listener.as_ref(), tls.is_some())?;
    let startup = copies::Startup {
        settings: &config,
        http: &listener,
        resp: resp_listener.as_ref(),
        key: key.as_ref(),
        vfs: Arc::new(OsVfs),
    };
    format::check_older_data(&config, &startup.vfs, key.as_ref())?;
    if config.engine.fsync != Fsync::Off {
        news::offer(&startup.vfs, &config.engine.data_dir, &loading);
    }
    let (node, seat) = startup
        .open(|opening| {
            let open = || open(&config, key.clone(), &names, (&loading, &load_state), opening.clone());
            open().or_else(|error| match opening {
                // It may be a copy, which must not call its original's set.
                Some(_) => Err(error),
                None => {
                    replica_set::heal(&config, error, key.clone(), &names, &loading).and_then(|()| open())
                }
            })
        })
        .map_err(|error| Failed::not_started(error, &config.engine.data_dir))?;
    node.log().set_names(names);
    let node = Arc::new(node);
    // A detached copy starts nothing that calls other nodes.
    let is_attached = !node.topology().is_detached();
    let has_news = is_attached && config.engine.fsync != Fsync::Off;
    if has_news {
        news::ask_after_load(&node, key.clone(), &loading, &runtime)?;
    }
    node.access().protect(operator_key.as_deref(), config.access.insecure_no_auth);
    node.access().set_rate_limit(config.access.rate_limit);
    node.access().set_protected_mode(config.is_protected);
    if operator_key.is_some() && node.log().role() == Role::Primary {
        node.access().mark_protected()?;
    }
    node.live().on_log_level(observe::set_log_level);
    crate::resp::manual::publish(&node);
    if let Some(tls) = tls.clone() {
        node.monitor().on_certificate_expiry(move || tls.expiry());
    }
    node.engine().set_checkpoint_interval(config.checkpoint_interval);
    let seat =
        seat.map(|seat| recovery::settle(&node, seat, key.as_ref(), &loading, &runtime)).transpose()?;
    runtime.spawn(pressure::watch(node.clone()).boxed());
    reclaim::start(&node).map_err(no_threads)?;
    node.traffic().unread.set_max(config.unread_max);
    runtime.spawn(sample_traffic(node.clone()).boxed());
    runtime.spawn(reload::on_hangup(hangups, node.clone(), read, reread).boxed());
    config.zone.iter().for_each(|zone| node.topology().greeting().set_zone(zone));
    let is_new = format::begin(
        &node,
        seat.as_ref(),
        (config.new_format, config.peers.join.is_some()),
        key.as_ref(),
        |why| replica_set::report_wait(&loading, why),
    )?;
    (config.max_key_size, config.max_value_size) = size_limits::wanted(&config, is_new);
    key_rules::begin(&node, &config, seat.is_some(), &runtime)?;
    if seat.is_none() {
        runtime.block_on(node.live().store_flags());
    }
    if let Some(mode) = &config.redis_server {
        redis_files::load(&node, &mode.files, (&config, &redis_conf), &runtime)?;
    }
    config.notifications.iter().for_each(|letters| node.live().start_notifications(letters));
    node.live().resume_inherited();
    config.peers.node_id.iter().for_each(|name| node.log().set_name(name));
    if is_attached {
        // Other nodes reconnect later, and ask for every message since this startup.
        if seat.is_some() || node.topology().placement().is_some() {
            node.messages.keep();
        }
        link::start(node.clone(), key.clone()).map_err(no_threads)?;
        messages::start(node.clone(), key.clone()).map_err(no_threads)?;
    }
    let with_flags = |seat| Start {
        timing: config.timing,
        peers: config.peers.members.clone(),
        redeliver: config.redeliver.clone(),
        sentinel: sockets
            .sentinel
            .as_ref()
            .and_then(|listener| listener.local_addr().ok())
            .map(|at| at.port()),
        allows_one: config.allows_one,
        ..seat
    };
    node.log().replication().read_index.set_level(config.read_level);
    let is_member = seat.is_some();
    let set = Arc::new(match seat {
        Some(seat) => replica_set::take_part(&node, with_flags(seat), key.clone(), &loading)?,
        None => OwnSet::foundable(
            with_flags(replica_set::seat_of_founder(&config, node.log().names())?),
            key.clone(),
        ),
    });
    node.load_access_state();
    let keeping = runtime.spawn(node.clone().keep_access_state().boxed());
    runtime.spawn(node.config().clone().watch_clock().boxed());
    runtime.spawn(node.monitor().clone().run_watchdog(config.script_time).boxed());
    if !is_member {
        runtime.spawn(node.monitor().clone().watch_disk().boxed());
        runtime.spawn(node.live().clone().keep().boxed());
    }
    if is_attached && config.peers.join.is_some() {
        node.topology().await_cluster();
    }
    if config.allows_unreplicated {
        node.topology().allow_unreplicated();
    }
    let cluster = is_attached.then(|| {
        cluster::start(&node, set.clone(), key.clone(), config.peers.join.clone(), config.peers.replace_after)
    });
    let others =
        http::Others { set: set.clone(), cluster: cluster.transpose().map_err(no_threads)?, tunnels: None };
    others.cluster.iter().for_each(|cluster| cluster.start_autoscaler(config.autoscale.clone()));
    node.access().configure_users(users, peers::is_secret(key.as_ref()))?;
    if key.is_some() && !peers::is_secret(key.as_ref()) {
        node.access().note_public_peer_key();
    }
    // The data may require keys too.
    peers::refuse_public_key(key.as_ref(), node.access().requires_key())?;
    if !is_member && node.access().stores_users() {
        // Otherwise a crash right after the startup could undo what clients have seen.
        runtime.block_on(async {
            tokio::time::timeout(USERS_DEADLINE, node.access().store_own_users()).await.ok()
        });
    }
    runtime.spawn(node.live().clone().store_rule_flags(key_rules::of_flags(&config)).boxed());
    runtime.spawn(node.access().clone().follow_users().boxed());
    runtime.spawn(node.access().clone().confirm_logins().boxed());
    runtime.spawn(node.access().hold_until_first_contact().boxed());
    runtime.spawn(node.access().protect_before_serving().boxed());
    drop(stop(recovering));
    if has_news {
        news::take_heard(&node, &loading)?;
    }
    let (fsync, dump_file) = (config.engine.fsync, redis_conf.dump_file.clone());
    if is_member && !config.has_http_threads {
        // On two cores a second thread would compete with Raft, and halve the commit groups.
        config.http.threads = threads_on(config.http.threads);
    }
    let signals = runtime.block_on(async { Signals::new() }).map_err(no_threads)?;
    stopped_early.abort();
    // These clones would keep the ports open during the stop.
    drop((listener, resp_listener));
    let (jobs, restarts) = runtime.block_on(
        serve((sockets, load_state.take_clients()), &node, (config, redis_conf), (key, others), tls, signals)
            .boxed_local(),
    )?;
    let saved =
        dump_file.filter(|_| !restarts).map_or(Ok(()), |file| runtime.block_on(file.save_at_stop(&node)));
    if let Some(member) = set.driver() {
        runtime.block_on(member.stop());
    }
    keeping.abort();
    runtime
        .block_on(async { tokio::time::timeout(ACCESS_STATE_DEADLINE, node.save_access_state()).await.ok() });
    // The server did start, so an error of the last sync is a stopped log, not a refusal.
    let closed = runtime.block_on(close(&node, restarts)).map_err(|error| match error.code() {
        Code::CorruptRecord => Failed::from(error),
        _ => Failed::halted(error, fsync),
    });
    jobs.into_iter().for_each(|jobs| jobs.wait(JOBS_DEADLINE));
    if restarts {
        // A supervisor would not restart the server after exit code 0, nor after the code for damaged data.
        let why = format!("this member cannot restart itself, so start it again: {}", restart(&node));
        return Err(Error::new(Code::Io, why).into());
    }
    closed?;
    saved?;
    match fsync {
        Fsync::Off => tracing::info!("stopped: nothing is kept"),
        _ => tracing::info!("stopped: everything is on the disk"),
    }
    Ok(())
}

/// Runs this program again in the same process, which a supervisor keeps watching. Returns only if that fails.
fn restart(node: &Node) -> io::Error {
    let mut arguments = std::env::args_os();
    match crate::system::program() {
        Ok(program) => recovery::pass_mandate(node, &mut Command::new(program))
            .arg0(arguments.next().unwrap_or_default())
            .args(arguments)
            .exec(),
        Err(error) => error,
    }
}

/// Answers on all ports that the data is being loaded. Connections that arrive after these ports have stopped wait
/// in the queues of the listeners, which the server uses afterwards.
fn answer_while_recovering(
    sockets: &Sockets,
    (config, redis_conf): (&Config, &RedisConf),
    (loading, load_state, key): (&Arc<http::Loading>, &Arc<LoadState>, &Option<PeerKey>),
    tls: Option<&Arc<Tls>>,
) -> Result<Vec<Port>> {
    let answer = || {
        let mut ports = Vec::new();
        if let Some(http) = &sockets.http {
            ports.push(http::serve_recovering(
                http.try_clone()?,
                config.http.clone(),
                loading.clone(),
                key.clone(),
                tls.cloned(),
            )?);
        }
        if let (Some(redis), Some(settings)) = (&sockets.redis, &config.resp) {
            let delay = if config.redis_server.is_some() { LOADING_AFTER } else { Duration::ZERO };
            ports.push(resp::serve_loading(
                Listeners { delay, ..redis.try_clone()? },
                (settings.clone(), redis_conf.renames.clone()),
                Some(load_state.clone()),
                tls.cloned(),
            )?);
            if let Some(sentinel) = &sockets.sentinel {
                let settings = (settings.clone(), Default::default());
                ports.push(resp::serve_loading(sentinel.try_clone()?, settings, None, tls.cloned())?);
            }
        }
        Ok(ports)
    };
    answer().map_err(|e: io::Error| {
        Error::new(Code::Io, format!("cannot serve the ports while the data is loaded: {e}"))
    })
}

/// Exits at once at a signal during the start. The next start can recover from any point of it.
async fn exit_at_once(mut signals: Signals) {
    let signal = signals.next().await;
    tracing::info!("stopped while the data was read because={signal}");
    std::process::exit(0);
}

/// Keeps the numbers of the last minutes for the dashboard.
async fn sample_traffic(node: Arc<Node>) {
    let mut seconds = tokio::time::interval(History::EVERY);
    loop {
        seconds.tick().await;
        node.sample_traffic();
    }
}

/// Stops ports at the same time.
fn stop(ports: Vec<Port>) -> Vec<Jobs> {
    ports.iter().for_each(Port::begin_stop);
    ports.into_iter().map(Port::stop).collect()
}

/// Serves until a signal or a halted log. Running requests finish, or are cut off at the drain deadline. Returns
/// background jobs that may still run, and whether the server must start again.
async fn serve(
    (Sockets { http, redis, redis_line, sentinel }, early): (Sockets, Vec<EarlyClient>),
    node: &Arc<Node>,
    (config, redis_conf): (Config, RedisConf),
    (key, mut others): (Option<PeerKey>, http::Others),
    tls: Option<Arc<Tls>>,
    mut signals: Signals,
) -> Result<(Vec<Jobs>, bool)> {
    let failed = |e: io::Error| Error::new(Code::Io, format!("cannot start serving: {e}"));
    let address = http.as_ref().map(Listeners::local_addr).transpose().map_err(failed)?;
    let requests = Arc::new(Budget::new(config.request_bytes_max));
    let (mut stop_requests, set) = (node.stop_requests.subscribe(), others.set.clone());

    let redis_threads = config.resp.as_ref().filter(|_| redis.is_some()).map(|resp| resp.threads);
    let mut ports = Vec::new();
    if let Some(listener) = redis {
        let options = PortOptions { redis_conf, early, tls: tls.clone(), peer_key: key.clone() };
        let (port, acceptor) =
            resp::serve(listener, node.clone(), requests.clone(), config.clone(), options)?;
        ports.push(port);
        others.tunnels = Some(acceptor);
    }
    if let Some(listener) = sentinel {
        ports.push(resp::serve_sentinel(
            listener,
            node.clone(),
            requests.clone(),
            config.clone(),
            tls.clone(),
        )?);
    }
    if let Some(listener) = http {
        ports.push(http::serve(listener, node.clone(), requests, config.http.clone(), key, tls, others)?);
    }
    let mut block = startup::block(
        node,
        address,
        config.tls.is_some(),
        &redis_line,
        (redis_threads, address.map(|_| config.http.threads)),
        config.memory_percent.filter(|_| node.storage().stats().max_bytes == config.engine.max_bytes),
    );
    if config.redis_server.is_some() {
        block += "* Ready to accept connections tcp\n";
    }
    // A closed stdout must not stop the server.
    io::stdout().write_all(block.as_bytes()).ok();
    io::stdout().flush().ok();
    notify::ready();
    let status = [notify::follow_set(node.clone()).boxed(), node.monitor().clone().log_verdicts().boxed()]
        .map(tokio::spawn);
    let (why, restarts) = tokio::select! {
        signal = signals.next() => (signal, false),
        _ = stop_requests.changed() => ("SHUTDOWN", false),
        () = node.topology().until_restart_is_requested() => ("this node restarts in a new role", true),
        _ = node.halted(config.halt_grace) => match node.must_heal() {
            true => ("this member restarts to heal", true),
            false => ("the log has stopped", false),
        },
    };
    tracing::info!("stopping: running requests finish, a second signal exits at once because={why}");
    status.iter().for_each(|task| task.abort());
    if !restarts {
        notify::stopping("finishing running requests");
    }
    let second_signal = async move {
        signals.next().await;
        std::process::exit(130);
    };
    tokio::spawn(second_signal.boxed());
    node.monitor().announce_shutdown();
    node.config().flush_clock_lag().await;
    if let Some(member) = set.driver() {
        member.hand_over().await;
    }
    tokio::task::spawn_blocking(move || (stop(ports), restarts)).await.map_err(|e| failed(e.into()))
}

/// Syncs and closes the log, without a time limit: a write may have been acknowledged before it was synced.
async fn close(node: &Node, restarts: bool) -> Result<()> {
    // After a report of a stop, systemd would kill the next run in this process.
    let report = if restarts { notify::loading } else { notify::stopping };
    let mut closed = std::pin::pin!(node.close());
    loop {
        tokio::select! {
            closed = &mut closed => return closed,
            () = tokio::time::sleep(CLOSING_EVERY) => {
                tracing::warn!("stopping: waiting for the disk to sync the end of the log");
                report("waiting for the disk to sync the end of the log");
            }
        }
    }
}

pub(super) fn load_tls(files: &TlsFiles) -> Result<Arc<Tls>> {
    let TlsFiles { cert, key, client_ca } = files.clone();
    // Other nodes may require a client certificate.
    emberkeep_client::internal::present_certificate(cert.clone(), key.clone());
    Tls::load(Files { cert, key, client_ca }).map_err(Error::invalid)
}

/// Opens the data, in the role `opening` if one is given. Also returns what starts this node as a member of its replica
/// set, if it is in one.
fn open(
    config: &Config,
    key: Option<PeerKey>,
    names: &Names,
    (loading, load_state): (&http::Loading, &LoadState),
    opening: Option<Opening>,
) -> Result<(Node, Option<Start>)> {
    let components = Components::os().map_err(Error::from_engine)?;
    // The engine creates only the directory itself. A missing parent of an absolute path may be a volume that is not mounted, and
    // `redis-server` refuses any missing `dir`, as Redis does.
    let (dir, parent) = (&config.engine.data_dir, crate::tool::dir_of(&config.engine.data_dir));
    if config.engine.fsync != Fsync::Off
        && config.redis_server.is_none()
        && dir.is_relative()
        && !parent.exists()
    {
        let failed = |e| format!("cannot create the data directory dir={}: {e}", dir.display());
        create_dirs(&*components.vfs, parent).map_err(|e| Error::new(Code::Io, failed(e)))?;
    }
    let (opening, seat, format) = match opening {
        Some(opening) => (opening, None, None),
        None => match replica_set::take_seat(config, &components, key.as_ref(), names, loading)? {
            Some(Seat { opening, start, format }) => (opening, Some(start), format),
            None => (peers::opening(config, &components, key, loading)?, None, None),
        },
    };
    load_state.set_role(loading::role_of(&opening));
    let clock = components.clock.clone();
    let start = clock.monotonic();
    let told = std::cell::Cell::new(start);
    notify::loading("reading the data");
    let vfs = components.vfs.clone();
    let progress = |progress| {
        let now = clock.monotonic();
        let shown = startup::progress(&progress, now.saturating_sub(start));
        if now.saturating_sub(told.get()) >= PROGRESS_EVERY {
            told.set(now);
            notify::loading(&shown);
            tracing::info!("recovering: {shown}");
        }
        loading.set(shown);
    };
    let options = OpenOptions::default()
        .tier(config.tier.clone())
        .never_evict_until_stored(
            config.never_evict.iter().flatten().cloned().map(String::into_bytes).collect(),
        )
        .must_fit(must_fit::condition(config, seat.is_some(), &*vfs)?)
        // A set that joins a cluster takes a later version from there.
        .new_format(if config.peers.join.is_some() { FORMAT_MIN } else { config.new_format })
        .compress_min_gain(config.compress_min_gain);
    let open = || {
        let options =
            NodeOptions { flags: Some(config.limits.clone()), engine: options, progress: Some(&progress) };
        Node::open(config.engine.clone(), components, opening, options).map_err(must_fit::explain_excess)
    };
    let has_ledger = seat.is_some() && config.engine.fsync != Fsync::Off;
    let node = if has_ledger { open_checked(&vfs, &config.engine.data_dir, open) } else { open() }?;
    // This precedes the first vote: if the founder dies, a member with an older version could lead.
    if let Some(version) = format {
        node.engine().upgrade_format_to(version).map_err(Error::from_engine)?;
    }
    Ok((node, seat))
}

/// The signals that stop the server.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
