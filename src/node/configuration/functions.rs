//! The libraries of `FUNCTION LOAD`. Libraries are part of the configuration of the data set, so they survive a restart, a flush
//! and a failover, and are in every backup.

use std::{collections::HashMap, sync::Arc};

use emberkeep_storage::{AckBarrier, Level, Lsn};
use serde::{Deserialize, Serialize};

use super::ConfigStore;
use crate::{
    error::{Code, Error, Result},
    sync::Mutex,
    text::{decode64, encode64},
};

/// The maximum bytes of all libraries as JSON.
const LEN_MAX: usize = 4 << 20;
/// The maximum bytes of all libraries in the configuration, half of which must stay free for keys and the cluster map.
const STORED_LEN_MAX: usize = 128 << 10;
const NAME_LEN_MAX: usize = 256;

/// Lua code that registers functions.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Library {
    pub name: String,
    pub code: String,
    pub functions: Vec<FunctionInfo>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FunctionInfo {
    pub name: String,
    pub description: Option<String>,
    pub flags: Vec<String>,
}

/// Whether a library or a function may have this name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    (1..=NAME_LEN_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// All libraries of one configuration.
#[derive(Debug, Default)]
pub(crate) struct Functions {
    pub libraries: Vec<Arc<Library>>,
    /// Maps each lower-case function name to the index of its library, and its index in that library.
    places: HashMap<Vec<u8>, (usize, usize)>,
    stored: Option<String>,
}

impl Functions {
    fn parse(stored: Option<String>) -> Result<Functions> {
        let libraries: Vec<_> = decode(stored.as_deref())?.into_iter().map(Arc::new).collect();
        let mut places = HashMap::new();
        for (number, library) in libraries.iter().enumerate() {
            let named =
                library.functions.iter().map(|function| function.name.to_ascii_lowercase().into_bytes());
            places.extend(named.zip((0..).map(|own| (number, own))));
        }
        Ok(Functions { libraries, places, stored })
    }

    /// Finds a function by name, ignoring case.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(&Arc<Library>, &FunctionInfo)> {
        let &(number, own) = self.places.get(&name.to_ascii_lowercase())?;
        Some((&self.libraries[number], &self.libraries[number].functions[own]))
    }

    pub(crate) fn count(&self) -> usize {
        self.places.len()
    }
}

/// The functions, and the LSN of the configuration that they were read from.
#[derive(Debug, Default)]
pub(in crate::node) struct FunctionCache(Mutex<(Lsn, Arc<Functions>)>);

/// Encodes the libraries as JSON, compressed with zstd, in base64.
fn encode(libraries: &[Library]) -> Result<Option<String>> {
    let json = serde_json::to_vec(libraries).expect("texts are valid JSON");
    let too_long = |len, max| {
        Error::invalid(format!("the function libraries are too long together, len={len} max={max}"))
    };
    if json.len() > LEN_MAX {
        return Err(too_long(json.len(), LEN_MAX));
    }
    let compressed = zstd::bulk::compress(&json, 3).map_err(|e| Error::new(Code::Io, e.to_string()))?;
    match encode64(&compressed) {
        stored if stored.len() > STORED_LEN_MAX => Err(too_long(compressed.len(), STORED_LEN_MAX / 4 * 3)),
        stored => Ok((!libraries.is_empty()).then_some(stored)),
    }
}

fn decode(stored: Option<&str>) -> Result<Vec<Library>> {
    let Some(stored) = stored else { return Ok(Vec::new()) };
    let json = decode64(stored).and_then(|compressed| zstd::bulk::decompress(&compressed, LEN_MAX).ok());
    json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
        Error::new(Code::Unsupported, "the functions were written by a newer release, or are damaged")
    })
}

impl ConfigStore {
    /// The functions of the data set. Adds to `barrier` the change that an answer about them depends on.
    ///
    /// # Errors
    /// `Unsupported`.
    pub(crate) fn functions(&self, barrier: &mut AckBarrier) -> Result<Arc<Functions>> {
        let mut known = self.functions.0.lock();
        let at = self.storage.engine.config_lsn();
        if known.0 != at {
            let stored = self.document()?.functions;
            if stored != known.1.stored {
                known.1 = Arc::new(Functions::parse(stored)?);
            }
            known.0 = at;
        }
        barrier.and(AckBarrier::new(self.storage.engine.config_lsn(), Level::Disk));
        Ok(known.1.clone())
    }

    /// Changes the libraries, and waits until that is durable. An error of `change` changes nothing.
    ///
    /// # Errors
    /// The errors of `change`, and of a write; `InvalidArgument` if the libraries are too long.
    pub(crate) async fn change_functions(
        &self,
        change: impl FnOnce(&mut Vec<Library>) -> Result<()>,
    ) -> Result<()> {
        let ((), barrier) = self.change_document(|document| {
            let mut libraries = decode(document.functions.as_deref())?;
            let count = libraries.len();
            change(&mut libraries)?;
            document.functions = encode(&libraries)?;
            if libraries.len() < count.max(1) { Ok(()) } else { document.check_room() }
        })?;
        self.log.wait_for(barrier).await
    }
}
