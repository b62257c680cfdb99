//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`: commands that are queued, and then run as one transaction.
//!
//! The commands on keys are atomic, even in a crash. If a watched key has changed, none of them runs. Commands on the server,
//! such as `PUBLISH`, run afterwards.

use std::ops::Range;

use crate::{
    error::VALUE_SETTING,
    net::budget::Share,
    node::{AckBarrier, Key, messages::Message, transaction::Aborted},
    resp::{
        acl::{
            command::acl,
            permission::{self, Context, Request},
        },
        command::{
            admin::waiting,
            control::Control,
            flag::Flag,
            import_batch,
            keys::{Afterwards, Keys, Mode, QueueRole},
            listing,
            row::{Command, OnKeys, Run, TransactionCommand, Waits},
            script,
            table::find,
        },
        events::{changes::ByClient, notifications::Event},
        fail::{Done, Fail, NO_MEMORY, too_long},
        long_values::DueStrings,
        session::{Executed, QUEUE_BYTES_MAX, Queue, Rerun, Session, Watched},
        wire::{
            reply::Reply,
            request::{Args, OwnedArgs, is},
        },
    },
};

/// The memory of a watched key besides two copies of its name.
const WATCH_OVERHEAD: usize = 256;
const NOT_IN_TRANSACTION: Fail = Fail::text("ERR Command not allowed inside a transaction");

/// Applies the refusal of a command to an open transaction. A refused `EXEC` ends the transaction. Any other refusal makes the
/// next `EXEC` fail.
pub(super) fn refused(session: &mut Session, args: Args<'_>, fail: Fail) -> Fail {
    let is_exec = is(&args[0], "EXEC") && !matches!(fail, Fail::UnknownCommand { .. });
    if is_exec {
        session.queue = None;
        session.watched = None;
    } else if let Some(queue) = &mut session.queue {
        queue.is_broken = true;
    }
    match fail {
        // The client sends the transaction to another node.
        Fail::Text(text) if is_exec && !text.starts_with("MOVED ") => {
            let why = text.strip_prefix("ERR ").unwrap_or(&text);
            Fail::Text(format!("EXECABORT Transaction discarded because of: {why}").into())
        }
        fail => fail,
    }
}

/// Whether a command runs at once even after `MULTI`.
pub(super) fn runs_at_once(command: &Command) -> bool {
    matches!(command.run, Run::Transaction(_)) || command.has(Flag::NeverQueued)
}

/// Keeps a command for `EXEC`.
pub(super) fn queue(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let queue = control.session.queue.as_mut().expect("the caller has checked");
    // Commands on the server run after those on keys, which is too late for these two.
    let is_client = |words: [&str; 2]| {
        args.len() > 2 && is(&args[0], "CLIENT") && is(&args[1], words[0]) && is(&args[2], words[1])
    };
    // A transaction would keep the writes of a batch that fails.
    if is(&args[0], "IMPORTBATCH") {
        queue.abort();
        return Err(NOT_IN_TRANSACTION);
    }
    if is_client(["TRACKING", "ON"]) {
        queue.abort();
        return Err(Fail::text("ERR CLIENT TRACKING ON is not allowed inside a transaction"));
    }
    if let Some(tracked) = control.session.tracked.as_mut().filter(|tracked| tracked.mode.opts_in) {
        tracked.is_exception |= is_client(["CACHING", "YES"]);
    }
    queue.bytes += args.bytes() + 16 * args.len().max(4);
    let max = QUEUE_BYTES_MAX.max(control.shared.node.engine().max_transaction_bytes());
    if queue.bytes > max {
        queue.abort();
        return Err(Fail::Text(format!("ERR the transaction is too long, max={max} {VALUE_SETTING}").into()));
    }
    if !queue.is_broken {
        if !control.shared.requests.extend(&mut queue.share, queue.bytes as u64) {
            queue.abort();
            return Err(Fail::text(NO_MEMORY));
        }
        queue.commands.push(OwnedArgs::of(args));
    }
    reply.simple("QUEUED");
    Ok(())
}

