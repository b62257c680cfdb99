//! Renames, which the log has without their values (`format::collection`).
//!
//! Replay takes the value from the old key. But a snapshot reads one stripe after the other, so it may pass the new key before a
//! rename and reach the old key after it. Therefore each stripe notes the entries that renames have made since the snapshot reached
//! it, and the snapshot ends with their state at one moment. Replay then meets three cases:
//!
//! * The rename came after that moment. The snapshot has nothing newer, so the old key has its value.
//! * The snapshot has the new key as the rename or a later frame left it. Replay skips the rename.
//! * A later frame removes the new key, so replay needs no value.
//!
//! The same holds for a move, which takes only some elements of a list. It counts as a rename here.

use crate::{
    clock::UnixMillis,
    format::{
        collection::{DataType, Edit, Tag, fill_template},
        op::{Key, Put},
    },
    index::{
        Index,
        apply::Change,
        blob::Blob,
        rebuild::{Record, Renamed, What},
        walk::SnapshotEntry,
    },
    lsn::Lsn,
};

fn edit_in(blob: &Blob) -> Edit<'_> {
    Edit::of(blob.data_type(), blob.value())
}

/// Fills the template of the move `named` with elements of a list.
fn resolve_move(named: &Blob, template: &[u8], list: &Blob, deadline: Option<UnixMillis>) -> Option<Renamed> {
    let list = list.collection(UnixMillis(0)).filter(|list| list.data_type() == DataType::List)?;
    let (tag, value) = fill_template(template, named.data_type()?, |rank| Some(list.at(rank)?.name))?;
    let put = Put { type_tag: tag.byte(), value: &value, ..named.head() };
    Some(match tag {
        Tag::Edit(_) => Renamed::Edit(Blob::new(&put), deadline),
        _ => Renamed::Value(Blob::of_put(&put), deadline),
    })
}

impl Record {
    /// The keys whose values this record edits or takes.
    pub(super) fn bases(&self) -> [Option<Key<'_>>; 2] {
        let What::Change(_, named, Change::Edit(..)) = &self.what else { return [None; 2] };
        let edit = edit_in(named);
        let old_key = edit.renames().map(|(namespace, bytes, _)| Key { namespace, bytes });
        [old_key, (old_key.is_none() || edit.moves().is_some()).then(|| named.key())]
    }

    /// Whether this record needs [`Index::resolve_rename`] before it is applied.
    pub(crate) fn is_rename(&self) -> bool {
        matches!(&self.what, What::Change(_, edit, Change::Edit(..)) if edit_in(edit).renames().is_some())
    }
}

impl Index {
    /// Gives a rename the value of its old key. All earlier frames must be applied, and no op of the rename's own frame.
    pub(crate) fn resolve_rename(&self, record: &mut Record) {
        let What::Change(hash, named, Change::Edit(_, deadline)) = &record.what else { return };
        let edit = edit_in(named);
        let Some((namespace, bytes, steps)) = edit.renames() else { return };
        let old_key = Key { namespace, bytes };
        let old_hash = self.hash(old_key);
        let stripe = self.lock(self.stripe_of(old_hash));
        let renamed = match stripe.find(old_hash, old_key).map(|slot| stripe.view(slot)) {
            None if named.data_type().is_none() && stripe.evicted_before() > Lsn::ZERO => Renamed::Evicted,
            None => Renamed::Superseded,
            Some(old) if old.lsn >= record.lsn => Renamed::Superseded,
            Some(old) if old.is_tombstone => Renamed::Evicted,
            Some(old) if old.blob.explicit_version().unwrap_or(old.lsn.0) != edit.base => Renamed::Mismatch,
            Some(old) if let Some(template) = edit.moves() => {
                resolve_move(named, template, old.blob, *deadline).unwrap_or(Renamed::Mismatch)
            }
            Some(old) => {
                let mut value = old.blob.renamed(named.key());
                let fits = value.data_type() == named.data_type()
                    && (steps.is_empty() || value.edit(steps, None).is_ok());
                if fits { Renamed::Value(value, *deadline) } else { Renamed::Mismatch }
            }
        };
        record.what = What::Rename(*hash, Blob::bare(named.key()), renamed);
    }

    /// The entries that a snapshot ends with.
    pub(crate) fn take_renamed(&self) -> Vec<SnapshotEntry> {
        let mut entries = Vec::new();
        for stripe in &mut self.lock_all() {
            for slot in std::mem::take(&mut stripe.renamed) {
                stripe.chunk(slot, 1, &mut entries);
            }
        }
        entries
    }
}
