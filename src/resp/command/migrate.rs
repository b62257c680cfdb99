//! `MIGRATE`: sends keys to another server with `RESTORE`, and deletes them here.
//!
//! Redis blocks all clients meanwhile. Here they continue, so a key is deleted only if it is unchanged, and is sent again otherwise.

use std::{ops::Range, sync::Arc, time::Duration};

use emberkeep_client::internal::{Address, Connection, resp::Value};

use super::{admin::waiting::Waiting, dump::payload_of, options::int};
use crate::{
    node::{AckBarrier, Key, run_blocking, transaction::Transaction},
    resp::{
        fail::{Done, Fail},
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, OwnedArgs, is},
        },
    },
};

/// The maximum number of attempts for a key that other clients keep changing.
const ATTEMPTS: usize = 5;

struct Options {
    keys: Range<usize>,
    /// The arguments of `AUTH`.
    login: Range<usize>,
    copies: bool,
    replaces: bool,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, Fail> {
        let (mut options, mut at) = (Options { keys: 3..4, login: 0..0, copies: false, replaces: false }, 6);
        while let Some(word) = args.get(at) {
            at += 1;
            match word {
                w if is(w, "COPY") => options.copies = true,
                w if is(w, "REPLACE") => options.replaces = true,
                w if is(w, "AUTH") => (options.login, at) = (at..at + 1, at + 1),
                w if is(w, "AUTH2") => (options.login, at) = (at..at + 2, at + 2),
                w if is(w, "KEYS") && args[3].is_empty() => (options.keys, at) = (at..args.len(), args.len()),
                w if is(w, "KEYS") => {
                    return Err(Fail::text(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                _ => return Err(Fail::SYNTAX),
            }
        }
        if at > args.len() { Err(Fail::SYNTAX) } else { Ok(options) }
    }
}

/// The arguments that are keys; none if they are malformed.
pub(super) fn keys_at(args: Args<'_>) -> Range<usize> {
    Options::parse(args).map_or(0..0, |options| options.keys)
}

pub(super) fn migrate<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let (options, shared, namespace, owned) =
            (Options::parse(args)?, shared.clone(), session.namespace, OwnedArgs::of(args));
        let port = u16::try_from(int(&args[2])?).map_err(|_| Fail::NOT_AN_INTEGER)?;
        // Uses TLS if this node's HTTP address does, so that a password that arrived encrypted also leaves encrypted.
        let address = Address::new(String::from_utf8_lossy(&args[1]), port)
            .encrypted(shared.node.log().names().http.starts_with("https:"));
        int(&args[4])?;
        let timeout = Duration::from_millis(
            u64::try_from(int(&args[5])?).ok().filter(|millis| *millis > 0).unwrap_or(1000),
        );
        if !options.copies && shared.node.import_mode().is_importing() {
            return Err(Fail::IMPORTING);
        }
        // A second migration of a key would find it gone, and delete it on the target too.
        let turn = shared.migrating.clone().lock_owned().await;
        let run = move || {
            let _turn = turn;
            Ok(Migration { shared: &shared, args: owned.args(), options, address, timeout, target: None }
                .run(namespace))
        };
        reply.simple(run_blocking(run).await??);
        Ok(())
    })
}

struct Migration<'a> {
    shared: &'a Shared,
    args: Args<'a>,
    options: Options,
    address: Address,
    timeout: Duration,
    /// The connection to the target. It is opened for the first key that exists.
    target: Option<Connection>,
}

/// The one refusal after which the other keys still move.
const BUSY: &str = "ERR Target instance replied with error: BUSYKEY";

impl Migration<'_> {
    fn run(mut self, namespace: u16) -> Result<&'static str, Fail> {
        let mut outcome = Ok(());
        for bytes in self.args.range(self.options.keys.start, self.options.keys.end).iter() {
            match self.move_key(Key { namespace, bytes }) {
                Err(Fail::Text(text)) if text.starts_with(BUSY) => outcome = Err(Fail::Text(text)),
                moved => moved?,
            }
        }
        outcome?;
        Ok(if self.target.is_some() { "OK" } else { "NOKEY" })
    }

    fn move_key(&mut self, key: Key<'_>) -> Done {
        for attempt in 0..ATTEMPTS {
            let mut watch = self.shared.node.watch_keys();
            watch.add(key, &mut AckBarrier::default());
            let (entry, moment) = self.transact(|tx| (tx.peek(key), tx.moment()))?;
            let ttl = entry
                .as_ref()
                .and_then(|entry| entry.deadline())
                .map_or(0, |at| at.0 - moment.engine_now().0)
                .to_string();
            let Some(payload) = entry
                .map(|entry| payload_of(&entry, moment, self.shared.message_len_max()))
                .transpose()?
                .flatten()
            else {
                return if attempt == 0 { Ok(()) } else { self.ask(&[b"DEL", key.bytes]) };
            };
            let words = [b"RESTORE", key.bytes, ttl.as_bytes(), &payload, b"REPLACE"];
            self.ask(&words[..4 + usize::from(self.options.replaces || attempt > 0)])?;
            if self.options.copies || self.transact(|tx| !tx.has_changed(&watch) && tx.delete(key))? {
                return Ok(());
            }
        }
        Err(Fail::text(
            "ERR other clients keep changing the key: it stays here, and the target has an earlier value",
        ))
    }

    /// Runs a transaction, and returns once its result is durable.
    fn transact<T>(&self, work: impl Fn(&mut Transaction<'_>) -> T) -> Result<T, Fail> {
        let (node, mut barrier) = (&self.shared.node, AckBarrier::default());
        let outcome = node.transact(&mut barrier, |tx| Ok(work(tx)))?;
        tokio::runtime::Handle::current().block_on(node.log().wait_for(barrier))?;
        Ok(outcome)
    }

    fn ask(&mut self, words: &[&[u8]]) -> Done {
        let lost =
            |error| Fail::Text(format!("IOERR error or timeout with the target instance: {error}").into());
        let Some(target) = &mut self.target else {
            self.target = Some(Connection::to(&self.address, self.timeout).map_err(lost)?);
            let (args, login) =
                (self.args, self.args.range(self.options.login.start, self.options.login.end));
            if login.len() > 0 {
                self.ask(&Vec::from_iter([&b"AUTH"[..]].into_iter().chain(login.iter())))?;
            }
            self.ask(&[b"SELECT", &args[4]])?;
            return self.ask(words);
        };
        match target.command(words).map_err(lost)? {
            Value::Simple(text) if text == "OK" => Ok(()),
            Value::Int(_) if words[0] == b"DEL" => Ok(()),
            Value::Error(text) => {
                Err(Fail::error(format_args!("Target instance replied with error: {text}")))
            }
            _ => Err(Fail::text("ERR the target instance has sent an unexpected reply")),
        }
    }
}
