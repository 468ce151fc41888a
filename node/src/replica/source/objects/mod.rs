//! A source that keeps each value as an object in a bucket, or as a file.

use std::fmt;
use std::io::ErrorKind;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};

use super::{BackingStore, BatchResult, Delete, SourceError, Write, WriteMode};
use crate::base::object_location::{ObjectLocation, io_kind, is_archived, is_refusal};

mod stamps;
#[cfg(test)]
mod tests;

const VALUE_BYTES_MAX: u64 = 8 << 20;
const WRITES_AT_ONCE: usize = 16;

/// The object name that `check` uses as a probe. It is not a valid key.
const PROBE: &str = ".rumour-check";

/// A bucket or a folder as a source: the key is the name of an object below the prefix, the value is its body. Feature `objects`.
///
/// Values have at most 8 MiB. A larger one is a permanent error, and is not read.
///
/// Keys are not escaped, so objects that other programs wrote are found by their names. A key that is not a
/// valid name is absent, and writing it is a permanent error. A name is UTF-8 without control characters, has
/// at most 1,024 bytes with the prefix, and none of the parts between its slashes is empty, `.` or `..`. In a
/// folder, parts also have at most 240 bytes, no name ends like `a#1`, `a:` or `a|`, and `a` and `a/b` cannot
/// both exist. Links in the folder are followed, and its file system must be case-sensitive.
///
/// ```no_run
/// use rumour::source::Objects;
///
/// let pages = Objects::open("/var/lib/pages")?;
/// let carts = Objects::open("s3://shop/carts")?.stamped();
/// # Ok::<(), rumour::source::SourceError>(())
/// ```
#[derive(Clone)]
pub struct Objects {
    location: ObjectLocation,
    is_stamped: bool,
}

impl Objects {
    /// Opens a folder path, `file:///folder` or `s3://bucket/prefix`. A missing folder is created. No request
    /// is sent yet.
    ///
    /// A bucket takes its settings from the `AWS_*` variables and from the profile in `~/.aws` that
    /// `AWS_PROFILE` selects. Without keys, the role of the machine or pod is used. The bucket must allow
    /// listing, or S3 does not report that an object is missing. Opening a bucket installs ring as the
    /// default rustls provider, unless the process already has one.
    ///
    /// # Errors
    /// Returns a permanent error if the location or an AWS setting is unusable, or the folder cannot be
    /// created.
    pub fn open(location: impl AsRef<str>) -> Result<Self, SourceError> {
        let location = ObjectLocation::open(location.as_ref()).map_err(SourceError::permanent)?;
        Ok(Self { location, is_stamped: false })
    }

    /// Stores stamps in the metadata `rumour-stamp` and accepts only writes with a higher stamp, as
    /// [`WriteMode::Behind`] requires. For buckets only. A write then costs a `HEAD` and a conditional `PUT`.
    /// An object without a stamp counts as oldest.
    ///
    /// A delete leaves a small object with the metadata and tag `rumour-deleted=true`.
    /// [`purge`](BackingStore::purge) does not remove these objects, because it could delete a concurrently
    /// written value. Add a lifecycle rule for that tag to the bucket, with an age longer than any network
    /// partition. Tags need `s3:PutObjectTagging`; `AWS_DISABLE_TAGGING=true` omits them.
    ///
    /// The condition is the ETag, which most buckets derive from the body alone (except with SSE-KMS). In
    /// those buckets an older write can win if, between its two requests, another node stores the same value
    /// that the object had before.
    #[must_use]
    pub fn stamped(mut self) -> Self {
        self.is_stamped = true;
        self
    }

    fn path(&self, key: &[u8]) -> Option<Path> {
        self.location.path(str::from_utf8(key).ok().filter(|name| *name != PROBE)?)
    }

    async fn store(&self, write: &Write) -> Result<(), SourceError> {
        let path = self
            .path(&write.key)
            .ok_or_else(|| self.refusal("the key is not a valid object name: use one like `a/b.txt`"))?;
        self.check_size(write.value.len() as u64)?;
        let store = &*self.location.store;
        let put = if self.is_stamped {
            stamps::put_if_higher(store, &path, Some(&write.value), write.stamp).await
        } else {
            store.put(&path, write.value.clone().into()).await.map(drop)
        };
        match put {
            Err(error) if is_no_file(&error) => {
                self.check_folder().await?;
                Err(self.refusal("the key is not a usable file name: `a` and `a/b` cannot both exist"))
            }
            put => put.map_err(|error| self.failure(&error)),
        }
    }

    async fn remove(&self, delete: &Delete) -> Result<(), SourceError> {
        let Some(path) = self.path(&delete.key) else { return Ok(()) };
        let store = &*self.location.store;
        if self.is_stamped {
            return stamps::put_if_higher(store, &path, None, delete.stamp)
                .await
                .map_err(|error| self.failure(&error));
        }
        match store.delete(&path).await {
            Ok(()) => self.sync_removal(&path).await.map_err(SourceError::transient),
            Err(error) => self.check_absent(&error).await,
        }
    }

