//! Authenticates the client of a connection.
//!
//! Each request carries an API key. The connection caches the last key with its [`Pass`], so that it is not looked up for
//! every request.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::Request,
    http::{Extensions, HeaderMap, HeaderName, HeaderValue, header},
};

use crate::{
    error::Result,
    node::{
        Key, Node,
        access::{Pass, Right},
    },
    service::call::Admission,
    sync::Mutex,
};

pub(crate) const API_KEY: HeaderName = HeaderName::from_static("x-api-key");

/// The client at the other end of a connection.
#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) address: IpAddr,
    known: Mutex<Option<LastAdmission>>,
}

/// The last key and its pass.
#[derive(Debug)]
struct LastAdmission {
    /// The key itself, because either of two headers can carry it.
    key: Option<Box<[u8]>>,
    admission: Arc<Admission>,
}

impl Caller {
    pub(crate) fn new(address: IpAddr) -> Caller {
        Caller { address, known: Mutex::default() }
    }

    /// The client of a request.
    pub(crate) fn of(request: &Request) -> &Caller {
        request.extensions().get::<Arc<Caller>>().expect("the connection adds it")
    }

    /// Admits a request that needs this right, and counts it.
    ///
    /// # Errors
    /// As [`Node::pass`] and [`Node::count_request`]; `PermissionDenied`.
    pub(crate) fn admit(
        &self,
        node: &Arc<Node>,
        request: &HeaderMap,
        needs: Right,
    ) -> Result<Arc<Admission>> {
        let shown = secret_of(request);
        let mut known = self.known.lock();
        let holds = |known: &&LastAdmission| {
            known.key.as_deref() == shown && node.access().is_current(&known.admission.pass)
        };
        if known.as_ref().filter(holds).is_none() {
            *known = None;
            let admission =
                Arc::new(Admission { node: node.clone(), pass: node.access().pass(shown, self.address)? });
            *known = Some(LastAdmission { key: shown.map(Box::from), admission });
        }
        let LastAdmission { admission, .. } = known.as_ref().expect("it was just set");
        admission.pass.grant().check(needs)?;
        node.access().count_request(&admission.pass, self.address)?;
        Ok(admission.clone())
    }
}

/// The key in `Authorization: Bearer KEY` or `X-API-Key: KEY`. Never in a URL: proxies and browsers store URLs.
fn secret_of(request: &HeaderMap) -> Option<&[u8]> {
    const SCHEME: &[u8] = b"bearer ";
    let in_authorization = request.get(header::AUTHORIZATION).and_then(|value| {
        let (scheme, key) = value.as_bytes().split_at_checked(SCHEME.len())?;
        scheme.eq_ignore_ascii_case(SCHEME).then_some(key)
    });
    in_authorization.or_else(|| request.get(API_KEY).map(HeaderValue::as_bytes)).map(<[u8]>::trim_ascii)
}

/// Checks that the client's API key covers this key of the cache. Every handler that takes a key or a key prefix from a request
/// must call this.
///
/// # Errors
/// `PermissionDenied`.
pub(crate) fn check_key(request: &Extensions, namespace: u16, key: &[u8]) -> Result<()> {
    match request.get::<Pass>() {
        Some(limited) => limited.grant().check_key(Key { namespace, bytes: key }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_comes_in_one_of_two_headers() {
        let secret = |headers: &[(HeaderName, &str)]| {
            let map: HeaderMap =
                headers.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect();
            secret_of(&map).map(|key| String::from_utf8(key.to_vec()).unwrap())
        };
        assert_eq!(secret(&[]), None);
        assert_eq!(secret(&[(header::AUTHORIZATION, "Bearer k1")]).unwrap(), "k1");
        assert_eq!(secret(&[(header::AUTHORIZATION, "bearer  k1 ")]).unwrap(), "k1");
        assert_eq!(secret(&[(header::AUTHORIZATION, "Basic eDp5")]), None);
        assert_eq!(secret(&[(header::AUTHORIZATION, "Bear")]), None);
        assert_eq!(secret(&[(API_KEY, "k2")]).unwrap(), "k2");
    }
}
