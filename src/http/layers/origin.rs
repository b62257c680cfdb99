//! Keeps web pages of other sites away from the cache.
//!
//! A browser that can reach this server also runs pages written by strangers. Two checks stop them:
//!
//! * **The `Host` header must name this server.** With DNS rebinding, `evil.example` resolves to the
//!   address of this server, the browser takes the cache for a part of that site, and its pages may read
//!   and write. The header still says `evil.example`.
//! * **A request that changes data must not come from a page of another origin.** A page needs no
//!   permission to send one, for example with `<img src="http://localhost:8080/set?key=k&value=v">`.
//!
//! A browser also sends requests that its user has not asked for, to prefetch a link or an address that is being typed. They change nothing.
//!
//! Not here: reads by pages of other origins. Browsers withhold the reply, because it lacks the headers that
//! would permit them to read it.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};

use crate::error::{Code, Error, Result};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The standard header of a prefetch, and those of older browsers.
const PURPOSES: [&str; 4] = ["sec-purpose", "purpose", "x-purpose", "x-moz"];

/// Endings of names that only private networks resolve, so no stranger can own such a name.
const PRIVATE_DOMAINS: [&str; 4] = [".local", ".internal", ".home.arpa", ".svc"];

/// The names that this server answers to.
pub(crate) struct Hosts {
    /// Given by the operator.
    named: Vec<String>,
    /// Whether names of private networks are accepted too.
    private: bool,
}

impl Hosts {
    /// Names for a server that listens on `address`. On loopback only this machine can connect, and it needs
    /// no other name than `localhost`. Other addresses are reached by names such as `cachehost`, which a
    /// container network resolves; a name without a dot cannot belong to a site on the internet.
    pub(crate) fn new(named: &[String], address: IpAddr) -> Hosts {
        Hosts { named: named.to_vec(), private: !address.to_canonical().is_loopback() }
    }

    /// Refuses a request that is addressed to another host.
    ///
    /// # Errors
    /// `HostNotAllowed`.
    pub(crate) fn check(&self, request: &HeaderMap, uri: &Uri) -> Result<()> {
        let in_target = uri.authority().map(|authority| authority.as_str().as_bytes());
        let in_headers = request.get_all(header::HOST).iter().map(|host| host.as_bytes());
        match in_target.into_iter().chain(in_headers).find(|host| !self.allows(host)) {
            Some(host) => Err(refused(&String::from_utf8_lossy(without_port(host)))),
            None => Ok(()),
        }
    }

    fn allows(&self, host: &[u8]) -> bool {
        let Ok(host) = std::str::from_utf8(without_port(host)) else { return false };
        let host = host.strip_suffix('.').unwrap_or(host);
        let ends_with = |domain: &str| {
            host.len() > domain.len()
                && host.as_bytes()[host.len() - domain.len()..].eq_ignore_ascii_case(domain.as_bytes())
        };
        host.eq_ignore_ascii_case("localhost")
            || is_address(host)
            || ends_with(".localhost")
            || self.named.iter().any(|name| name.eq_ignore_ascii_case(host))
            || self.private && !host.is_empty() && !host.contains('.')
            || self.private && PRIVATE_DOMAINS.into_iter().any(ends_with)
    }
}

fn refused(host: &str) -> Error {
    let host: String = host.chars().take(255).collect();
    Error::new(
        Code::HostNotAllowed,
        format!(
            "this server does not answer to that host name, so that no web page can reach the cache through a \
             name of its own; if the name is yours, start the server with --allow-host {host}, host={host:?}"
        ),
    )
}

/// Whether a host in a URL is an IP address.
fn is_address(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    bare.unwrap_or(host).parse::<IpAddr>().is_ok()
}

/// The host of `host:port`. The colons of an IPv6 address are inside brackets.
fn without_port(host: &[u8]) -> &[u8] {
    match host.iter().rposition(|&byte| byte == b':') {
        Some(colon) if host[colon + 1..].iter().all(u8::is_ascii_digit) => &host[..colon],
        _ => host,
    }
}

