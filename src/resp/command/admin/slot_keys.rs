//! `CLUSTER COUNTKEYSINSLOT` and `GETKEYSINSLOT`. Keys have no index by slot, so both scan the database, and let other clients run meanwhile.

use std::{collections::BTreeSet, sync::Arc};

use emberkeep_client::internal::{SLOTS, slot_of};

use super::{
    cluster::{describe, seen},
    waiting::Waiting,
};
use crate::{
    node::{AckBarrier, Cursor, Key},
    resp::{
        command::options::int,
        fail::{Done, Fail},
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

const PAGE: usize = 1000;

/// All subcommands of `CLUSTER`.
pub(crate) fn cluster<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let slot = || int(&args[2]).map(|slot| u16::try_from(slot).ok().filter(|slot| *slot < SLOTS));
        match (&args[1], args.len()) {
            (w, 3) if is(w, "COUNTKEYSINSLOT") && seen(shared).is_some() => {
                let mut count = 0;
                visit(shared, session.namespace, slot()?.ok_or(Fail::text("ERR Invalid slot"))?, |_| {
                    count += 1;
                    true
                })
                .await?;
                reply.int(count);
            }
            (w, 4) if is(w, "GETKEYSINSLOT") && seen(shared).is_some() => {
                let wanted = slot()?.zip(usize::try_from(int(&args[3])?).ok());
                let ((slot, count), mut keys) =
                    (wanted.ok_or(Fail::text("ERR Invalid slot or number of keys"))?, BTreeSet::new());
                visit(shared, session.namespace, slot, |key| {
                    keys.extend((count > 0).then(|| key.to_vec()));
                    keys.len() < count
                })
                .await?;
                reply.array(keys.len());
                keys.iter().for_each(|key| reply.bulk(key));
            }
            _ => return describe(shared, session.client.local.ip(), args, reply),
        }
        Ok(())
    })
}

/// Calls `each` with the keys of a slot, until it returns false.
async fn visit(shared: &Shared, namespace: u16, slot: u16, mut each: impl FnMut(&[u8]) -> bool) -> Done {
    let (mut cursor, mut barrier) = (Some(Cursor::START), AckBarrier::default());
    while let Some(from) = cursor {
        let page = shared.node.scan(from, Key { namespace, bytes: b"" }, PAGE, &mut barrier);
        let goes_on = page
            .entries
            .iter()
            .map(|entry| entry.key().bytes)
            .filter(|key| slot_of(key) == slot)
            .all(&mut each);
        cursor = page.next.filter(|_| goes_on);
        tokio::task::yield_now().await;
    }
    Ok(shared.node.log().wait_for(barrier).await?)
}
