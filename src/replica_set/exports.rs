//! Keeps `/load` from reading an outdated file.
//!
//! `/save` writes its file on the primary, so after a failover the newest file of a name may be on another member. Members compare
//! the ages of their files, which do not depend on the skew between their clocks.

use std::{fs, io, time::UNIX_EPOCH};

use bytes::Buf;

use super::{handlers::PeerHandlers, transport::kinds::EXPORT_AGE};
use crate::{
    error::{Code, Error, Result},
    export::ExportName,
    node::run_blocking,
};

impl PeerHandlers {
    /// # Errors
    /// `ExportNotFound` if another member has a newer file of this name. `Behind` if it `needs_all` members, and one does not answer.
    pub(super) async fn compare_exports(&self, name: ExportName, needs_all: bool) -> Result<()> {
        let (own, file) = (self.export_age(&name).await?.unwrap_or(u64::MAX), name.as_str());
        let (others, answers) =
            (self.consensus.others(), self.call_others(EXPORT_AGE, file.as_bytes()).await);
        let ages = others
            .iter()
            .filter_map(|(id, member)| Some((answers.get(id)?.clone().try_get_u64_le().ok()?, &member.name)));
        if let Some((_, node)) = ages.min().filter(|(age, _)| *age < own) {
            let what = "nothing was loaded, because the newest save is on another member: make it the primary with \
                        `cluster transfer`, or copy the wanted file to the primary under a new name";
            return Err(Error::new(Code::ExportNotFound, format!("{what}, node={node} file={file:?}")));
        }
        match others.iter().find(|(id, _)| needs_all && !answers.contains_key(*id)) {
            Some((_, member)) => {
                let what = "nothing was loaded, because a member that does not answer may have a newer save: try again, or name \
                            the file to load that of the primary";
                Err(Error::new(Code::Behind, format!("{what}, node={} file={file:?}", member.name)))
            }
            None => Ok(()),
        }
    }

    /// Answers [`EXPORT_AGE`].
    pub(super) async fn answer_export_age(&self, name: &[u8]) -> Result<Vec<u8>> {
        let age = self.export_age(&ExportName::parse(&String::from_utf8_lossy(name))?).await?;
        Ok(age.map(|age| age.to_le_bytes().to_vec()).unwrap_or_default())
    }

    /// The milliseconds since this member's file was written; `None` if it has none.
    async fn export_age(&self, name: &ExportName) -> Result<Option<u64>> {
        let path = self.node.storage().exports.dir().join(name.as_str());
        let written = run_blocking(move || match fs::metadata(&path).and_then(|file| file.modified()) {
            Ok(at) => Ok(Some(at.duration_since(UNIX_EPOCH).unwrap_or_default())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                Err(Error::new(Code::Io, format!("cannot open the export: {error}, path={}", path.display())))
            }
        })
        .await?;
        Ok(written.map(|at| self.node.storage().wall_clock().0.saturating_sub(at.as_millis() as u64)))
    }
}