/// Refuses a request that changes data if a browser sends it for a page of another origin.
///
/// Browsers say where a request comes from in `Sec-Fetch-Site` (only to `https`, `localhost` and loopback
/// addresses), `Origin` (not with `GET`) and `Referer` (unless the page suppresses it). If a browser sends
/// none of them, the page is unknown, and the request is refused too.
///
/// # Errors
/// `CrossSiteWrite`.
pub(crate) fn refuse_foreign_write(request: &HeaderMap) -> Result<()> {
    let get = |name: HeaderName| request.get(name).map(|value| value.as_bytes());
    let site = get(FETCH_SITE);
    let is_foreign = match (site, get(header::ORIGIN), get(header::REFERER)) {
        (Some(b"cross-site" | b"same-site"), ..) => true,
        (_, Some(page), _) | (None, None, Some(page)) => !is_own(page, get(header::HOST)),
        (Some(_), None, _) => false,
        (None, None, None) => is_browser(request),
    };
    if is_foreign {
        return Err(Error::new(
            Code::CrossSiteWrite,
            "a web browser may not change data for a page of another site; use a program such as curl",
        ));
    }
    Ok(())
}

/// Refuses a request that changes data if a browser sends it ahead of its user.
///
/// # Errors
/// `PermissionDenied`.
pub(crate) fn refuse_prefetch(request: &HeaderMap) -> Result<()> {
    let is_prefetch = |(name, purpose): (&HeaderName, &HeaderValue)| {
        PURPOSES.contains(&name.as_str())
            && [b"prefetch".as_slice(), b"preview"].iter().any(|word| purpose.as_bytes().starts_with(word))
    };
    if request.iter().any(is_prefetch) {
        return Err(Error::new(Code::PermissionDenied, "a prefetch by a web browser may not change data"));
    }
    Ok(())
}

/// Whether the page at `url` was served under the name that the request is addressed to.
fn is_own(url: &[u8], host: Option<&[u8]>) -> bool {
    // `null`, which a browser sends for a page without an address, has no scheme.
    let url = Uri::try_from(url).ok().filter(|url| url.scheme().is_some());
    let authority = url.as_ref().and_then(Uri::authority);
    authority.zip(host).is_some_and(|(page, host)| page.as_str().as_bytes().eq_ignore_ascii_case(host))
}

/// Every browser sends both headers, and a page cannot change the first one. Programs that imitate its
/// value, such as PowerShell, lack the second.
fn is_browser(request: &HeaderMap) -> bool {
    let agent = request.get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
        && request.contains_key(header::ACCEPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(address: &str) -> Hosts {
        Hosts::new(&["Cache.example.com".to_owned()], address.parse().unwrap())
    }

    #[test]
    fn a_server_on_loopback_answers_to_localhost_addresses_and_allowed_names() {
        let hosts = hosts("127.0.0.1");
        for host in [
            "localhost",
            "LocalHost:8080",
            "localhost.",
            "a.localhost:1",
            "127.0.0.1:8080",
            "192.168.1.5",
            "[::1]:8080",
            "[::1]",
            "cache.example.com:9",
        ] {
            assert!(hosts.allows(host.as_bytes()), "{host}");
        }
        for host in [
            "evil.example:8080",
            "cachehost",
            "cache.local",
            "xlocalhost",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "x.cache.example.com",
            ".localhost",
            "",
            ":8080",
            "localhost:80:80",
            "localhost/x",
        ] {
            assert!(!hosts.allows(host.as_bytes()), "{host}");
        }
    }

    #[test]
    fn a_server_on_a_network_also_answers_to_names_that_only_the_network_resolves() {
        for address in ["0.0.0.0", "::", "10.0.0.7"] {
            let hosts = hosts(address);
            for host in [
                "cachehost:8080",
                "cache.default.svc.cluster.local",
                "cache.prod.svc",
                "db.internal",
                "[::1]",
            ] {
                assert!(hosts.allows(host.as_bytes()), "{host}");
            }
            for host in ["evil.example:8080", "local.example", ".", "", ":80"] {
                assert!(!hosts.allows(host.as_bytes()), "{host}");
            }
        }
        assert!(!hosts("::ffff:127.0.0.1").allows(b"cachehost"));
    }

    #[test]
    fn a_refusal_names_the_host_and_the_flag() {
        let request = HeaderMap::from_iter([(header::HOST, "evil.example:80".parse().unwrap())]);
        let error = hosts("127.0.0.1").check(&request, &Uri::from_static("/")).unwrap_err();
        assert!(error.detail().contains("--allow-host evil.example,"), "{error}");
        let target = Uri::from_static("http://evil.example/get?key=k");
        assert!(hosts("127.0.0.1").check(&HeaderMap::new(), &target).is_err());
    }
}
