//! The objects below a prefix in S3 or a compatible store. Paths are relative to that prefix.

use std::io::Read as _;

use bytes::Bytes;
use emberkeep_storage::{UnixMillis, internal::limits::VALUE_LEN_MAX};
use futures_util::TryStreamExt as _;
pub(super) use object_store::UpdateVersion as Version;
use object_store::{
    ClientConfigKey, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutMode,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key},
    path::Path as Name,
};

use crate::error::{Code, Error, Result};

/// The maximum size of an object: the longest value, plus the frames that were batched with it.
const OBJECT_LEN_MAX: u64 = VALUE_LEN_MAX as u64 + (16 << 20);

pub(super) struct Store {
    pub url: String,
    s3: AmazonS3,
    prefix: Name,
}

impl Store {
    /// Opens a store. The endpoint, region and credentials come from the AWS environment variables.
    pub(super) fn open(url: &str) -> Result<Store> {
        let rest = url.strip_prefix("s3://").unwrap_or(url);
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let invalid = |why: &dyn std::fmt::Display| Error::invalid(format!("cannot use {url}: {why}"));
        let builder = AmazonS3Builder::from_env();
        let endpoint = [Key::S3Endpoint, Key::Endpoint].iter().find_map(|key| builder.get_config_value(key));
        let sources = [
            Key::AccessKeyId,
            Key::WebIdentityTokenFile,
            Key::ContainerCredentialsFullUri,
            Key::ContainerCredentialsRelativeUri,
        ];
        let lacks_credentials = sources.iter().all(|key| builder.get_config_value(key).is_none());
        // The library would ignore the profile, and use the role of the machine.
        if lacks_credentials && emberkeep_client::internal::input::variable("AWS_PROFILE").is_some() {
            return Err(invalid(
                &"AWS_PROFILE is not supported: set the variables that `aws configure export-credentials --format env` prints",
            ));
        }
        // Only on AWS itself may a machine have credentials of its own.
        if endpoint.is_some() && lacks_credentials {
            return Err(invalid(&"set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
        }
        let s3 = builder
            .with_bucket_name(bucket)
            .with_allow_http(endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")))
            // Enough for the longest object at 1 Mbit/s.
            .with_config(Key::Client(ClientConfigKey::Timeout), "300s")
            // Some compatible stores lack the bulk request.
            .with_disable_bulk_delete(true)
            .build();
        let (s3, prefix) = (s3.map_err(|e| invalid(&e))?, Name::parse(prefix).map_err(|e| invalid(&e))?);
        Ok(Store { url: url.to_owned(), s3, prefix })
    }

    fn name(&self, path: &str) -> Name {
        self.prefix.parts().chain(Name::from(path).parts()).collect()
    }

    fn failed(&self, error: object_store::Error) -> Error {
        use object_store::Error::*;
        let url = &self.url;
        match error {
            Precondition { .. } | AlreadyExists { .. } => Error::new(
                Code::Behind,
                format!("another backup has written to {url} meanwhile: run one at a time"),
            ),
            PermissionDenied { .. } | Unauthenticated { .. } => {
                Error::invalid(format!("{url} refuses these credentials: {error}"))
            }
            _ if matches!(error, NotFound { .. }) || error.to_string().contains("NoSuchBucket") => {
                Error::invalid(format!("the bucket of {url} does not exist"))
            }
            _ => Error::new(Code::Io, format!("cannot reach {url}: {error}")),
        }
    }

    pub(super) fn damaged(&self, path: &str, why: &str) -> Error {
        Error::new(Code::CorruptRecord, format!("the backup is damaged, object={}/{path}: {why}", self.url))
    }

    /// Fetches the raw bytes of an object, and its version.
    pub(super) async fn get(&self, path: &str, len_max: u64) -> Result<Option<(Bytes, Version)>> {
        let found = match self.s3.get(&self.name(path)).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(|e| self.failed(e))?,
        };
        let meta = found.meta.clone();
        if meta.size > len_max {
            return Err(self.damaged(path, "it is too long"));
        }
        Ok(Some((
            found.bytes().await.map_err(|e| self.failed(e))?,
            Version { e_tag: meta.e_tag, version: meta.version },
        )))
    }

    /// Reads an object that [`write`](Self::write) has stored.
    pub(super) async fn read(&self, path: &str) -> Result<Vec<u8>> {
        let (packed, _) =
            self.get(path, 2 * OBJECT_LEN_MAX).await?.ok_or_else(|| self.damaged(path, "it is missing"))?;
        let mut bytes = Vec::new();
        let read = zstd::Decoder::with_buffer(&*packed)
            .and_then(|zstd| zstd.take(OBJECT_LEN_MAX).read_to_end(&mut bytes));
        read.map(|_| bytes).map_err(|e| self.damaged(path, &e.to_string()))
    }

    /// Stores an object, compressed and with a checksum.
    pub(super) async fn write(&self, path: &str, bytes: &[u8]) -> Result<()> {
        let compress = || {
            let mut zstd = zstd::bulk::Compressor::new(1)?;
            zstd.include_checksum(true)?;
            zstd.compress(bytes)
        };
        let packed = compress().map_err(|e| Error::new(Code::Io, format!("cannot compress {path}: {e}")))?;
        self.s3.put(&self.name(path), packed.into()).await.map(drop).map_err(|e| self.failed(e))
    }

    /// Stores an object as it is, unless it has changed since it had the version `read`, or was missing.
    pub(super) async fn replace(&self, path: &str, bytes: Vec<u8>, read: Option<Version>) -> Result<Version> {
        let (name, bytes, mode) =
            (self.name(path), Bytes::from(bytes), read.map_or(PutMode::Create, PutMode::Update));
        let stored = match self.s3.put_opts(&name, bytes.clone().into(), mode.into()).await {
            // AWS_CONDITIONAL_PUT=disabled, for a store that lacks conditions.
            Err(object_store::Error::NotImplemented { .. }) => self.s3.put(&name, bytes.into()).await,
            // The library retries after a lost reply, and then conflicts with its own write.
            Err(
                conflict @ (object_store::Error::Precondition { .. }
                | object_store::Error::AlreadyExists { .. }),
            ) => match self.get(path, bytes.len() as u64).await {
                Ok(Some((found, version))) if found == bytes => return Ok(version),
                _ => Err(conflict),
            },
            stored => stored,
        };
        stored.map(Version::from).map_err(|e| self.failed(e))
    }

    /// The paths below a folder, and when they were written.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<(String, UnixMillis)>> {
        let listed = |object: ObjectMeta| {
            let path: Name = object.location.parts().skip(self.prefix.parts().count()).collect();
            (
                path.to_string(),
                UnixMillis(object.last_modified.timestamp_millis().try_into().unwrap_or_default()),
            )
        };
        self.s3.list(Some(&self.name(folder))).map_ok(listed).try_collect().await.map_err(|e| self.failed(e))
    }

    pub(super) async fn delete(&self, path: &str) -> Result<()> {
        self.s3.delete(&self.name(path)).await.map_err(|e| self.failed(e))
    }
}
