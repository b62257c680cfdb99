//! Which requests come from another node of the same data set.
//!
//! With a peer key: those that prove it (`emberkeep_client::internal::peer`). Without one: those from this machine, unless a proxy
//! forwards them. All other requests are refused, because the replies to peers contain the whole data.
//!
//! Not here: requests of web pages on this machine (`http::layers::origin`).

use std::{collections::HashMap, net::IpAddr, time::Duration};

use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, header};
use emberkeep_client::internal::{
    PeerKey,
    peer::{self, Claim, PROOF_HEADER, SCHEME, Side},
};
use tokio::time::Instant;

use crate::sync::Mutex;

/// Headers that proxies add.
const FORWARDED: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-real-ip"];
/// The lifetime of a challenge.
const NONCE_LIVES: Duration = Duration::from_secs(30);

/// The default peer key of `compose.yaml`.
const PUBLIC_KEY: &str = "known-to-everyone";
pub(crate) const PUBLIC_KEY_REFUSED: &str = "this server requires a key or a password, but the default peer key of compose.yaml is \
                                             public, and gives access to all data: give all nodes a secret EMBERKEEP_PEER_KEY, \
                                             such as the output of `openssl rand -hex 32`";

/// Whether this key, or its second one, is no secret.
pub(crate) fn is_public(key: &PeerKey) -> bool {
    let public = PeerKey::new(PUBLIC_KEY.as_bytes()).expect("it is long enough");
    // Equality would also compare the second keys.
    let prove = |key: &PeerKey| key.prove(Side::Server, own_claim(""));
    key.alternatives().any(|key| prove(key) == prove(&public))
}

/// Decides who is a peer.
#[derive(Debug)]
pub(crate) struct Peers {
    key: Option<PeerKey>,
    /// Signs nonces, so that the server stores none before a peer answers it.
    own_key: PeerKey,
    started: Instant,
    /// Nonces that a peer has used, because each is valid once. Only a node with the key can add one.
    used: Mutex<HashMap<String, Instant>>,
}

/// Whether a request is from a peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It has the key. The reply carries this proof that we have it too.
    Proven(HeaderValue),
    /// No key is set, and it is from this machine.
    Local,
    /// It must first prove the key, with an answer to this challenge.
    Challenged(HeaderValue),
    /// No key is set, and it is from another machine or through a proxy.
    Foreign,
}

impl Verdict {
    /// The header of the reply with the proof or the challenge.
    pub(crate) fn into_header(self) -> Option<(HeaderName, HeaderValue)> {
        match self {
            Verdict::Proven(proof) => Some((HeaderName::from_static(PROOF_HEADER), proof)),
            Verdict::Challenged(challenge) => Some((header::WWW_AUTHENTICATE, challenge)),
            Verdict::Local | Verdict::Foreign => None,
        }
    }
}

impl Peers {
    /// `key` is the one that all peers have.
    pub(crate) fn new(key: Option<PeerKey>) -> Peers {
        let own_key = PeerKey::new(peer::nonce().as_bytes()).expect("a nonce is long enough for a key");
        Peers { key, own_key, started: Instant::now(), used: Mutex::default() }
    }

    /// Judges a request by its `Authorization` and its source address.
    pub(crate) fn judge_request<B>(&self, request: &Request<B>, remote: IpAddr) -> Verdict {
        let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
        self.judge(request.method().as_str(), target, request.headers(), remote)
    }

