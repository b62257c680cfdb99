//! `IMPORTBATCH id shard from to [bytes …]`: repeats writes of another server, all or none (`node::import_mode`).
//!
//! The bytes, joined, are commands in RESP, beginning in database 0. The reply is that of the last one. Two more commands exist there:
//!
//! ```text
//! ELEMENTS key type bytes     adds to a collection; the bytes are those of `export::Elements`
//! DROPSLOTS slots cursor      deletes the keys of these slots in one page of a scan, and returns the next cursor
//! ```

use std::sync::atomic::Ordering::Relaxed;

use emberkeep_client::internal::slot_of;

use super::{keys::Keys, row::Run, scan::cursor, script::inside, table::find};
use crate::{
    databases::DATABASES,
    export::Elements,
    node::{Cursor, DataType},
    placement::Slots,
    resp::{
        fail::{Done, Fail, quoted, too_long},
        wire::{
            reply::{Proto, Reply},
            request::{Args, OwnedArgs, Parser, is},
        },
    },
};

const DROP_PAGE: usize = 5000;

pub(crate) fn run(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    run_with(keys, args, reply, repeat)
}

/// `repeat` runs each command of the batch.
pub(crate) fn run_with(
    keys: &mut Keys<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    mut repeat: impl FnMut(&mut Keys<'_, '_>, Args<'_>, &mut Reply<'_>) -> Done,
) -> Done {
    let [id, shard, from, to] = [1, 2, 3, 4].map(|at| String::from_utf8_lossy(&args[at]));
    keys.shared.node.import_mode().advance_import(keys.tx, &id, &shard, [&from, &to])?;
    keys.session.client.imports.store(true, Relaxed);
    let (bytes, selected) =
        (Vec::from_iter(args.from(5).iter()).concat(), std::mem::take(&mut keys.namespace));
    let (mut parser, mut rest, mut last) = (Parser::new(usize::MAX >> 1), &bytes[..], b"+OK\r\n".to_vec());
    while !rest.is_empty() {
        let len = parser.next(rest).ok().flatten().filter(|_| parser.args(rest).len() > 0);
        let len = len.ok_or(Fail::text("ERR the batch is not a sequence of commands"))?;
        last.clear();
        repeat(keys, parser.args(rest), &mut Reply::new(&mut last, Proto::Two))?;
        rest = &rest[len..];
    }
    keys.namespace = selected;
    reply.raw(&last);
    Ok(())
}

pub(crate) fn repeat(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    match (&args[0], args.len()) {
        (w, 4) if is(w, "ELEMENTS") => {
            let data_type = DataType::ALL.into_iter().find(|known| is(&args[2], known.as_str()));
            let elements = data_type
                .and_then(|data_type| Elements::parse(data_type, args[3].to_vec()))
                .ok_or(Fail::SYNTAX)?;
            let moment = keys.moment();
            elements.add_to(&mut keys.edit(&args[1], elements.data_type())?, moment);
        }
        (w, 3) if is(w, "DROPSLOTS") => return drop_slots(keys, args, reply),
        // The stored import positions must survive the flush.
        (w, _) if is(w, "FLUSHALL") => {
            (0..DATABASES).for_each(|database| keys.tx.flush(Some(database)));
            // If a crash keeps only the flush, the position has not advanced, and the batch is repeated.
            keys.tx.allow_split();
        }
        (name, words) => {
            let command =
                find(name).ok_or_else(|| Fail::error(format_args!("unknown command '{}'", quoted(name))))?;
            let on_keys =
                if let Run::Keys(on_keys) = command.run { Some(on_keys) } else { inside::find(command.name) };
            let on_keys =
                on_keys.ok_or_else(|| Fail::error(format_args!("'{}' cannot be imported", command.name)))?;
            if !command.takes(words) {
                return Err(Fail::arity(command.name));
            }
            // A write must not stop at a full reply, but a read can ask for a reply of any length.
            reply.limit((!command.writes()).then(|| keys.reply_len_max()));
            on_keys(keys, args, reply)?;
            return if reply.is_full() { Err(too_long(keys.reply_len_max())) } else { Ok(()) };
        }
    }
    reply.ok();
    Ok(())
}

fn drop_slots(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (slots, mut found) =
        (String::from_utf8_lossy(&args[1]).parse::<Slots>().map_err(Fail::error)?, OwnedArgs::default());
    let next = keys.tx.scan(Cursor(cursor(&args[2])?), keys.namespace, DROP_PAGE, |key, _| {
        if slots.has(slot_of(key)) {
            found.push(key);
        }
    });
    found.args().iter().for_each(|key| _ = keys.clear(key));
    reply.bulk(next.map_or(0, |next| next.0).to_string().as_bytes());
    Ok(())
}
