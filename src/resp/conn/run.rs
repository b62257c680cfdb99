//! Runs requests: finds the command in the table, checks the request, and queues the command after `MULTI` or runs it. A command
//! that has to wait, for room or for elements, changes nothing and runs again later.
//!
//! Nothing here blocks. The writes that a reply depends on are added to the barrier of the [`Outbox`]. A partial reply is
//! removed before a retry.

use std::{sync::atomic::Ordering, time::Duration};

use super::{outbox::Outbox, transaction};
use crate::{
    name::REDIS_MANUAL_PATH,
    node::{Key, Role, access::Right, replication::REMOVED},
    resp::{
        acl::{category::Categories, command::acl, permission},
        client::{Blocking, Client},
        command::{
            admin::{client::only_listens, link::COPYING},
            control::Control,
            flag::Flag,
            key_spec::KeySpec,
            keys::Keys,
            listing,
            missing::why_not,
            pubsub, routing,
            row::{Command, Run, Waits},
            streams,
            subcommand::find_subcommand,
            table::find,
        },
        events::visible::Visible,
        fail::{Done, Fail, quoted},
        long_values::LongReply,
        sentinel_port,
        session::{Replies, Session},
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, OwnedArgs, is},
        },
    },
};

/// A command is always timed by itself if it and its reply have at least this many bytes.
const TIMED_FROM: usize = 16 << 10;
/// A command with the flag `fast` and up to this many words is short.
const SHORT_WORDS_MAX: usize = 4;

/// What the connection does next.
#[derive(Debug)]
pub(super) enum Next {
    /// The next command.
    Go,
    /// This command runs again when the cause of the failure has ended.
    Again(Fail),
    /// Await this command before the next one runs.
    Wait(Waits),
}

/// Runs the requests of one connection.
#[derive(Debug, Default)]
pub(super) struct Runner {
    /// Most clients repeat their last command, so it is not looked up again.
    last: Option<&'static Command>,
}

impl Runner {
    /// The name of the last command.
    pub(super) fn last_command(&self) -> &'static str {
        self.last.map_or("NULL", |command| command.name)
    }

    /// Counts an error reply to the last command.
    pub(super) fn count_error(&self, shared: &Shared) {
        if let Some(command) = self.last {
            shared.counters.by_command.add_error(command.number);
        }
    }

    /// Runs a request of at least one word, and adds the reply to the outbox.
    pub(super) fn run(
        &mut self,
        shared: &Shared,
        session: &mut Session,
        args: Args<'_>,
        outbox: &mut Outbox,
    ) -> Next {
        let (begin, before) = (outbox.replies.len(), session.replies);
        session.is_silent = before != Replies::On;
        session.replies = before.after_one();
        let mut reply = Reply::new(&mut outbox.replies, session.proto);
        let mut control = Control { shared, session, barrier: &mut outbox.barrier };
        let renames = &shared.redis_conf.renames;
        let (name, restored) = (renames.resolve(&args[0]), renames.restore(args));
        let args = restored.as_ref().map_or(args, OwnedArgs::args);
        let found = name.and_then(|name| self.find(name)).ok_or_else(|| unknown(args));
        let found = found.and_then(|command| check(&mut control, command, args).map(|()| command));
        let next = match found {
            Ok(command) => {
                let next = run(&mut control, command, args, &mut reply);
                // A replica may have applied a revocation and later writes since the check.
                if command.needs != Right::Anyone
                    && matches!(next, Next::Go)
                    && !control.session.is_admitted(shared)
                {
                    (control.session.is_silent, control.session.closing) = (true, true);
                }
                next
            }
            Err(
                fail @ (Fail::Moving
                | Fail::Throttled(_)
                | Fail::Paused
                | Fail::Connecting
                | Fail::AwaitsUsers),
            ) => Next::Again(fail),
            Err(fail) => {
                if let Some(command) = name.and_then(find) {
                    shared.counters.by_command.add_rejection(command.number);
                }
                let fail = transaction::refused(control.session, args, fail);
                finish(shared, &control.session.client, Err(fail), begin, &mut reply)
            }
        };
        if matches!(next, Next::Again(_)) {
            // The command runs again, with the same setting.
            session.replies = before;
        } else if let Some(tracked) = session.tracked.as_mut().filter(|_| session.queue.is_none()) {
            tracked.is_exception = std::mem::take(&mut tracked.is_announced);
        }
        if session.is_silent {
            outbox.replies.truncate(begin);
            session.due = None;
        }
        next
    }

    fn find(&mut self, name: &[u8]) -> Option<&'static Command> {
        let command = self.last.filter(|last| is(name, last.name)).or_else(|| find(name))?;
        self.last = Some(command);
        Some(command)
    }
}

