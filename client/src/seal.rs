//! Encrypts values on the client. The server never gets the key.
//!
//! ```text
//! offset  size  meaning
//! 0       1     version of this format: 1
//! 1       4     which key: the first bytes of SHA-256("emberkeep value key" + key)
//! 5       12    nonce, random
//! 17      n     ciphertext, as long as the value
//! 17+n    16    tag
//! ```
//!
//! AES-256-GCM-SIV (RFC 8452): random nonces are safe for far more values than a cache ever writes, and a repeated nonce would
//! only reveal whether two values are equal. The cache key and the first five bytes are authenticated too, so a server cannot
//! return the value of another key. The database is not, so that a value survives `MOVE` and `SWAPDB`.
//!
//! Not hidden: cache keys, lengths, lifetimes, content types, and which values change. A server can also return an older value of
//! the same key.

use std::{fmt, str::FromStr, sync::Arc};

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, Nonce, RandomizedNonceKey};
use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::error::{Error, ErrorKind, Result};

const VERSION: u8 = 1;
const ID_LEN: usize = 4;
const HEAD_LEN: usize = 1 + ID_LEN;
const NONCE_LEN: usize = 12;
const TAG_LEN: usize = 16;

/// A 256-bit key that encrypts values in the application.
///
/// Parsed from 64 hexadecimal digits, as `openssl rand -hex 32` prints them.
#[derive(Clone)]
pub struct EncryptionKey {
    id: [u8; ID_LEN],
    cipher: Arc<RandomizedNonceKey>,
}

impl EncryptionKey {
    /// The bytes must be random. Do not use a password.
    pub fn new(key: [u8; 32]) -> EncryptionKey {
        let digest = Sha256::new().chain_update(b"emberkeep value key").chain_update(key).finalize();
        let id = digest[..ID_LEN].try_into().expect("a digest is longer");
        let cipher = RandomizedNonceKey::new(&AES_256_GCM_SIV, &key).expect("the key has the right length");
        EncryptionKey { id, cipher: Arc::new(cipher) }
    }

    /// The name of this key in error messages. It does not reveal the key.
    pub fn id(&self) -> String {
        show(&self.id)
    }

    /// The associated data: the first five bytes of the sealed value, and the cache key.
    fn context(&self, cache_key: &[u8]) -> Vec<u8> {
        [&[VERSION][..], &self.id, cache_key].concat()
    }

    fn seal(&self, cache_key: &[u8], value: &[u8]) -> Bytes {
        let mut sealed = Vec::with_capacity(HEAD_LEN + NONCE_LEN + value.len() + TAG_LEN);
        sealed.push(VERSION);
        sealed.extend(self.id);
        sealed.extend([0; NONCE_LEN]);
        sealed.extend(value);
        let aad = Aad::from(self.context(cache_key));
        let (nonce, tag) = self
            .cipher
            .seal_in_place_separate_tag(aad, &mut sealed[HEAD_LEN + NONCE_LEN..])
            .expect("the system has random numbers, and no value is too long");
        sealed[HEAD_LEN..HEAD_LEN + NONCE_LEN].copy_from_slice(nonce.as_ref());
        sealed.extend(tag.as_ref());
        sealed.into()
    }

    fn open(&self, cache_key: &[u8], sealed: &[u8]) -> Option<Bytes> {
        let (nonce, text) = sealed.get(HEAD_LEN..)?.split_at_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut text = text.to_vec();
        let len = self.cipher.open_in_place(nonce, Aad::from(self.context(cache_key)), &mut text).ok()?.len();
        text.truncate(len);
        Some(text.into())
    }
}

/// Does not print the secret.
impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionKey({})", self.id())
    }
}

impl FromStr for EncryptionKey {
    type Err = Error;

    fn from_str(text: &str) -> Result<EncryptionKey> {
        let key = crate::transport::peer::unhex(text.trim()).and_then(|key| key.try_into().ok());
        let wrong = || {
            let what = "an encryption key is 64 hexadecimal digits, as `openssl rand -hex 32` prints them";
            Error::new(ErrorKind::Invalid, what)
        };
        key.map(EncryptionKey::new).ok_or_else(wrong)
    }
}

/// The keys of a client. The first one encrypts, and all of them decrypt. Without keys, values are stored as they are.
#[derive(Clone, Debug, Default)]
pub(crate) struct Seal {
    keys: Vec<EncryptionKey>,
}

impl Seal {
    pub(crate) fn new(keys: Vec<EncryptionKey>) -> Seal {
        Seal { keys }
    }

    pub(crate) fn encrypts(&self) -> bool {
        !self.keys.is_empty()
    }

