//! Makes the data directory of a member independent, when most members of its replica set are lost for good.
//!
//! The log of a member holds committed writes. Its ledger holds the latest writes, and this member alone cannot know whether
//! they were confirmed. They are kept: an extra write does less harm than the loss of a confirmed one. Writes that only the lost
//! members had are lost.
//!
//! The directory begins a new term, so no LSN names two contents if the lost members return. Its next startup begins an incarnation,
//! which stops them. A copy of a member becomes independent instead.

use std::sync::Arc;

use emberkeep_client::internal::peer::nonce;
use emberkeep_storage::{
    Components, Lsn, Settings,
    internal::{Agree, OpenOptions, Position, holds_data, ledger::Ledger},
};

use crate::{
    error::{Code, Error, Result},
    node::{
        Node, NodeOptions, Opening, TierSettings,
        role::{
            Decision, Membership,
            known::Known,
            origin::{Origin, is_replaced},
        },
    },
    replica_set::raft,
    system,
};

/// Commits every group at once: no other member is left.
#[derive(Debug)]
struct Alone;

impl Agree for Alone {
    fn agree(&self, _: Lsn, _: Vec<u8>) -> emberkeep_storage::Result<()> {
        Ok(())
    }
}

/// The member may have had a tier, and more data than memory. So values spill beyond half of it, if the rest fits there.
fn open_within_memory(settings: &Settings, components: &Components) -> Result<Node> {
    let open = |tier| {
        let options = NodeOptions { engine: OpenOptions::default().tier(tier), ..NodeOptions::default() };
        Node::open(settings.clone(), components.clone(), Opening::Member(None), options)
    };
    match open(
        system::allowed_memory().map(|allowed| TierSettings::new(&settings.data_dir, allowed.bytes / 2)),
    ) {
        Err(error) if matches!(error.code(), Code::InvalidArgument | Code::StorageFull) => open(None),
        opened => opened,
    }
}

/// Turns the directory of a member into that of a single node. No server may have it open. After a crash, repeat this before a
/// server starts there. Returns the end of the log.
///
/// # Errors
/// `InvalidArgument` if the directory does not belong to a member; `Locked`, `CorruptRecord`, `Io`.
pub(crate) fn recover(settings: Settings, components: Components) -> Result<Position> {
    let (vfs, data_dir) = (components.vfs.clone(), settings.data_dir.clone());
    // Marks a copy as one before its files change.
    let replaces_set = match Origin::find(&vfs, &data_dir, None)? {
        Origin::Original | Origin::Forced | Origin::Attached => true,
        Origin::Copied => false,
        Origin::Detached(why) => is_replaced(&why),
    };
    let decision = Decision::load(&*vfs, &data_dir)?;
    let membership = decision.membership.clone().unwrap_or_default();
    // The file that records the membership may have been deleted.
    if membership.set.is_none() && !Ledger::exists(&*vfs, &data_dir).map_err(Error::from_engine)? {
        let what = match decision.follows {
            Some(_) => {
                "this directory belongs to a read replica: start it without --peers, and run `promote --force`"
            }
            None => "this directory does not belong to a member of a replica set",
        };
        return Err(Error::invalid(format!("{what}, dir={}", data_dir.display())));
    }
    if !holds_data(&*vfs, &data_dir).map_err(Error::from_engine)? {
        return Err(Error::invalid("this member has no data: recover one that has"));
    }
    let node = open_within_memory(&settings, &components)?;
    let damaged = |why: &dyn std::fmt::Display| {
        let what = "the ledger of this member cannot be read; to continue without its latest writes, \
                    move the folder `set` away and run this again";
        Error::new(Code::CorruptRecord, format!("{what}: {why}"))
    };
    let (ledger, found) = Ledger::open(vfs.clone(), &data_dir).map_err(|e| damaged(&e))?;
    drop(ledger);
    let groups = raft::groups(&found.entries).map_err(|e| damaged(&e))?;
    // `ROLE` lacks the members that have joined after this one.
    let members = membership.set.iter().flat_map(|set| set.members.clone());
    let members = members.chain(raft::members(&found).map_err(|e| damaged(&e))?);
    let others = members.filter(|(id, _)| replaces_set && *id != membership.id);
    let others = Vec::from_iter(others.filter_map(|(_, member)| member.http.parse().ok()));
    let mut known = if replaces_set { node.topology().known() } else { Known::of_lineage(nonce()) };
    others.iter().for_each(|member| known.remember(member, &others));
    // From here on it must not rejoin its set: its log is about to receive writes that the others may not have.
    Decision { membership: Some(Membership { is_given_up: true, ..membership }), ..decision }
        .save_with(&known, &*vfs, &data_dir)?;
    let engine = node.engine();
    // As a member the engine skips frames that are already in its log.
    engine.join(Arc::new(Alone));
    for group in groups {
        engine.follow(&group.frames).map_err(Error::from_engine)?;
    }
    engine.promote().map_err(Error::from_engine)?;
    let position = engine.position().wait().map_err(Error::from_engine)?;
    engine.close().map_err(Error::from_engine)?;
    Ledger::discard(&*vfs, &data_dir).map_err(Error::from_engine)?;
    if replaces_set {
        Origin::Forced.save(&*vfs, &data_dir, None)?;
    }
    Decision::default().save_with(&known, &*vfs, &data_dir)?;
    Ok(position)
}
