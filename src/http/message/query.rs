//! Query parameters. Unknown and repeated ones are errors: if a mistyped `tll=60` were ignored, the entry would never expire.

use crate::{
    error::{Error, Result},
    text::percent_decoded,
};

/// The parameters of one request.
#[derive(Debug)]
pub(crate) struct Query {
    parameters: Vec<(&'static str, Vec<u8>)>,
}

impl Query {
    /// Reads a query in which only `allowed` names may occur.
    ///
    /// # Errors
    /// `InvalidArgument` for a name that is unknown or given twice, or a broken escape.
    pub(crate) fn parse(query: Option<&str>, allowed: &[&'static str]) -> Result<Query> {
        let mut parameters: Vec<(&'static str, Vec<u8>)> = Vec::new();
        for pair in query.into_iter().flat_map(|query| query.split('&')).filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decoded(name)?;
            let Some(known) = allowed.iter().find(|known| known.as_bytes() == name) else {
                return Err(unknown(&name, allowed));
            };
            if parameters.iter().any(|(seen, _)| seen == known) {
                return Err(Error::invalid(format!("query parameter given more than once, name={known}")));
            }
            parameters.push((known, decoded(value)?));
        }
        Ok(Query { parameters })
    }

    /// The bytes of a parameter.
    pub(crate) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.parameters.iter().find(|(known, _)| *known == name).map(|(_, value)| &**value)
    }

    /// The text of a parameter.
    ///
    /// # Errors
    /// `InvalidArgument` if it is not UTF-8.
    pub(crate) fn text(&self, name: &str) -> Result<Option<&str>> {
        let text = self.bytes(name).map(std::str::from_utf8).transpose();
        text.map_err(|_| Error::invalid(format!("query parameter is not UTF-8, name={name}")))
    }

    /// The database that `db` names; 0 without it.
    pub(crate) fn database(&self) -> Result<u16> {
        self.text("db")?.map_or(Ok(0), |text| crate::service::call::database(text.parse().ok()))
    }

    /// The database of a query whose other parameters its handler checks.
    pub(crate) fn database_in(query: Option<&str>) -> Result<u16> {
        let is_db = |pair: &&str| {
            pair.split('=').next().is_some_and(|name| decoded(name).is_ok_and(|name| name == b"db"))
        };
        Query::parse(query.and_then(|query| query.split('&').find(is_db)), &["db"])?.database()
    }

    /// Whether a parameter is `true`. Without it: false.
    ///
    /// # Errors
    /// `InvalidArgument` if it is neither `true` nor `false`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool> {
        match self.text(name)? {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(got) => Err(Error::invalid(format!("{name} must be true or false, got={got:?}"))),
        }
    }
}

fn decoded(text: &str) -> Result<Vec<u8>> {
    percent_decoded(&text.replace('+', " "))
        .ok_or_else(|| Error::invalid("the query has a % without two hexadecimal digits"))
}

fn unknown(name: &[u8], allowed: &[&str]) -> Error {
    let name: String = String::from_utf8_lossy(name).chars().take(40).collect();
    let known = if allowed.is_empty() { "none".to_owned() } else { allowed.join(" ") };
    Error::invalid(format!("unknown query parameter, name={name:?} known=[{known}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_decoded_bytes() {
        let query = Query::parse(Some("key=a%20b+c&value=%ff&&ttl"), &["key", "value", "ttl"]).unwrap();
        assert_eq!(query.bytes("key"), Some(&b"a b c"[..]));
        assert_eq!(query.bytes("value"), Some(&b"\xff"[..]));
        assert_eq!(query.text("ttl").unwrap(), Some(""));
        assert!(query.text("value").is_err());
        assert_eq!(Query::parse(None, &[]).unwrap().bytes("key"), None);
    }

    #[test]
    fn unknown_and_repeated_names_are_named() {
        let error = Query::parse(Some("tll=60"), &["ttl"]).unwrap_err();
        assert!(error.detail().contains("tll") && error.detail().contains("ttl"), "{error}");
        assert!(Query::parse(Some("ttl=1&ttl=1"), &["ttl"]).is_err());
        assert!(Query::parse(Some("ttl=%1"), &["ttl"]).is_err());
    }
}
