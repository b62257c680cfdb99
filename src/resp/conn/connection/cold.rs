//! Loads the values of the tier that a request needs, together with those of the requests behind it.

use super::{Connection, receive::take_memory};
use crate::{
    net::budget::Share,
    node::{Entry, Key, Pins},
    resp::{
        acl::category::Categories,
        command::{key_spec::KeyUse, renaming::find_as, row::Command, table::find},
        fail::{Done, Fail, NO_MEMORY},
        wire::request::{Args, Parser},
    },
};

/// Values are loaded ahead for this many requests, and up to this many bytes. Their replies usually fit into one batch.
const AHEAD_REQUESTS: usize = 64;
const AHEAD_BYTES: usize = 512 << 10;
/// If that is too little for a script, each further round loads this many bytes of its declared keys.
const DECLARED_BYTES: usize = 64 << 20;
/// The total for all those rounds. The script may not need the keys, so they must leave room below the limit of a request.
const DECLARED_BYTES_MAX: usize = 192 << 20;

/// Pinned values, and their share of the memory for requests.
#[derive(Debug)]
pub(super) struct Loaded {
    pins: Pins,
    share: Share,
}

/// Whether a command usually needs the values of its keys. A wrong guess costs only time.
fn needs_values(command: &Command) -> bool {
    match command.uses.last() {
        None | Some(KeyUse::Create | KeyUse::Replace | KeyUse::Delete | KeyUse::Channel) => false,
        Some(KeyUse::Inspect | KeyUse::MayChange) if command.categories.contains(Categories::STRING) => false,
        Some(_) => !command.categories.contains(Categories::KEYSPACE),
    }
}

impl Connection {
    /// Pins and loads the keys of these entries for the first pending request.
    pub(super) async fn load(&mut self, entries: Vec<Entry>) -> Done {
        let (shared, rerun) = (&self.shared, self.session.rerun.expect("the failure has set it"));
        let limit = shared.script_time();
        if rerun.scripts_since.is_some_and(|since| shared.node.uptime().saturating_sub(since) > limit) {
            let what = "ERR the script has reached its time limit while it loaded values from the tier, and has written nothing";
            return Err(Fail::Text(
                format!("{what}: declare its keys, or raise --script-time, max_ms={}", limit.as_millis())
                    .into(),
            ));
        }
        // A few earlier values stay, because some may have been loaded ahead for later requests.
        self.loaded.take_if(|loaded| !rerun.is_repeated && loaded.pins.bytes() > AHEAD_BYTES / 4);
        let Loaded { pins, share } = &mut **self
            .loaded
            .get_or_insert_with(|| Box::new(Loaded { pins: shared.node.pins(), share: Share::default() }));
        entries.into_iter().for_each(|entry| pins.add(entry.key()));
        let (mut parser, mut rest) = (Parser::new(usize::MAX >> 1), &self.pending[..]);
        let mut bytes_max = pins.bytes() + AHEAD_BYTES;
        if rerun.is_repeated && rerun.scripts_since.is_some() {
            bytes_max = (pins.bytes() + DECLARED_BYTES).min(DECLARED_BYTES_MAX).max(bytes_max);
        }
        // A queued command has its original name already.
        let mut add_keys_of = |args: Args<'_>, is_queued: bool| {
            let named = |name| if is_queued { find(name) } else { find_as(&shared.redis_conf.renames, name) };
            if let Some(command) = args.get(0).and_then(named)
                && command.takes(args.len())
                && needs_values(command)
            {
                command.keys.of(args).into_iter().for_each(|bytes| {
                    pins.add_ahead(Key { namespace: self.session.namespace, bytes }, bytes_max)
                });
            }
        };
        // A script may stop at its first cold key, so its declared keys are loaded ahead in each round, also for `EXEC`.
        if let Some(queue) = self.session.queue.as_ref().filter(|_| rerun.scripts_since.is_some()) {
            queue.commands.iter().for_each(|queued| add_keys_of(queued.args(), true));
        }
        for number in 0..if rerun.is_repeated { 1 } else { AHEAD_REQUESTS } {
            let Ok(Some(len)) = parser.next(rest) else { break };
            if number > 0 || rerun.scripts_since.is_some() {
                add_keys_of(parser.args(rest), false);
            }
            rest = &rest[len..];
        }
        if !take_memory(&shared.requests, share, pins.bytes() as u64, self.share.is_empty()).await {
            return Err(Fail::text(NO_MEMORY));
        }
        Ok(shared.node.load_pinned(pins).await?)
    }
}
