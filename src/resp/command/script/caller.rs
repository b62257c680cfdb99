//! The commands that a script calls. Each is checked as if its client had sent it.

use emberkeep_client::internal::slot_of;

use super::inside;
use crate::{
    node::{Role, access::Right},
    placement::{Owner, Placement},
    resp::{
        acl::permission::{self, Context, Request},
        command::{
            keys::Keys,
            listing,
            renaming::find_as,
            row::{Command, Run},
        },
        fail::{Done, Fail, too_long},
        lua::{Flags, Server},
        wire::{
            reply::Reply,
            request::{Args, OwnedArgs},
        },
    },
};

/// After a cold value, a script may make this many more calls plus twice its calls so far, to find values to load in parallel.
const SPECULATIVE_CALLS_MIN: usize = 64;

pub(super) struct Caller<'k, 'a, 'n> {
    keys: &'k mut Keys<'a, 'n>,
    is_read_only: bool,
    allows_cross_slot: bool,
    /// In a cluster, the slot of the script's first key.
    slot: Option<u16>,
    speculative_calls: usize,
    /// Why the script was ended early.
    pub stopped_by: Option<Fail>,
}

impl<'k, 'a, 'n> Caller<'k, 'a, 'n> {
    pub(super) fn new(
        keys: &'k mut Keys<'a, 'n>,
        declared: Args<'_>,
        flags: Option<Flags>,
        is_read_only: bool,
    ) -> Self {
        let allows_cross_slot = flags.is_none_or(|flags| flags.allows_cross_slot);
        Caller {
            keys,
            is_read_only: is_read_only || flags.is_some_and(|flags| flags.no_writes),
            allows_cross_slot,
            slot: declared.get(0).filter(|_| !allows_cross_slot).map(slot_of),
            stopped_by: None,
            speculative_calls: SPECULATIVE_CALLS_MIN,
        }
    }

    fn run(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
        let renames = &self.keys.shared.redis_conf.renames;
        let command =
            find_as(renames, &args[0]).ok_or(Fail::text("ERR Unknown command called from script"))?;
        let restored = renames.restore(args);
        let args = restored.as_ref().map_or(args, OwnedArgs::args);
        if !command.takes(args.len()) {
            return Err(Fail::text("ERR Wrong number of args calling command from script"));
        }
        let on_keys =
            if let Run::Keys(on_keys) = command.run { Some(on_keys) } else { inside::find(command.name) };
        let on_keys = on_keys.ok_or(Fail::text("ERR This Redis command is not allowed from script"))?;
        let (shared, session) = (self.keys.shared, self.keys.session);
        permission::check_in(
            Context::Script,
            shared,
            session,
            Request { database: self.keys.namespace, command, args },
        )?;
        if self.is_read_only && command.needs == Right::Writer {
            return Err(Fail::text("ERR Write commands are not allowed from read-only scripts."));
        }
        if command.writes() && shared.node.log().role() != Role::Primary {
            return Err(Fail::READ_ONLY);
        }
        session.known_placement().map_or(Ok(()), |placement| self.check_slots(placement, command, args))?;
        shared.counters.by_command.add_untimed(command.number);
        if shared.hub.is_monitored() {
            self.keys.monitor(args);
        }
        listing::track(shared, session, command, args);
        command.apply(on_keys, self.keys, args, reply)
    }

    fn check_slots(&mut self, placement: &Placement, command: &Command, args: Args<'_>) -> Done {
        for slot in command.keys.of(args).into_iter().map(slot_of) {
            match self.keys.shared.node.topology().owner(placement, slot) {
                Owner::Undecided => return Err(Fail::Moving),
                // The script's earlier writes are dropped, so that a client can send it to the right node.
                Owner::Other(..) => return Err(Fail::Aborted(NOT_LOCAL.to_owned())),
                Owner::Own if *self.slot.get_or_insert(slot) == slot || self.allows_cross_slot => {}
                Owner::Own => {
                    return Err(Fail::text(
                        "ERR Script attempted to access keys that do not hash to the same slot",
                    ));
                }
            }
        }
        Ok(())
    }
}

const NOT_LOCAL: &str =
    "ERR Script attempted to access a non local key in a cluster node, and has written nothing";

impl Server for Caller<'_, '_, '_> {
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> bool {
        let len_max = self.keys.reply_len_max();
        reply.limit(Some(len_max));
        match self.run(args, reply) {
            // The command may have written already.
            _ if reply.is_full() => self.stopped_by = Some(Fail::Aborted(too_long(len_max).to_string())),
            Err(fail) if fail.ends_transaction() => self.stopped_by = Some(fail),
            Err(fail) => {
                reply.truncate(0);
                reply.error(&fail.to_string());
            }
            Ok(()) => {}
        }
        self.speculative_calls = match self.keys.tx.is_doomed() {
            false => self.speculative_calls + 2,
            true if self.keys.tx.only_lacks_values() => self.speculative_calls.saturating_sub(1),
            true => 0,
        };
        self.stopped_by.is_none() && self.speculative_calls > 0
    }

    fn is_speculative(&self) -> bool {
        self.keys.tx.only_lacks_values()
    }

    fn permits(&mut self, args: Args<'_>) -> Result<bool, &'static str> {
        let renames = &self.keys.shared.redis_conf.renames;
        let command =
            find_as(renames, &args[0]).ok_or("ERR Invalid command passed to server.acl_check_cmd()")?;
        let restored = renames.restore(args);
        let args = restored.as_ref().map_or(args, OwnedArgs::args);
        if !command.takes(args.len()) {
            return Err("ERR Wrong number of args for server.acl_check_cmd()");
        }
        Ok(Request { database: self.keys.namespace, command, args }
            .decide(&self.keys.session.permissions)
            .is_ok())
    }
}
