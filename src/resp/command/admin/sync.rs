//! `REPLCONF` and `SYNC`, as far as `redis-cli --rdb` and `--cluster backup` use them. The connection sends the file.

use crate::resp::{
    command::control::Control,
    fail::{Done, Fail},
    wire::{
        reply::Reply,
        request::{Args, is},
    },
};

const NO_REPLICATION: Fail = Fail::text(
    "ERR this server does not replicate as Redis does: it only sends all keys to `redis-cli --rdb`",
);

pub(crate) fn replconf(control: &mut Control<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    let dump = &mut control.session.dump;
    // A replica ignores the errors.
    dump.has_options = true;
    for at in (1..args.len()).step_by(2) {
        match (&args[at], args.get(at + 1).ok_or(Fail::SYNTAX)?) {
            (w, name) if is(w, "CAPA") => dump.reads_mark |= is(name, "EOF"),
            (w, value) if is(w, "RDB-ONLY") => dump.is_only = value == b"1",
            _ => return Err(NO_REPLICATION),
        }
    }
    reply.ok();
    Ok(())
}

/// A replica is refused, because it would fetch the file again and again. It always sends `REPLCONF` first. `--cluster backup`
/// sends none, but reads a file of unknown length too.
pub(crate) fn sync(control: &mut Control<'_>, _: Args<'_>, _: &mut Reply<'_>) -> Done {
    let dump = &mut control.session.dump;
    dump.is_due = !dump.has_options || dump.reads_mark && dump.is_only;
    control.session.closing |= dump.is_due;
    if dump.is_due { Ok(()) } else { Err(NO_REPLICATION) }
}
