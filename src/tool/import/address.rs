//! The address of a server, with the login: `redis://[user:password@]host[:port][/db]`, or just `host:port`.

use std::fmt;

use crate::{
    error::{Error, Result},
    text::percent_decoded,
};

const PORT: u16 = 6379;

/// An address as it was given. Shown without the password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    /// 6379 unless given.
    pub port: u16,
    /// User and password; an empty user is the default one.
    pub login: Option<(String, String)>,
    /// The database, if the address names one.
    pub db: Option<u32>,
    /// Whether to connect with TLS.
    pub is_encrypted: bool,
}

impl Address {
    /// Reads an address.
    ///
    /// # Errors
    /// `InvalidArgument`, saying what would be right.
    pub(crate) fn parse(text: &str) -> Result<Address> {
        let (is_encrypted, rest) = match text.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
            // With a colon it is not a scheme, but may be a password.
            Some((scheme, _)) if !scheme.contains(':') => {
                return Err(Error::invalid(format!(
                    "an address must start with redis://, or rediss:// for TLS, and name the Redis port, got={scheme}://"
                )));
            }
            _ => (false, text),
        };
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (Some(parse_login(login)?), rest),
            None => (None, rest),
        };
        let (place, db) = match rest.split_once('/') {
            Some((place, "")) => (place, None),
            Some((place, db)) => (place, Some(parse_db(db)?)),
            None => (rest, None),
        };
        let place =
            emberkeep_client::internal::Address::of_authority(place, Some(PORT)).ok_or_else(|| {
                Error::invalid(format!(
                    "an address is redis://host:port, with [::1] for an IPv6 address, got={place:?}"
                ))
            })?;
        Ok(Address { host: place.host().to_owned(), port: place.port(), login, db, is_encrypted })
    }

    /// The address without the login and the database.
    pub(crate) fn place(&self) -> emberkeep_client::internal::Address {
        emberkeep_client::internal::Address::new(&*self.host, self.port).encrypted(self.is_encrypted)
    }

    /// The address of another node, with this login.
    pub(crate) fn at(&self, node: &emberkeep_client::internal::Address) -> Address {
        Address { host: node.host().to_owned(), port: node.port(), ..self.clone() }
    }

    /// Uses this password, unless the address has one.
    pub(crate) fn add_password(&mut self, password: Option<String>) {
        let Some(password) = password else { return };
        let (_, given) = self.login.get_or_insert_default();
        if given.is_empty() {
            *given = password;
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place().authority())
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn parse_login(text: &str) -> Result<(String, String)> {
    let unescape = |text| String::from_utf8(percent_decoded(text)?).ok();
    let parsed =
        text.split_once(':').and_then(|(user, password)| Some((unescape(user)?, unescape(password)?)));
    // The text is not shown: it may be a password.
    parsed
        .ok_or_else(|| Error::invalid("an address has user:password before the @, with %40 for an @ in them"))
}

fn parse_db(text: &str) -> Result<u32> {
    text.parse().map_err(|_| {
        Error::invalid(format!("an address ends in the number of a database, such as /0, got={text:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_what_is_given_besides() {
        let address = |host: &str, port, login: Option<(&str, &str)>, db| Address {
            host: host.into(),
            port,
            login: login.map(|(user, password)| (user.into(), password.into())),
            db,
            is_encrypted: false,
        };
        for (text, expected) in [
            ("redis://cache", address("cache", 6379, None, None)),
            ("redis://cache/", address("cache", 6379, None, None)),
            ("127.0.0.1:7000", address("127.0.0.1", 7000, None, None)),
            ("redis://[::1]", address("::1", 6379, None, None)),
            ("redis://[::1]:7/3", address("::1", 7, None, Some(3))),
            ("redis://:p@h", address("h", 6379, Some(("", "p")), None)),
            ("redis://ada:p%40:%2f@h:1/0", address("h", 1, Some(("ada", "p@:/")), Some(0))),
        ] {
            assert_eq!(Address::parse(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn two_letters_mean_encryption() {
        assert!(Address::parse("rediss://h:7").unwrap().place().is_encrypted());
        assert!(!Address::parse("redis://h:7").unwrap().place().is_encrypted());
    }

    #[test]
    fn a_wrong_address_is_told_with_what_would_be_right() {
        for (text, right) in [
            ("", "redis://host:port"),
            ("redis://", "redis://host:port"),
            ("redis://:7000", "redis://host:port"),
            ("redis://h:", "redis://host:port"),
            ("redis://h:0", "redis://host:port"),
            ("redis://h:65536", "redis://host:port"),
            ("redis://[::1", "redis://host:port"),
            ("redis://[::1]7", "redis://host:port"),
            ("redis://h?db=1", "redis://host:port"),
            ("redis://h/one", "such as /0"),
            ("redis://secret@h", "user:password"),
            ("redis://a:%4@h", "user:password"),
            ("http://localhost:6391", "must start with redis://, or rediss://"),
        ] {
            let error = Address::parse(text).expect_err(text).to_string();
            assert!(error.contains(right), "{text}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_password_is_never_shown() {
        let address = Address::parse("redis://ada:secret@h:7").unwrap();
        assert_eq!((format!("{address}"), format!("{address:?}")), ("h:7".into(), "h:7".into()));
    }
}
