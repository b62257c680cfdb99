//! The location of a backup: a directory or a bucket.

use std::{fmt, path::PathBuf, str::FromStr};

use super::{
    bucket::Bucket,
    copy::{Job, Outcome},
    directory::Directory,
    progress::Progress,
};
use crate::error::{Error, Result};

/// Where a backup is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Path(PathBuf),
    /// `s3://bucket/prefix`.
    Bucket(String),
}

impl FromStr for Location {
    type Err = Error;

    fn from_str(text: &str) -> Result<Location> {
        // A shell or a script may have collapsed the two slashes.
        let is_scheme =
            |scheme: &str| scheme.len() > 1 && scheme.chars().all(|c| c.is_ascii_alphanumeric() || c == '+');
        match text.split_once(":/").filter(|(scheme, _)| is_scheme(scheme)) {
            None => Ok(Location::Path(text.into())),
            Some(("s3", rest)) if rest.len() > 1 && rest.starts_with('/') => {
                Ok(Location::Bucket(text.to_owned()))
            }
            Some(_) => Err(Error::invalid(
                "a backup is at a path or at s3://BUCKET/PREFIX; for a path with a colon write ./PATH",
            )),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Path(path) => path.display().fmt(f),
            Location::Bucket(url) => f.write_str(url),
        }
    }
}

impl Job {
    /// Backs up into a directory or a bucket.
    pub(crate) async fn to(&self, location: &Location, progress: &Progress<'_>) -> Result<Outcome> {
        let source = self.find_current().await?;
        let cluster = self.cluster_of(&source).map(|map| map.cluster.clone());
        match location {
            Location::Bucket(url) => {
                let mut bucket = Bucket::open(url).await?;
                bucket.claim(cluster.as_ref().unwrap_or(&source.status.data_set), cluster.is_some())?;
                self.run(&mut bucket, source, None, progress).await
            }
            Location::Path(dir) => {
                let whole =
                    cluster.as_ref().map(|cluster| Directory::for_cluster(dir, cluster)).transpose()?;
                let shortfall = matches!(whole, Some(None)).then(|| {
                    format!(
                        "{location} holds the backup of one set, so the others were not copied: use a new directory for the whole \
                         cluster, or pass --one-set"
                    )
                });
                let mut directory = whole.flatten().map_or_else(|| Directory::for_one(dir), Ok)?;
                let outcome = self.run(&mut directory, source, shortfall, progress).await;
                // Also after an error: everything that was copied is valid.
                let closed = directory.close();
                outcome.and_then(|outcome| closed.map(|()| outcome))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_never_taken_for_a_path() {
        assert_eq!("s3://b/x".parse::<Location>().unwrap(), Location::Bucket("s3://b/x".to_owned()));
        for path in ["a/b", "./s3://b", "/mnt/09:00/x", "shop-09:00"] {
            assert_eq!(path.parse::<Location>().unwrap(), Location::Path(path.into()));
        }
        for url in ["gs://b/x", "https://h/b", "s3:/b/x", "s3://", "S3://b"] {
            assert!(url.parse::<Location>().is_err(), "{url}");
        }
    }
}
