//! `IMPORT`: how `emberkeep import --follow` begins, inspects and ends import mode, and how `emberkeep go-back` stops writes.

use std::sync::Arc;

use super::waiting::Waiting;
use crate::{
    node::import_mode::ImportState,
    resp::{
        command::subcommand::other_subcommand,
        session::Session,
        shared::Shared,
        wire::{
            reply::Reply,
            request::{Args, is},
        },
    },
};

pub(crate) fn import<'a>(
    shared: &'a Arc<Shared>,
    session: &'a mut Session,
    args: Args<'a>,
    reply: &'a mut Reply<'_>,
) -> Waiting<'a> {
    Box::pin(async move {
        let (node, text) = (&shared.node, |at: usize| String::from_utf8_lossy(&args[at]));
        match (&args[1], args.len()) {
            (w, 2) if is(w, "STATUS") => {
                reply.bulk(
                    &serde_json::to_vec(&node.import_mode().import_status().await?)
                        .expect("names and numbers are valid JSON"),
                );
                return Ok(());
            }
            (w, 2) if is(w, "BEGIN") => node.import_mode().begin_import().await?,
            (w, len @ (3 | 4)) if is(w, "COMPLETE") => {
                let attempt = (len == 4).then(|| text(3));
                node.import_mode().end_import_by(&text(2), ImportState::Complete, attempt.as_deref()).await?;
            }
            (w, 2) if is(w, "STOP") => node.import_mode().stop_writes().await?,
            (w, 2) if is(w, "RESUME") => node.import_mode().resume_writes().await?,
            (w, 2) if is(w, "REDELIVER") => {
                reply.int(shared.redelivery.push_back_all(node).await? as i64);
                return Ok(());
            }
            (w, 3) if is(w, "ABORT") => node.import_mode().end_import(&text(2), ImportState::Aborted).await?,
            (w, len @ (5 | 6)) if is(w, "NOTE") => {
                let expected = (len == 6).then(|| text(5));
                node.import_mode().note_import(&text(2), &text(3), &text(4), expected.as_deref()).await?;
            }
            _ => return other_subcommand("IMPORT", args, reply),
        }
        tracing::info!(target: "audit", by = session.permissions.name, "IMPORT {} was run", text(1).to_uppercase());
        reply.ok();
        Ok(())
    })
}