fn run(control: &mut Control<'_>, command: &'static Command, args: Args<'_>, reply: &mut Reply<'_>) -> Next {
    let (shared, begin) = (control.shared, reply.len());
    if shared.blocked.load(Ordering::Relaxed) > 0
        && let Some(fail) = behind(control, command, args)
    {
        return Next::Again(fail);
    }
    if shared.hub.is_monitored()
        && control.session.rerun.is_none()
        && control.session.blocking == Blocking::No
        && !command.has(Flag::Admin)
    {
        shared.hub.show(&Visible::of(args).line(
            shared.node.storage().now(),
            control.session.namespace,
            control.session.client.peer,
        ));
    }
    let mut is_short = false;

    let done = match command.run {
        _ if control.session.queue.is_some() && !transaction::runs_at_once(command) => {
            transaction::queue(control, args, reply)
        }
        Run::Keys(_) | Run::Script | Run::ImportBatch => {
            let (on_keys, mode) = transaction::in_transaction(command).expect("it is on keys");
            listing::track(shared, control.session, command, args);
            let work = |keys: &mut Keys<'_, '_>, reply: &mut Reply<'_>| {
                command.apply(on_keys, keys, args, reply).map(|()| keys.tx.is_unused())
            };
            let done = transaction::on_keys(control, mode, reply, work);
            // A key that got another type meanwhile has no elements either.
            let has_none = |fail: &Fail| matches!(fail, Fail::Blocked(_)) || fail.is_wrong_type();
            match (done, control.session.blocking) {
                (Err(fail), Blocking::TimedOut) if has_none(&fail) => {
                    reply.truncate(begin);
                    reply.nil_array();
                    Ok(())
                }
                (Err(fail), Blocking::Cancelled) if has_none(&fail) => {
                    Err(Fail::text("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
                }
                (done, _) => done.map(|is_unused| {
                    // `MGET` needs no transaction either, but may have many keys.
                    is_short = is_unused && is_on_one_string(command)
                        || args.len() <= SHORT_WORDS_MAX && command.has(Flag::Fast)
                }),
            }
        }
        Run::Server(on_server) => on_server(control, args, reply),
        Run::Transaction(step) => transaction::run(control, step, args, reply),
        Run::Waits(waits) => return wait(control, command, args, waits),
        Run::Acl => return wait(control, command, args, acl),
        Run::Listing => listing::command(&shared.redis_conf.renames, args, reply),
    };
    if matches!(&done, Err(fail) if !fail.is_retried()) {
        shared.counters.by_command.add_error(command.number);
    }
    let next = finish(shared, &control.session.client, done, begin, reply);
    if matches!(next, Next::Go) {
        let due_len = control.session.due.as_ref().map_or(0, LongReply::bytes);
        time(control, command, args, reply.len().saturating_sub(begin) + due_len, is_short);
    }
    next
}

/// A wait is not timed, so only a slow log that takes every command has this one.
fn wait(control: &Control<'_>, command: &'static Command, args: Args<'_>, waits: Waits) -> Next {
    control.shared.counters.by_command.add_untimed(command.number);
    log_if_slow(control, command, args, Duration::ZERO);
    Next::Wait(waits)
}

/// Holds a write back if a blocked client is about to get elements of its keys. That client goes first, even in the middle of a pipeline.
fn behind(control: &Control<'_>, command: &Command, args: Args<'_>) -> Option<Fail> {
    let Session { blocking, overtakes, namespace, .. } = *control.session;
    if command.needs != Right::Writer || blocking != Blocking::No || overtakes {
        return None;
    }
    let (node, keys) = (&control.shared.node, command.keys.of(args));
    if keys.is_empty() && command.writes() {
        return node.is_awaited(None).then_some(Fail::Behind(None));
    }
    keys.into_iter()
        .find(|bytes| node.is_awaited(Some(Key { namespace, bytes })))
        .map(|key| Fail::Behind(Some(key.to_vec())))
}

/// Whether the number of words is right, and the client may send this command now.
fn check(control: &mut Control<'_>, command: &Command, args: Args<'_>) -> Done {
    if !command.takes(args.len()) {
        return Err(Fail::arity(command.name));
    }
    if control.session.queue.is_some() {
        streams::check_subcommand(command, args)?;
    }
    if control.shared.is_sentinel && !command.has(Flag::Sentinel) {
        return Err(Fail::Text(
            format!("ERR unknown command '{}': this port is a sentinel", command.name).into(),
        ));
    }
    if control.shared.pause.holds(|| may_write(control.session, command)) && !passes_pause(command, args) {
        return Err(Fail::Paused);
    }
    if !sentinel_port::is_open(control.shared) || !is_discovery(control.session, command, args) {
        permission::check(control, command, args)?;
    }
    if control.session.listens_only() && !command.has(Flag::WhileSubscribed) {
        return Err(only_listens(command.name));
    }
    if control.session.placement(control.shared).is_some() {
        routing::check(control, command, args)?;
    }
    if command.has(Flag::Subscribes) {
        pubsub::check_reception(control.shared, args)?;
    }
    if control.shared.node.log().role() == Role::Primary || control.shared.is_sentinel {
        Ok(())
    } else if has_bypassed_sentinel(control.session, command) {
        // Not an error reply, after which redis-py without Sentinel would leak the connection.
        (control.session.is_silent, control.session.closing) = (true, true);
        Err(Fail::READ_ONLY)
    } else {
        check_on_replica(control, command, args)
    }
}

fn is_on_one_string(command: &Command) -> bool {
    command.categories.contains(Categories::STRING) && matches!(command.keys, KeySpec::Range(1, 1, 1))
}

/// Whether redis-py has reconnected only to end the watch of a connection that it has lost.
///
/// It connects to the same address, without asking Sentinel, and then retries its transaction on that connection. A replica
/// refuses the transaction, so this repeats forever unless the `UNWATCH` fails.
fn has_bypassed_sentinel(session: &Session, command: &Command) -> bool {
    command.name == "unwatch"
        && session.watched.is_none()
        && session.queue.is_none()
        && session.client.about().lib_name.starts_with("redis-py")
}

/// Whether a request is one by which clients find the primary. Those of `CLIENT` concern only their own connection.
///
/// Any channel may be named, because clients have their own, but only the events of Sentinel are published on that port.
fn is_discovery(session: &Session, command: &Command, args: Args<'_>) -> bool {
    if command.has(Flag::Subscribes) {
        return command.has(Flag::Discovery)
            && session.subscriptions() + args.from(1).len() <= sentinel_port::OPEN_SUBSCRIPTIONS_MAX
            && args.iter().all(|name| name.len() <= sentinel_port::OPEN_CHANNEL_LEN_MAX);
    }
    // Clients ignore an unknown subcommand, but give up after `NOAUTH`.
    let is_about_itself = || {
        find_subcommand("CLIENT", &args[1])
            .is_none_or(|row| ["GETNAME", "ID", "SETINFO", "SETNAME"].contains(&row.name))
    };
    command.has(Flag::Discovery) && (command.name != "client" || is_about_itself())
}

/// `CLIENT UNPAUSE`, and what a new connection sends before it.
fn passes_pause(command: &Command, args: Args<'_>) -> bool {
    command.needs == Right::Anyone
        || command.has(Flag::PassesPause)
        || command.name == "client" && ["UNPAUSE", "SETINFO", "SETNAME"].iter().any(|word| is(&args[1], word))
}

/// Whether a command waits during `CLIENT PAUSE … WRITE`.
fn may_write(session: &Session, command: &Command) -> bool {
    let writes = |command: &Command| {
        command.needs == Right::Writer || command.writes() || command.has(Flag::PausedAsWrite)
    };
    match &session.queue {
        Some(queue) => {
            command.is_exec() && queue.commands.iter().filter_map(|args| find(&args.args()[0])).any(writes)
        }
        None => writes(command),
    }
}

/// Refuses commands that only a primary runs, even if they would change nothing.
fn check_on_replica(control: &Control<'_>, command: &Command, args: Args<'_>) -> Done {
    let (shared, session) = (control.shared, &*control.session);
    let serves_data = || command.reads_keys() || command.has(Flag::ServesData) || command.has(Flag::PubSub);
    if shared.node.log().was_removed() && serves_data() {
        return Err(routing::redirect(shared, command, args)
            .unwrap_or_else(|| Fail::Text(format!("LOADING {REMOVED}").into())));
    }
    if session.has_outdated_users(shared) && (serves_data() || command.needs == Right::Admin) {
        return Err(Fail::text("LOADING this node has yet to receive the current users"));
    }
    // Its client would take old values for those of the primary.
    let is_deposed = || !session.reads_replica && session.client.expects_primary.load(Ordering::Relaxed);
    if command.writes() || (command.reads_keys() || command.is_exec()) && is_deposed() {
        return Err(routing::to_primary(shared, command, args));
    }
    // Redirect a script that may write before it starts: its first write is too late for `MOVED`.
    if matches!(command.run, Run::Script)
        && command.needs == Right::Writer
        && !session.reads_replica
        && let Some(moved) = routing::redirect(shared, command, args)
    {
        return Err(moved);
    }
    // A client of Redis Cluster that only reads would never look for the new primary.
    let is_cut_off = || {
        shared.settings.redis_cluster
            && !session.reads_replica
            && shared.node.log().set_view().unready.is_some()
    };
    if command.reads_keys() && is_cut_off() {
        return Err(routing::to_primary(shared, command, args));
    }
    if command.reads_keys() && shared.node.log().is_incomplete() {
        return Err(COPYING);
    }
    Ok(())
}

fn unknown(args: Args<'_>) -> Fail {
    let name = quoted(&args[0]);
    if let Some((known, why)) = why_not(&args[0]) {
        let text = format!("ERR unknown command '{name}': {why} (see {REDIS_MANUAL_PATH} on the HTTP port)");
        return Fail::UnknownCommand { text, known: Some(known) };
    }
    let mut shown = String::new();
    for arg in args.from(1).iter() {
        if shown.len() >= 128 {
            break;
        }
        let arg: Vec<u8> = arg.iter().copied().take(128 - shown.len()).collect();
        shown.push_str(&format!("'{}' ", quoted(&arg)));
    }
    let text = format!("ERR unknown command '{name}', with args beginning with: {shown}");
    Fail::UnknownCommand { text, known: None }
}

/// Replaces the partial reply of a failed command with its error.
fn finish(shared: &Shared, client: &Client, done: Done, begin: usize, reply: &mut Reply<'_>) -> Next {
    match done {
        Ok(()) => {}
        Err(fail) if fail.is_retried() => {
            reply.truncate(begin);
            return Next::Again(fail);
        }
        Err(fail) => shared.refuse(&fail, client, begin, reply),
    }
    Next::Go
}

/// Times a command, for the metrics, `SLOWLOG` and `LATENCY`. Reading the clock costs a few percent of the time of a single
/// operation, so short operations of a pipeline are timed together. `SLOWLOG` and `LATENCY` attribute the total to the last
/// one; the metrics give each an equal share.
fn time(
    control: &mut Control<'_>,
    command: &'static Command,
    args: Args<'_>,
    reply_len: usize,
    is_short: bool,
) {
    let Control { shared, session, .. } = control;
    let slow_log = &shared.node.traffic().slow_log;
    for (log, bytes) in shared.large_logs.iter().zip([args.bytes(), reply_len]) {
        if log.is_large(bytes) {
            let (peer, name) = (session.client.peer.to_string(), session.client.about().name.clone());
            log.add_measured(
                shared.node.storage().now().0 / 1000,
                bytes as u64,
                Visible::of(args).words(),
                peer,
                name,
            );
        }
    }
    let is_timed_alone = shared.latency.is_on() || slow_log.times_each();
    let has_room = session.tally.add(command.number);
    if is_short && session.is_followed && has_room && !is_timed_alone && args.bytes() + reply_len < TIMED_FROM
    {
        return;
    }
    let now = shared.node.uptime();
    let took = now.saturating_sub(session.timed_until);
    session.timed_until = now;
    shared.counters.by_command.add(&mut session.tally, took);
    if shared.latency.is_on() {
        let event = if command.has(Flag::Fast) { "fast-command" } else { "command" };
        shared.latency.note(event, took, shared.node.storage().now());
    }
    log_if_slow(control, command, args, took);
}

fn log_if_slow(control: &Control<'_>, command: &'static Command, args: Args<'_>, took: Duration) {
    let Control { shared, session, .. } = control;
    let slow_log = &shared.node.traffic().slow_log;
    if slow_log.is_slow(took) && !command.has(Flag::SkipSlowlog) {
        let name = session.client.about().name.clone();
        let at_secs = shared.node.storage().now().0 / 1000;
        slow_log.log(at_secs, took, command.name, session.client.peer, &name);
        slow_log.add(at_secs, took, Visible::of(args).words(), session.client.peer.to_string(), name);
    }
}
