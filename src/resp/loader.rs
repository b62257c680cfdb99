//! Runs the commands of an import without a connection, for the files of Redis that a server loads before it serves.
//!
//! An append-only file has more than a replication stream: scripts of old versions of Redis, and keys that are long gone. A key
//! that is empty or too long is loaded under a stand-in name, so it stops the load only if it still exists at the end.

use std::{collections::HashSet, net::SocketAddr, sync::Arc, time::Duration};

use super::{
    acl::rules::Permissions,
    client::Client,
    command::{
        import_batch,
        keys::{Keys, Mode},
        row::Run,
        script,
        table::{TABLE, find},
    },
    fail::{Done, Fail},
    redis_conf::RedisConf,
    session::Session,
    shared::Shared,
    wire::{
        reply::{Proto, Reply},
        request::{Args, OwnedArgs, is},
    },
};
use crate::{
    databases::DATABASES,
    error::{Error, KEY_SETTING, Result},
    net::budget::Budget,
    node::{AckBarrier, Cursor, Key, Node, users::hex_hash},
    settings::{Config, RespSettings},
};

/// Begins the name of a stand-in. A digest of the key follows, and then a description.
const STAND_IN: &str = "\0emberkeep-stand-in:";
const DIGEST_LEN: usize = 32;

pub(crate) struct Loader {
    shared: Arc<Shared>,
    session: Session,
    has_stand_ins: bool,
}

impl Loader {
    pub(crate) fn new(node: Arc<Node>, config: &Config, redis_conf: RedisConf) -> Loader {
        let (nowhere, counters) = (
            SocketAddr::from(([0; 4], 0)),
            node.traffic().serve_redis(|| TABLE.iter().map(|command| command.name).collect()),
        );
        // The settings of the port, such as --redis-cluster, do not apply to a load.
        let config = Config { resp: Some(RespSettings::default()), ..config.clone() };
        // As a sentinel, which leaves the messages and the changes of the node to the real port.
        let shared =
            Shared::new(node, Arc::new(Budget::new(0)), (config, redis_conf), (nowhere, true), counters);
        let mut session = Session::new(Arc::new(Client::new(0, nowhere, nowhere, Duration::ZERO)));
        // Redis has checked the calls of a script already.
        session.permissions = Arc::new(Permissions { is_unlimited: true, ..Permissions::default() });
        Loader { shared: Arc::new(shared), session, has_stand_ins: false }
    }

    /// Describes a key that exists, and has a name that cannot be stored. Blocks.
    pub(crate) fn unstorable_key(&self) -> Result<Option<String>> {
        for namespace in (0..DATABASES).filter(|_| self.has_stand_ins) {
            let (prefix, mut next) = (Key { namespace, bytes: STAND_IN.as_bytes() }, Some(Cursor::START));
            while let Some(cursor) = next {
                let page = self
                    .shared
                    .node
                    .engine()
                    .scan(cursor, prefix, 1000)
                    .wait()
                    .map_err(Error::from_engine)?;
                if let Some(entry) = page.entries.first() {
                    let about = entry.key().bytes.get(STAND_IN.len() + DIGEST_LEN..).unwrap_or_default();
                    return Ok(Some(format!("database {namespace} has {}", String::from_utf8_lossy(about))));
                }
                next = page.next;
            }
        }
        Ok(None)
    }

    /// Takes the script of a `SCRIPT LOAD`. If that fails, its `EVALSHA` is refused.
    pub(crate) fn load_script(&self, words: &[&[u8]]) {
        script::load_early(&self.shared, owned(words.iter().copied()).args());
    }

    /// Runs `IMPORTBATCH` or `FUNCTION`. Returns why it is refused, if it is. The end of the import makes the writes durable.
    pub(crate) async fn run(&mut self, words: &[&[u8]]) -> Result<Option<String>> {
        let (Loader { shared, session, has_stand_ins }, args, mut out) =
            (self, owned(words.iter().copied()), Vec::new());
        let (reply, mut barrier) = (&mut Reply::new(&mut out, Proto::Two), AckBarrier::default());
        loop {
            let done = match find(words[0])
                .filter(|command| command.takes(words.len()))
                .map(|command| command.run)
            {
                Some(Run::Waits(waits)) => waits(shared, session, args.args(), reply).await,
                Some(Run::ImportBatch) => shared
                    .node
                    .transact(&mut barrier, |tx| {
                        import_batch::run_with(
                            &mut Keys::new(shared, session, tx, Mode::Multi),
                            args.args(),
                            reply,
                            |keys, args, reply| {
                                let replaced = with_stand_ins(args, shared.node.engine().max_key_bytes());
                                *has_stand_ins |= replaced.is_some();
                                repeat(keys, replaced.as_ref().map_or(args, OwnedArgs::args), reply)
                            },
                        )
                    })
                    .map_err(Fail::from),
                _ => Err(Fail::SYNTAX),
            };
            shared.node.log().request(barrier);
            match done {
                Err(Fail::NoRoom(bytes)) => shared.node.log().room_for_retry(bytes).await?,
                done => return Ok(done.err().map(|fail| fail.to_string())),
            }
        }
    }
}

fn owned(words: impl Iterator<Item: AsRef<[u8]>>) -> OwnedArgs {
    let mut args = OwnedArgs::default();
    words.for_each(|word| args.push(word.as_ref()));
    args
}

fn repeat(keys: &mut Keys<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> Done {
    if !find(&args[0]).is_some_and(|command| matches!(command.run, Run::Script) && command.takes(args.len()))
    {
        return import_batch::repeat(keys, args, reply);
    }
    // Each script has the whole time limit.
    keys.scripts_since = None;
    let mut out = Vec::new();
    let mut own = Reply::new(&mut out, Proto::Two);
    own.limit(Some(keys.reply_len_max()));
    script::run::run(keys, args, &mut own)?;
    // A failed script stops the load: it may have succeeded in Redis, and then some of its writes are missing here.
    match out.strip_prefix(b"-") {
        Some(why) => Err(Fail::Text(String::from_utf8_lossy(why).trim_end().to_owned().into())),
        None => Ok(()),
    }
}

/// The command with a stand-in for each key that cannot be stored. `None` if it has none.
fn with_stand_ins(args: Args<'_>, len_max: usize) -> Option<OwnedArgs> {
    let is_unfit = |word: &[u8]| word.is_empty() || word.len() > len_max;
    if !args.iter().any(is_unfit) {
        return None;
    }
    let mut keys = match find(&args[0]) {
        Some(command) if command.takes(args.len()) => command.keys.of(args),
        _ => Vec::from_iter(args.get(1).filter(|_| is(&args[0], "ELEMENTS"))),
    };
    keys.retain(|key| is_unfit(key));
    // A value may equal a key, so the address decides.
    let places = HashSet::<_>::from_iter(keys.iter().map(|key| key.as_ptr()));
    let word = |word: &[u8]| match word.len() {
        _ if !places.contains(&word.as_ptr()) => word.to_vec(),
        0 => format!("{STAND_IN}{:.DIGEST_LEN$}the empty key", hex_hash(word)).into(),
        len => {
            let start = word[..len.min(40)].escape_ascii();
            format!(
                "{STAND_IN}{:.DIGEST_LEN$}the long key \"{start}\", len={len} max={len_max} {KEY_SETTING}",
                hex_hash(word)
            )
            .into()
        }
    };
    (!places.is_empty()).then(|| owned(args.iter().map(word)))
}
