//! The peer key that the nodes of a data set share, and its proof: HMAC-SHA256 (RFC 2104) of a challenge.
//!
//! ```text
//! node                                                         server
//! GET /v1/log/status                                 ->
//!                        <-  401, WWW-Authenticate: Emberkeep-Peer NONCE
//! GET /v1/log/status
//! Authorization: Emberkeep-Peer NONCE,OWN_NONCE,PROOF  ->     checks PROOF
//! checks ITS_PROOF       <-  200, Emberkeep-Peer-Proof: ITS_PROOF
//! ```
//!
//! Both sides prove that they have the key, without sending it. A proof is valid for one request, because it covers the method,
//! the target and both nonces. Nonces and proofs are hexadecimal. A refusal carries a new challenge, which a node answers with
//! its second key.
//!
//! Not protected: the data that follows on the connection. Use TLS for that.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The scheme in `WWW-Authenticate` and `Authorization`.
pub const SCHEME: &str = "Emberkeep-Peer";
/// The header with the server's proof, in lower case as HTTP libraries require.
pub const PROOF_HEADER: &str = "emberkeep-peer-proof";

/// A shorter key could be guessed from one recorded proof.
const KEY_LEN_MIN: usize = 16;

/// The key that the nodes of a data set share.
#[derive(Clone, PartialEq, Eq)]
pub struct PeerKey {
    secret: Vec<u8>,
    second: Option<Box<PeerKey>>,
}

/// Does not print the secret.
impl fmt::Debug for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerKey")
    }
}

/// The request that a proof belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Claim<'a> {
    /// The method of the request.
    pub method: &'a str,
    /// Path and query.
    pub target: &'a str,
    /// The server's nonce.
    pub nonce: &'a str,
    /// The client's nonce.
    pub own_nonce: &'a str,
}

/// The side that makes a proof. It is part of the proof, so neither side can return the proof of the other.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    /// The node that sends the request.
    Client,
    /// The node that answers it.
    Server,
}

impl PeerKey {
    /// Ignores white space around the key, because most files end with a line feed.
    ///
    /// # Errors
    /// A message for people if the key is shorter than 16 bytes.
    pub fn new(key: &[u8]) -> Result<PeerKey, String> {
        let key = key.trim_ascii();
        if key.len() < KEY_LEN_MIN {
            return Err(format!("a peer key needs at least {KEY_LEN_MIN} characters, got={}", key.len()));
        }
        Ok(PeerKey { secret: key.to_owned(), second: None })
    }

    /// Adds a second key for a rotation. Two nodes accept each other if they have any key in common.
    #[must_use]
    pub fn with_second(self, second: PeerKey) -> PeerKey {
        PeerKey { second: Some(second.into()), ..self }
    }

    /// This key, and then the second one. Each proves and verifies only its own secret.
    pub fn alternatives(&self) -> impl Iterator<Item = &PeerKey> {
        std::iter::successors(Some(self), |key| key.second.as_deref())
    }

    /// The proof, in hexadecimal.
    pub fn prove(&self, side: Side, claim: Claim<'_>) -> String {
        hex(&self.mac(side, claim).finalize().into_bytes())
    }

    /// Whether this proves that the other side has the key. Compares in constant time.
    pub fn verify(&self, side: Side, claim: Claim<'_>, proof: &str) -> bool {
        unhex(proof).is_some_and(|proof| self.mac(side, claim).verify_slice(&proof).is_ok())
    }

    fn mac(&self, side: Side, claim: Claim<'_>) -> Hmac<Sha256> {
        let side = match side {
            Side::Client => "client",
            Side::Server => "server",
        };
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.secret).expect("HMAC takes keys of any length");
        for part in [side, claim.method, claim.target, claim.nonce, claim.own_nonce] {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part.as_bytes());
        }
        mac
    }
}

/// A random nonce in hexadecimal.
///
/// # Panics
/// If the system has no random numbers.
pub fn nonce() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    hex(&bytes)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn unhex(text: &str) -> Option<Vec<u8>> {
    let digits = text.is_ascii().then_some(text.as_bytes())?;
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.len().is_multiple_of(2).then(|| digits.chunks(2).map(byte).collect())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_of_one_key_one_side_and_one_request() {
        let key = PeerKey::new(b" 0123456789abcdef\n").unwrap();
        assert_eq!(key, PeerKey::new(b"0123456789abcdef").unwrap());
        let claim = Claim { method: "GET", target: "/v1/log", nonce: "ab", own_nonce: "c" };
        let proof = key.prove(Side::Client, claim);
        assert!(key.verify(Side::Client, claim, &proof));
        assert!(!key.verify(Side::Server, claim, &proof));
        assert!(!PeerKey::new(b"0123456789abcdeF").unwrap().verify(Side::Client, claim, &proof));
        for other in [
            Claim { method: "PUT", ..claim },
            Claim { target: "/v1/log?after=1", ..claim },
            Claim { nonce: "a", own_nonce: "bc", ..claim },
        ] {
            assert!(!key.verify(Side::Client, other, &proof), "{other:?}");
        }
        for wrong in ["", "x", "0", &proof[2..], "éé"] {
            assert!(!key.verify(Side::Client, claim, wrong), "{wrong}");
        }
        assert!(PeerKey::new(b"short").unwrap_err().contains("16"));
    }
}
