//! Runs the commands of an import without a connection, for the files of Redis that a server loads before it serves.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::{
    client::Client,
    command::{
        import_batch,
        keys::{Keys, Mode},
        row::Run,
        table::{TABLE, find},
    },
    fail::Fail,
    options::Options,
    session::Session,
    shared::Shared,
    wire::{
        reply::{Proto, Reply},
        request::OwnedArgs,
    },
};
use crate::{
    config::RespSettings,
    net::budget::Budget,
    node::{AckBarrier, Node, error::Result},
};

pub(crate) struct Loader {
    shared: Arc<Shared>,
    session: Session,
}

impl Loader {
    pub fn new(node: Arc<Node>, options: Options) -> Loader {
        let (nowhere, counters) = (
            SocketAddr::from(([0; 4], 0)),
            node.traffic().serve_redis(|| TABLE.iter().map(|command| command.name).collect()),
        );
        // As a sentinel, which leaves the messages and the changes of the node to the real port.
        let shared = Shared::new(
            node,
            Arc::new(Budget::new(0)),
            (RespSettings::default(), options),
            (nowhere, true),
            counters,
        );
        Loader {
            shared: Arc::new(shared),
            session: Session::new(Arc::new(Client::new(0, nowhere, nowhere, Duration::ZERO))),
        }
    }

    /// Runs `IMPORTBATCH` or `FUNCTION`. Returns why it is refused, if it is. The end of the import makes the writes durable.
    pub async fn run(&mut self, words: &[&[u8]]) -> Result<Option<String>> {
        let (Loader { shared, session }, mut args, mut out) = (self, OwnedArgs::default(), Vec::new());
        words.iter().for_each(|word| args.push(word));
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
                        import_batch::run(
                            &mut Keys::new(shared, session, tx, Mode::Multi),
                            args.args(),
                            reply,
                        )
                    })
                    .map_err(Fail::from),
                _ => Err(Fail::SYNTAX),
            };
            shared.node.request(barrier);
            match done {
                Err(Fail::NoRoom(bytes)) => shared.node.room_for_retry(bytes).await?,
                done => return Ok(done.err().map(|fail| fail.to_string())),
            }
        }
    }
}