    /// Syncs the parent folder after a removal. object_store syncs writes but not removals.
    async fn sync_removal(&self, path: &Path) -> std::io::Result<()> {
        // Only Unix can sync a folder.
        if cfg!(not(unix)) {
            return Ok(());
        }
        let Some(root) = &self.location.folder else { return Ok(()) };
        tokio::fs::File::open(root.join(path.as_ref()).parent().unwrap_or(root)).await?.sync_all().await
    }

    /// Succeeds if the error only means that the object does not exist.
    async fn check_absent(&self, error: &Error) -> Result<(), SourceError> {
        if matches!(error, Error::NotFound { .. }) || is_no_file(error) {
            self.check_folder().await
        } else {
            Err(self.failure(error))
        }
    }

    /// Fails if the root folder is gone, which must not look as if every key had been deleted.
    async fn check_folder(&self) -> Result<(), SourceError> {
        match &self.location.folder {
            Some(root) if !tokio::fs::metadata(root).await.is_ok_and(|root| root.is_dir()) => {
                Err(SourceError::transient(format!("{} is gone: check its mount", self.location)))
            }
            _ => Ok(()),
        }
    }

    fn check_size(&self, bytes: u64) -> Result<(), SourceError> {
        if bytes > VALUE_BYTES_MAX {
            return Err(self.refusal(&format!("the value has {bytes} bytes, more than 8 MiB: split it")));
        }
        Ok(())
    }

    fn refusal(&self, reason: &str) -> SourceError {
        SourceError::permanent(format!("{}: {reason}", self.location))
    }

    fn failure(&self, error: &Error) -> SourceError {
        SourceError::transient(self.location.explain(error))
    }

    /// Classifies an error at startup. A refusal means a misconfiguration and is permanent. A store that does
    /// not answer may recover.
    fn classify_startup_error(&self, error: &Error) -> SourceError {
        match error {
            Error::Generic { .. } if self.location.folder.is_none() && !is_refusal(error) => {
                self.failure(error)
            }
            _ => SourceError::permanent(self.location.explain(error)),
        }
    }
}

#[async_trait]
impl BackingStore for Objects {
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        let Some(path) = self.path(key) else { return Ok(None) };
        match self.location.store.get(&path).await {
            Ok(object) if stamps::is_deleted(&object) => Ok(None),
            Ok(object) => {
                self.check_size(object.meta.size)?;
                object.bytes().await.map(Some).map_err(|error| self.failure(&error))
            }
            // The error concerns only this key, and must not pause the source.
            Err(error) if is_archived(&error) => Err(SourceError::permanent(self.location.explain(&error))),
            Err(error) => self.check_absent(&error).await.map(|()| None),
        }
    }

    async fn store_many(&self, writes: &[Write]) -> BatchResult {
        let puts: Vec<_> = writes.iter().map(|write| self.store(write)).collect();
        Ok(stream::iter(puts).buffered(WRITES_AT_ONCE).collect().await)
    }

    async fn remove_many(&self, deletes: &[Delete]) -> BatchResult {
        let removals: Vec<_> = deletes.iter().map(|delete| self.remove(delete)).collect();
        Ok(stream::iter(removals).buffered(WRITES_AT_ONCE).collect().await)
    }

    async fn check(&self, mode: WriteMode) -> Result<(), SourceError> {
        let needs_stamps = mode == WriteMode::Behind || (self.is_stamped && mode != WriteMode::Never);
        if needs_stamps && self.location.folder.is_some() {
            return Err(self.refusal(
                "local files cannot store stamps: use write-through without stamps, a bucket or a table",
            ));
        }
        if needs_stamps && !self.is_stamped {
            return Err(
                self.refusal("write-behind needs stamped objects: turn stamps on, or use write-through")
            );
        }
        let store = &*self.location.store;
        let probe = self.location.path(PROBE).ok_or_else(|| self.refusal("choose a shorter prefix"))?;
        match store.get(&probe).await {
            Ok(_) | Err(Error::NotFound { .. }) => self.check_folder().await?,
            Err(error) => return Err(self.classify_startup_error(&error)),
        }
        if needs_stamps
            && !stamps::enforces_conditional_puts(store, &probe)
                .await
                .map_err(|error| self.classify_startup_error(&error))?
        {
            return Err(self.refusal("the server ignores If-Match: use write-through without stamps"));
        }
        Ok(())
    }
}

impl fmt::Debug for Objects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Objects")
            .field("location", &self.location.to_string())
            .field("is_stamped", &self.is_stamped)
            .finish()
    }
}

fn is_no_file(error: &Error) -> bool {
    matches!(
        io_kind(error),
        Some(ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::InvalidFilename)
    )
}