/// Runs a step of a transaction.
pub(super) fn run(
    control: &mut Control<'_>,
    step: TransactionCommand,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Done {
    let is_open = control.session.queue.is_some();
    match step {
        TransactionCommand::Multi if is_open => return Err(Fail::text("ERR MULTI calls can not be nested")),
        TransactionCommand::Watch if is_open => {
            return Err(Fail::text("ERR WATCH inside MULTI is not allowed"));
        }
        TransactionCommand::Exec if !is_open => return Err(Fail::text("ERR EXEC without MULTI")),
        TransactionCommand::Discard if !is_open => return Err(Fail::text("ERR DISCARD without MULTI")),
        TransactionCommand::Multi => control.session.queue = Some(Queue::default()),
        TransactionCommand::Watch => watch(control, args)?,
        TransactionCommand::Exec => return exec(control, reply),
        TransactionCommand::Discard => {
            control.session.queue = None;
            control.session.watched = None;
        }
    }
    reply.ok();
    Ok(())
}

fn watch(control: &mut Control<'_>, args: Args<'_>) -> Done {
    let (shared, namespace) = (control.shared, control.session.namespace);
    let new = || Watched { watch: shared.node.watch_keys(), bytes: 0, share: Share::default() };
    let Watched { watch, bytes, share } = control.session.watched.get_or_insert_with(new);
    let cost = |key: &[u8]| 2 * key.len() + WATCH_OVERHEAD;
    let at_most = *bytes + args.from(1).iter().map(cost).sum::<usize>();
    if at_most > QUEUE_BYTES_MAX {
        return Err(Fail::Text(format!("ERR too many keys are watched, max={QUEUE_BYTES_MAX} bytes").into()));
    }
    if !shared.requests.extend(share, at_most as u64) {
        return Err(Fail::text(NO_MEMORY));
    }
    for key in args.from(1).iter() {
        let before = watch.keys().len();
        watch.add(Key { namespace, bytes: key }, control.barrier);
        *bytes += (watch.keys().len() - before) * cost(key);
    }
    Ok(())
}

/// How a command on keys runs by itself; `None` for another command.
#[inline]
pub(super) fn in_transaction(command: &Command) -> Option<(OnKeys, Mode)> {
    match command.run {
        Run::Keys(on_keys) => Some((on_keys, if command.is_lookup { Mode::Lookup } else { Mode::Alone })),
        Run::ImportBatch => Some((import_batch::run, Mode::Multi)),
        Run::Script => Some((script::run::run, Mode::Multi)),
        _ => None,
    }
}

/// Runs `work` as one transaction, and then publishes its events. If `work` or the commit fails, nothing is written.
#[inline]
pub(super) fn on_keys<T>(
    control: &mut Control<'_>,
    mode: Mode,
    reply: &mut Reply<'_>,
    mut work: impl FnMut(&mut Keys<'_, '_>, &mut Reply<'_>) -> Result<T, Fail>,
) -> Result<T, Fail> {
    let (shared, begin, session) = (control.shared, reply.len(), &*control.session);
    let (len_max, mut beside) = (shared.message_len_max(), AckBarrier::default());
    reply.limit(Some(len_max));
    let mut scripts_since = session.rerun.and_then(|rerun| rerun.scripts_since);
    let by_client = ByClient::new(session.client.id);
    let done = shared.node.transact(control.barrier, |tx| {
        reply.truncate(begin);
        let mut keys = Keys::new(shared, session, tx, mode);
        keys.scripts_since = scripts_since;
        let done = work(&mut keys, reply);
        scripts_since = keys.scripts_since;
        if let Some(cold) = keys.take_cold() {
            return Err(Fail::Cold(cold));
        }
        if matches!(keys.queue_role, QueueRole::Consumer { .. }) {
            keys.tx.consumes();
        }
        if keys.barrier.is_elsewhere() {
            // The key has moved away since the check.
            return Err(Fail::Moving);
        }
        beside.and(keys.barrier);
        if reply.is_full() { Err(too_long(len_max)) } else { Ok((done?, keys.namespace, keys.afterwards)) }
    });
    drop(by_client);
    reply.limit(None);
    if matches!(done, Err(Aborted::Work(Fail::Cold(_)))) {
        control.session.rerun = Some(Rerun { scripts_since, is_repeated: session.rerun.is_some() });
    }
    // An error may depend on a value that was read, too.
    control.barrier.and(beside);
    let (value, namespace, afterwards) = done?;
    control.session.namespace = namespace;
    afterwards.map_or(Ok(()), |afterwards| follow_up(control, *afterwards, reply)).map(|()| value)
}

fn follow_up(
    control: &mut Control<'_>,
    Afterwards { events, messages, tickets, monitored, blocks, strings }: Afterwards,
    reply: &mut Reply<'_>,
) -> Done {
    let (shared, barrier) = (control.shared, *control.barrier);
    for Event { name, namespace, key } in events {
        shared.changes.notifications.publish(
            &shared.node.messages,
            name,
            Key { namespace, bytes: &key },
            barrier,
        );
    }
    messages
        .into_iter()
        .for_each(|message| _ = shared.node.messages.publish(Message { barrier, ..message }, true));
    monitored.0.iter().for_each(|line| shared.hub.show(line));
    control.session.tickets.extend(tickets);
    strings.map_or(Ok(()), |strings| reply_with(control, strings, reply))?;
    blocks.map_or(Ok(()), |block| Err(Fail::Blocked(block)))
}

/// Writes the reply now, or leaves a long one to the connection.
fn reply_with(control: &mut Control<'_>, strings: DueStrings, reply: &mut Reply<'_>) -> Done {
    let (storage, len, len_max) =
        (control.shared.node.storage(), strings.bytes(), control.shared.message_len_max());
    if len > len_max {
        return Err(too_long(len_max));
    }
    control.session.due = strings.write_if_short(len, storage, reply)?;
    Ok(())
}

/// The row of a queued command.
fn queued(args: &OwnedArgs) -> &'static Command {
    find(&args.args()[0]).expect("it was found before it was queued")
}

fn exec(control: &mut Control<'_>, reply: &mut Reply<'_>) -> Done {
    let queue = control.session.queue.take().expect("the caller has checked");
    let (watched, mut written) = (control.session.watched.take(), Vec::new());
    let ran = match queue.is_broken {
        true => Err(Fail::text("EXECABORT Transaction discarded because of previous errors.")),
        false => {
            on_keys(control, Mode::Multi, &mut Reply::new(&mut written, reply.proto()), |keys, reply| {
                let has_changed = watched.as_ref().is_some_and(|watched| keys.tx.has_changed(&watched.watch));
                (!has_changed).then(|| run_queued(keys, &queue, reply)).transpose()
            })
        }
    };
    if ran.as_ref().is_err_and(Fail::is_retried) {
        (control.session.queue, control.session.watched) = (Some(queue), watched);
        return ran.map(drop);
    }
    let Some(outcomes) = ran? else {
        reply.nil_array();
        return Ok(());
    };
    reply.array(outcomes.len());
    for (args, outcome) in queue.commands.into_iter().zip(outcomes) {
        let rest = &mut control.session.rest_of_exec;
        match outcome {
            Some(Ok(range)) if rest.is_empty() => reply.raw(&written[range]),
            Some(Ok(range)) => rest.push_back(Executed::Replied(written[range].to_vec())),
            Some(Err(fail)) => rest.push_back(Executed::Failed(fail)),
            None => rest.push_back(Executed::Due(args)),
        }
    }
    Ok(())
}

/// Continues the reply to `EXEC`. Returns the next command that waits, after which it must be called again.
pub(super) fn resume_exec(control: &mut Control<'_>, reply: &mut Reply<'_>) -> Option<(Waits, OwnedArgs)> {
    while let Some(next) = control.session.rest_of_exec.pop_front() {
        let begin = reply.len();
        let done = match next {
            Executed::Replied(bytes) => {
                reply.raw(&bytes);
                Ok(())
            }
            Executed::Failed(fail) => Err(fail),
            Executed::Due(args) => match (queued(&args).run, queued(&args).name) {
                (_, "migrate" | "save" | "shutdown" | "sync") => Err(NOT_IN_TRANSACTION),
                // The database or the rules may have changed since `EXEC` began.
                _ if let Err(fail) = check_again(control, &args) => Err(fail),
                (_, "wait" | "waitaof") => waiting::without_waiting(control.shared, args.args(), reply),
                (Run::Server(on_server), _) => on_server(control, args.args(), reply),
                (Run::Waits(waits), _) => return Some((waits, args)),
                (Run::Acl, _) => return Some((acl, args)),
                (Run::Listing, _) => listing::command(&control.shared.redis_conf.renames, args.args(), reply),
                _ => unreachable!("the others have run"),
            },
        };
        if let Err(fail) = done {
            control.shared.refuse(&fail, &control.session.client, begin, reply);
        }
    }
    None
}

/// Checks a queued command in the database that is selected now. The rate limit has counted it already.
fn check_again(control: &mut Control<'_>, args: &OwnedArgs) -> Done {
    control.session.has_pass(control.shared);
    let request = Request { database: control.session.namespace, command: queued(args), args: args.args() };
    permission::check_in(Context::Multi, control.shared, control.session, request)
}

/// For a command on keys: where its reply is, or its error. `None` for another command.
type Outcome = Option<Result<Range<usize>, Fail>>;

/// Runs the commands on keys.
fn run_queued(keys: &mut Keys<'_, '_>, queue: &Queue, reply: &mut Reply<'_>) -> Result<Vec<Outcome>, Fail> {
    let run = |args: &OwnedArgs| {
        let (command, begin) = (queued(args), reply.len());
        // The rules, or the database, may have changed since it was queued.
        let request = Request { database: keys.namespace, command, args: args.args() };
        if let Err(fail) = permission::check_in(Context::Multi, keys.shared, keys.session, request) {
            return Ok(Some(Err(fail)));
        }
        if command.name == "script" {
            script::load_early(keys.shared, args.args());
        }
        let Some((on_keys, _)) = in_transaction(command) else { return Ok(None) };
        listing::track(keys.shared, keys.session, command, args.args());
        match command.apply(on_keys, keys, args.args(), reply) {
            Err(fail) if fail.ends_transaction() => Err(fail),
            // After an error the other commands still take effect, as in redis-server.
            done => Ok(Some(done.map(|()| begin..reply.len()))),
        }
    };
    queue.commands.iter().map(run).collect()
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;
    use crate::resp::{client::Client, wire::request::Parser};

    /// Regression: the queue was dropped when a command in it had waited too long for a moving key. The commands behind it then
    /// ran at once, outside of the transaction.
    #[test]
    fn a_refused_command_breaks_its_transaction_and_only_exec_ends_it() {
        let client = Client::new(1, ([127, 0, 0, 1], 1).into(), ([127, 0, 0, 1], 2).into(), Duration::ZERO);
        let mut session = Session::new(Arc::new(client));
        session.queue = Some(Queue::default());
        let mut refuse = |line: &[u8]| {
            let mut parser = Parser::new(100);
            parser.next(line).unwrap().unwrap();
            refused(&mut session, parser.args(line), Fail::Moving);
            session.queue.as_ref().map(|queue| queue.is_broken)
        };
        assert_eq!(refuse(b"SET a 1\r\n"), Some(true));
        assert_eq!(refuse(b"EXEC\r\n"), None);
    }
}
