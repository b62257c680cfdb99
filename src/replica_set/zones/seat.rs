//! Makes a survivor a member of its new set, between the loading of its data and the start of Raft.
//!
//! The acceptance is stored first, because the old set may lack the tail. The ledger goes only when the log has that tail. After a
//! crash, the next startup repeats what is left.

use emberkeep_storage::{Lsn, internal::ledger::Ledger};

use crate::{
    error::{Code, Error, Result},
    node::{
        Node,
        recovery::{Proposal, RecoveryPlan, Tail},
    },
    replica_set::raft,
};

/// Accepts a proposal. `founded_at`: the last frame that the new set keeps, or `None` on its founder. Blocks the thread.
///
/// # Errors
/// If the data directory cannot be read or written.
pub(crate) async fn take_new_seat(node: &Node, proposal: &Proposal, founded_at: Option<u64>) -> Result<()> {
    let (engine, tail) = (node.engine(), read_tail(node).await?);
    let end = tail.last.map_or(node.storage().stats().appended, |(lsn, _)| lsn);
    let kept = founded_at.map_or(end, Lsn);
    let plan = RecoveryPlan { lsn: kept.0, ..proposal.plan.clone() };
    node.topology().store_proposal(Proposal { plan: plan.clone(), is_accepted: true, ..proposal.clone() })?;
    // A term has one primary, so this tail is a prefix of the founder's log. One of an earlier term may not be.
    if tail.last.is_some() && end.term() == kept.term() && end <= kept {
        engine.follow(&tail.frames).map_err(Error::from_engine)?;
    }
    engine.sync_log().map_err(Error::from_engine)?;
    // All survivors have the same founder, whose id is new.
    node.topology().set_lineage(format!("{:016x}", plan.set.founder))?;
    Proposal::change_role(&plan, &*node.storage().vfs(), node.storage().data_dir())
}

/// Whether the ledger has ever had an entry. Raft must not run yet.
///
/// # Errors
/// If the data directory cannot be read or written.
pub(crate) fn has_formed(node: &Node) -> Result<bool> {
    if !Ledger::exists(&*node.storage().vfs(), node.storage().data_dir()).map_err(Error::from_engine)? {
        return Ok(false);
    }
    let (_, found) =
        Ledger::open(node.storage().vfs(), node.storage().data_dir()).map_err(Error::from_engine)?;
    Ok(!found.entries.is_empty() || found.purged.is_some())
}

async fn read_tail(node: &Node) -> Result<Tail> {
    // An incomplete copy has yet to fetch the log before those frames.
    if node.engine().count(0).is_err() {
        return Ok(Tail::default());
    }
    let (_, found) =
        Ledger::open(node.storage().vfs(), node.storage().data_dir()).map_err(Error::from_engine)?;
    let groups = raft::groups(&found.entries)
        .map_err(|e| Error::new(Code::CorruptRecord, format!("the ledger cannot be read: {e}")))?;
    Tail::of(node.engine(), groups.into_iter().map(|group| group.frames).collect()).await
}