    /// The bytes to store.
    pub(crate) fn seal(&self, cache_key: &[u8], value: &[u8]) -> Bytes {
        match self.keys.first() {
            Some(key) => key.seal(cache_key, value),
            None => Bytes::copy_from_slice(value),
        }
    }

    /// The value in stored bytes.
    ///
    /// # Errors
    /// `Undecryptable`. The message names the key that is needed and those of this client.
    pub(crate) fn open(&self, cache_key: &[u8], stored: Bytes) -> Result<Bytes> {
        if self.keys.is_empty() {
            return Ok(stored);
        }
        let wrong = |what: String| {
            let name = String::from_utf8_lossy(cache_key);
            Err(Error::new(ErrorKind::Undecryptable, format!("{what}, cache_key={name:?}")))
        };
        let Some(id) = stored.get(1..HEAD_LEN).filter(|_| stored[0] == VERSION) else {
            return wrong("the value is not encrypted, or was encrypted by a later release".to_owned());
        };
        let Some(key) = self.keys.iter().find(|key| key.id == *id) else {
            let known: Vec<_> = self.keys.iter().map(EncryptionKey::id).collect();
            let what = "the value is encrypted with a key that this client does not have";
            return wrong(format!("{what}, needs={} has={}", show(id), known.join(",")));
        };
        match key.open(cache_key, &stored) {
            Some(value) => Ok(value),
            None => wrong("the value was changed, or belongs to another cache key".to_owned()),
        }
    }
}

fn show(id: &[u8]) -> String {
    crate::transport::peer::hex(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> EncryptionKey {
        EncryptionKey::new([byte; 32])
    }

    fn seal(keys: &[u8]) -> Seal {
        Seal::new(keys.iter().map(|byte| key(*byte)).collect())
    }

    #[track_caller]
    fn refused(seal: &Seal, cache_key: &[u8], stored: &[u8], words: &str) {
        let error = seal.open(cache_key, Bytes::copy_from_slice(stored)).unwrap_err();
        assert!(error.kind() == ErrorKind::Undecryptable && error.to_string().contains(words), "{error}");
    }

    #[test]
    fn a_value_is_readable_for_its_cache_key_and_with_its_key_only() {
        let seal_one = seal(&[1]);
        for value in [&b""[..], b"Ada", &[7; 100_000]] {
            let stored = seal_one.seal(b"user/1", value);
            assert_eq!(stored.len(), value.len() + 33);
            assert_ne!(stored, seal_one.seal(b"user/1", value), "no two look alike");
            assert_eq!(seal_one.open(b"user/1", stored.clone()).unwrap(), value);
            refused(&seal_one, b"user/2", &stored, "another cache key");
            refused(&seal(&[2, 3]), b"user/1", &stored, &key(1).id());
        }
    }

    #[test]
    fn no_changed_byte_goes_unnoticed() {
        let seal = seal(&[1]);
        let stored = seal.seal(b"k", b"value");
        for at in 0..stored.len() {
            let mut changed = stored.to_vec();
            changed[at] ^= 1;
            refused(&seal, b"k", &changed, "cache_key=\"k\"");
            refused(&seal, b"k", &stored[..at], "cache_key=\"k\"");
        }
        refused(&seal, b"k", b"plain text", "not encrypted");
    }

    #[test]
    fn a_new_key_writes_and_old_ones_still_read() {
        let (old, both) = (seal(&[1]), seal(&[2, 1]));
        assert_eq!(both.open(b"k", old.seal(b"k", b"old")).unwrap(), "old");
        refused(&old, b"k", &both.seal(b"k", b"new"), &key(2).id());
    }

    /// Values of this release are readable for ever.
    #[test]
    fn the_format_does_not_change() {
        let stored = crate::transport::peer::unhex(GOLDEN).unwrap();
        assert_eq!(seal(&[1]).open(b"k", stored.into()).unwrap(), "value");
    }

    /// Made by another implementation of AES-256-GCM-SIV.
    const GOLDEN: &str = "0187e44423000102030405060708090a0bc6f0fd4c94960747560a766615b92d9bf8ea81cddf";

    #[test]
    fn a_key_is_64_digits_and_is_not_shown() {
        let text = "01".repeat(32);
        let key: EncryptionKey = format!("{text}\n").parse().unwrap();
        assert_eq!(key.id(), self::key(1).id());
        assert!(!format!("{key:?}").contains("0101"));
        for wrong in ["", "01", &text[2..], &"0g".repeat(32), &"01".repeat(33)] {
            assert!(wrong.parse::<EncryptionKey>().unwrap_err().to_string().contains("openssl"), "{wrong}");
        }
    }
}