    fn judge(&self, method: &str, target: &str, request: &HeaderMap, remote: IpAddr) -> Verdict {
        let Some(key) = &self.key else {
            // A proxy on this machine forwards requests of other machines.
            let is_passed_on = FORWARDED.iter().any(|name| request.contains_key(*name));
            let is_local = remote.to_canonical().is_loopback() && !is_passed_on;
            return if is_local { Verdict::Local } else { Verdict::Foreign };
        };
        let answer = request.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let mut parts =
            answer.and_then(|text| text.strip_prefix(SCHEME)).into_iter().flat_map(|text| text.split(','));
        if let (Some(nonce), Some(own_nonce), Some(proof), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        {
            let claim = Claim { method, target, nonce: nonce.trim(), own_nonce };
            if self.is_fresh(claim.nonce)
                && let Some(key) = key.alternatives().find(|key| key.verify(Side::Client, claim, proof))
                && self.use_up(claim.nonce)
            {
                return Verdict::Proven(value(&key.prove(Side::Server, claim)));
            }
        }
        Verdict::Challenged(value(&format!("{SCHEME} {}", self.nonce())))
    }

    /// The time and a random number, with our signature.
    fn nonce(&self) -> String {
        let body = format!("{:016x}{}", self.started.elapsed().as_millis(), peer::nonce());
        let proof = self.own_key.prove(Side::Server, own_claim(&body));
        body + &proof
    }

    fn is_fresh(&self, nonce: &str) -> bool {
        let Some((body, proof)) = nonce.split_at_checked(48) else { return false };
        let Ok(made) = u64::from_str_radix(&body[..16], 16) else { return false };
        let age = self.started.elapsed().saturating_sub(Duration::from_millis(made));
        age <= NONCE_LIVES && self.own_key.verify(Side::Server, own_claim(body), proof)
    }

    /// False if it was used before.
    fn use_up(&self, nonce: &str) -> bool {
        let mut used = self.used.lock();
        // Each tunnel uses a nonce, so there can be too many to scan them each time.
        if used.len() == used.capacity() {
            used.retain(|_, at| at.elapsed() <= NONCE_LIVES);
            let len = used.len();
            used.reserve(len);
        }
        used.insert(nonce.to_owned(), Instant::now()).is_none()
    }
}

fn own_claim(body: &str) -> Claim<'_> {
    Claim { method: "", target: "", nonce: body, own_nonce: "" }
}

fn value(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("hexadecimal digits are a valid header")
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const ELSEWHERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));

    fn answer(key: &PeerKey, challenge: &HeaderValue, target: &str) -> HeaderMap {
        let nonce = challenge.to_str().unwrap().strip_prefix("Emberkeep-Peer ").unwrap().to_owned();
        let claim = Claim { method: "GET", target, nonce: &nonce, own_nonce: "aa" };
        let text = format!("{SCHEME} {nonce},aa,{}", key.prove(Side::Client, claim));
        HeaderMap::from_iter([(header::AUTHORIZATION, text.parse().unwrap())])
    }

    #[test]
    fn without_a_key_only_this_machine_is_a_peer() {
        let peers = Peers::new(None);
        let none = HeaderMap::new();
        assert_eq!(peers.judge("GET", "/", &none, HERE), Verdict::Local);
        assert_eq!(peers.judge("GET", "/", &none, "::ffff:127.0.0.1".parse().unwrap()), Verdict::Local);
        assert_eq!(peers.judge("GET", "/", &none, ELSEWHERE), Verdict::Foreign);
    }

    #[test]
    fn a_challenge_is_answered_once_with_the_right_key_and_for_one_request() {
        let key = PeerKey::new(b"0123456789abcdef").unwrap();
        let peers = Peers::new(Some(key.clone()));
        let challenge = || match peers.judge("GET", "/a", &HeaderMap::new(), HERE) {
            Verdict::Challenged(challenge) => challenge,
            other => panic!("{other:?}"),
        };
        let is_proven = |request: &HeaderMap, target| {
            matches!(peers.judge("GET", target, request, ELSEWHERE), Verdict::Proven(_))
        };
        let right = answer(&key, &challenge(), "/a");
        assert!(!is_proven(&right, "/b"));
        assert!(is_proven(&right, "/a"));
        assert!(!is_proven(&right, "/a"), "a recorded proof is of no use");
        let wrong = PeerKey::new(b"0123456789abcdeF").unwrap();
        assert!(!is_proven(&answer(&wrong, &challenge(), "/a"), "/a"));
        // A nonce of another process.
        let other = Peers::new(Some(key.clone()));
        let Verdict::Challenged(foreign) = other.judge("GET", "/a", &HeaderMap::new(), HERE) else {
            panic!()
        };
        assert!(!is_proven(&answer(&key, &foreign, "/a"), "/a"));
        for malformed in ["", "Emberkeep-Peer", "Emberkeep-Peer a,b,c", "Emberkeep-Peer é,,", "Basic x"] {
            let request = HeaderMap::from_iter([(
                header::AUTHORIZATION,
                HeaderValue::from_bytes(malformed.as_bytes()).unwrap(),
            )]);
            assert!(!is_proven(&request, "/a"), "{malformed}");
        }
    }
}
