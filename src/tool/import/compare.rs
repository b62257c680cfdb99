//! Compares a key that the target has already with the one that the import would have written.

use std::collections::HashMap;

use super::{
    connection::Trouble, fetch::Fetched, fingerprint::Fingerprint, source::Lifetime, target::Target,
};

impl Target {
    /// Returns those of these keys that have other contents or another TTL here. A key that is gone meanwhile is not among them.
    pub(super) fn differing<'k>(
        &mut self,
        db: u32,
        expected: &[(&'k [u8], Fingerprint)],
    ) -> Result<Vec<&'k [u8]>, Trouble> {
        let mut left = Vec::from_iter(expected.iter().map(|(key, _)| key.to_vec()));
        let mut found = HashMap::new();
        self.rerouting(|target| {
            let mut by_node = HashMap::<_, Vec<_>>::new();
            for key in std::mem::take(&mut left) {
                match target.owner(&key) {
                    Some(place) => by_node.entry(place).or_default().push(key),
                    None => left.push(key),
                }
            }
            for (place, keys) in by_node {
                let reader = target.reader(&place)?;
                reader.select(db)?;
                reader.read(&keys, Lifetime::End, |key, fetched| {
                    match fetched {
                        Fetched::Moved | Fetched::Changed => left.push(key.to_vec()),
                        Fetched::Gone => {}
                        fetched => _ = found.insert(key.to_vec(), fingerprint_of(fetched)?),
                    }
                    Ok(())
                })?;
            }
            Ok(if left.is_empty() { Ok(()) } else { Err("keys of the target keep moving".to_owned()) })
        })?;
        let now = self.now();
        let differs = |(key, wanted): &&(&[u8], Fingerprint)| {
            found.get(*key).is_some_and(|own| !own.as_ref().is_some_and(|own| own.matches(wanted, now)))
        };
        Ok(expected.iter().filter(differs).map(|(key, _)| *key).collect())
    }
}

/// `None` if the key could not be read.
fn fingerprint_of(fetched: Fetched) -> Result<Option<Fingerprint>, Trouble> {
    Ok(match fetched {
        Fetched::Text(text) => {
            Some(Fingerprint::of_string(&text.value, text.content_type.as_deref(), text.expires))
        }
        Fetched::Collection(spool, expires) => {
            let mut fingerprint = Fingerprint::default();
            for part in spool.into_parts(0, b"", expires) {
                fingerprint.add(&part?);
            }
            Some(fingerprint)
        }
        _ => None,
    })
}
