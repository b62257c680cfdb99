//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`: commands that are queued, and then run as one transaction.
//!
//! The commands on keys are atomic, even in a crash. If a watched key has changed, none of them runs. Only flushes are
//! separate: they happen before the rest. Commands on the server, such as `PUBLISH`, run afterwards.

use std::time::Duration;

use crate::{
    node::Key,
    resp::{
        command::{
            control::Control,
            keys::Keys,
            listing,
            table::{Command, Run, Step, find},
        },
        fail::{Done, Fail, NO_MEMORY, too_long},
        session::{QUEUE_BYTES_MAX, Queue, Session, Watch},
        wire::{
            reply::{Proto, Reply},
            request::{Args, OwnedArgs, is},
        },
    },
};

/// How long a command is retried after conflicts.
const CONFLICTS_MAX: Duration = Duration::from_secs(1);

/// Applies the refusal of a command to an open transaction. A refused `EXEC` ends the transaction. Any other refusal makes the
/// next `EXEC` fail.
pub fn refused(session: &mut Session, args: Args<'_>, fail: Fail) -> Fail {
    let is_exec = is(&args[0], "EXEC");
    if is_exec {
        session.queue = None;
        session.watched.clear();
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
pub fn runs_at_once(command: &Command) -> bool {
    matches!(command.run, Run::Transaction(_)) || ["quit", "reset"].contains(&command.name)
}

/// Keeps a command for `EXEC`.
pub fn queue(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let queue = control.session.queue.as_mut().expect("the caller has checked");
    queue.bytes += args.bytes() + 64;
    if queue.bytes > QUEUE_BYTES_MAX {
        queue.abort();
        return Err(Fail::Text(format!("ERR the transaction is too long, max={QUEUE_BYTES_MAX}").into()));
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
pub fn run(control: &mut Control<'_>, step: Step, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let is_open = control.session.queue.is_some();
    match step {
        Step::Multi if is_open => return Err(Fail::text("ERR MULTI calls can not be nested")),
        Step::Watch if is_open => return Err(Fail::text("ERR WATCH inside MULTI is not allowed")),
        Step::Exec if !is_open => return Err(Fail::text("ERR EXEC without MULTI")),
        Step::Discard if !is_open => return Err(Fail::text("ERR DISCARD without MULTI")),
        Step::Multi => control.session.queue = Some(Queue::default()),
        Step::Watch => watch(control, args),
        Step::Exec => return exec(control, reply),
        Step::Discard => {
            control.session.queue = None;
            control.session.watched.clear();
        }
    }
    reply.ok();
    Ok(())
}

fn watch(control: &mut Control<'_>, args: Args<'_>) {
    let (namespace, watched) = (control.session.namespace, &mut control.session.watched);
    let mut tx = control.shared.node.tx();
    for key in args.from(1).iter() {
        if !watched.iter().any(|w| w.namespace == namespace && w.key == key) {
            let version = tx.version(Key { namespace, bytes: key });
            watched.push(Watch { namespace, key: key.to_vec(), version });
        }
    }
    control.barrier.and(tx.abandon());
}

/// Whether a command may be retried after a conflict. Each conflict means that another client has succeeded, but the other
/// clients of this thread wait meanwhile.
pub fn may_run_again(control: &Control<'_>) -> bool {
    control.shared.node.uptime().saturating_sub(control.session.timed_until) < CONFLICTS_MAX
}

/// The row of a queued command.
fn queued(args: &OwnedArgs) -> &'static Command {
    find(&args.args()[0]).expect("it was found before it was queued")
}

fn exec(control: &mut Control<'_>, reply: &mut Reply<'_>) -> Done {
    let queue = control.session.queue.take().expect("the caller has checked");
    let written = loop {
        match attempt(control, &queue, reply.proto()) {
            Err(Fail::Conflict) if may_run_again(control) => {}
            Err(again @ (Fail::NoRoom(_) | Fail::Moving)) => {
                control.session.queue = Some(queue);
                return Err(again);
            }
            written => break written,
        }
    };
    control.session.watched.clear();
    let Some(replies) = written? else {
        reply.nil_array();
        return Ok(());
    };
    reply.array(replies.len());
    for (args, replied) in queue.commands.iter().zip(replies) {
        match replied {
            Some(replied) => reply.raw(&replied),
            None => run_on_server(control, args, reply),
        }
    }
    Ok(())
}

/// Runs a command that is not on keys. An error becomes its reply.
fn run_on_server(control: &mut Control<'_>, args: &OwnedArgs, reply: &mut Reply<'_>) {
    let (shared, begin, command) = (control.shared, reply.len(), queued(args));
    let done = match command.run {
        Run::Server(on_server) => on_server(control, args.args(), reply),
        Run::Listing => listing::command(args.args(), reply),
        // No command blocks inside a transaction.
        Run::Waits(_) if command.name == "wait" => {
            reply.int(shared.node.replicas_with(shared.node.stats().appended) as i64);
            Ok(())
        }
        _ => Err(Fail::text("ERR Command not allowed inside a transaction")),
    };
    if let Err(fail) = done {
        shared.refuse(&fail, &control.session.client, begin, reply);
    }
}

/// The replies of the commands on keys, and `None` for the others.
type KeyReplies = Vec<Option<Vec<u8>>>;

/// Runs the commands on keys as one transaction. Returns `None` if a watched key has changed.
fn attempt(control: &mut Control<'_>, queue: &Queue, proto: Proto) -> Result<Option<KeyReplies>, Fail> {
    if queue.is_broken {
        return Err(Fail::text("EXECABORT Transaction discarded because of previous errors."));
    }
    let shared = control.shared;
    let mut tx = shared.node.tx();
    for Watch { namespace, key, version } in &control.session.watched {
        if tx.version(Key { namespace: *namespace, bytes: key }) != *version {
            // The reply depends on the write that changed the key.
            control.barrier.and(tx.abandon());
            return Ok(None);
        }
    }
    let mut keys = Keys::new(shared, &mut tx, control.session.namespace, false);
    let mut replies = Vec::with_capacity(queue.commands.len());
    let mut total = 0;
    for args in &queue.commands {
        let Run::Keys(on_keys) = queued(args).run else {
            replies.push(None);
            continue;
        };
        let mut written = Vec::new();
        let mut own = Reply::new(&mut written, proto);
        match on_keys(&mut keys, args.args(), &mut own) {
            Ok(()) => {}
            Err(fail @ (Fail::Conflict | Fail::NoRoom(_) | Fail::Moving)) => return Err(fail),
            // The other commands still take effect, as in redis-server.
            Err(fail) => shared.refuse(&fail, &control.session.client, 0, &mut own),
        }
        total += written.len();
        if total > keys.reply_len_max() {
            let fail = too_long(keys.reply_len_max());
            control.barrier.and(tx.abandon());
            return Err(fail);
        }
        replies.push(Some(written));
    }
    let (namespace, events) = (keys.namespace, keys.events);
    if tx.met_elsewhere() {
        return Err(Fail::Moving);
    }
    if tx.append_flushes()? {
        // The flushes may have changed the watched keys. That must not abort a retry of the rest.
        control.session.watched.clear();
    }
    let barrier = tx.commit()?;
    control.barrier.and(barrier);
    control.session.namespace = namespace;
    shared.notifications.publish(&shared.hub, &events);
    Ok(Some(replies))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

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
