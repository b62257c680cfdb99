//! The note that says which run of the tool replaces the data of Redis.
//!
//! A run replaces only the note that it has checked. It connects to Redis before that, and closes the connections of all other runs
//! afterwards. So a run that was suspended can write nothing once another has begun.

use emberkeep_client::internal::peer::nonce;
use serde::{Deserialize, Serialize};

use crate::tool::import::{
    address::Address,
    connection::Trouble,
    follow::{endpoint::Endpoint, sets::Sets},
};

const NOTE: &str = "go-back";

/// A copy that has begun to replace the data of Redis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// The stop that the copy belongs to.
    id: String,
    run: String,
    pub nodes: Vec<Endpoint>,
    /// Programs may write to Redis from now on.
    pub is_complete: bool,
}

impl Claim {
    pub(super) fn in_target(sets: &Sets) -> Option<Claim> {
        sets.note::<Claim>(NOTE).filter(|claim| claim.id == sets.all[0].id())
    }

    pub(super) fn remove(sets: &mut Sets) -> Result<(), Trouble> {
        sets.set_note(NOTE, None::<&Claim>)
    }

    pub(super) fn has(&self, node: &Address) -> bool {
        self.nodes.iter().any(|claimed| claimed.is(node))
    }
}

/// One run of the copy.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub name: String,
    /// The text of the note that this run has last seen or stored.
    seen: String,
}

impl Run {
    pub(super) fn new(sets: &Sets) -> Run {
        let seen = sets.import().and_then(|import| import.notes.get(NOTE)).cloned().unwrap_or_default();
        Run { name: nonce(), seen }
    }

    /// Fails if another run has changed the note meanwhile.
    pub(super) fn claim(
        &mut self,
        sets: &mut Sets,
        nodes: &[Address],
        is_complete: bool,
    ) -> Result<(), Trouble> {
        let nodes = nodes.iter().map(Endpoint::from).collect();
        let claim = Claim { id: sets.all[0].id(), run: self.name.clone(), nodes, is_complete };
        let text = serde_json::to_string(&claim).expect("texts are valid JSON");
        sets.retrying(|sets| sets.all[0].import("NOTE", &[NOTE, &text, &self.seen].map(str::as_bytes)))?;
        self.seen = text;
        Ok(())
    }

    pub(super) fn owns(&self, claim: &Claim) -> bool {
        claim.run == self.name
    }
}
