//! Snapshots in a folder or a bucket.
//!
//! Folders are listed and removed here and not by `object_store`, which treats a missing root as empty, fails
//! on unrelated entries such as `lost+found`, and does not see its own staging files.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode};
use tokio::fs;

use super::{SnapshotId, SnapshotStorage};
use crate::base::object_location::{ObjectLocation, io_kind, is_staging, make_folder};

/// Snapshots contain all values, so only the node's user may read them.
const FOLDER_MODE: u32 = 0o700;

pub(super) struct ObjectStorage {
    location: ObjectLocation,
}

impl ObjectStorage {
    /// Opens a folder path, `file:///folder` or `s3://bucket/prefix`. A missing folder is created.
    pub(super) fn open(location: &str) -> Result<Self, String> {
        ObjectLocation::open_with_mode(location, FOLDER_MODE).map(|location| Self { location })
    }

    fn path(&self, name: &str) -> io::Result<Path> {
        let invalid =
            || io::Error::new(ErrorKind::InvalidInput, format!("{name:?} is not a valid name in {self}"));
        self.location.path(name).ok_or_else(invalid)
    }

    fn failure(&self, error: &Error) -> io::Error {
        match error {
            Error::AlreadyExists { path, .. } => {
                io::Error::new(ErrorKind::AlreadyExists, format!("{path} already exists"))
            }
            Error::NotFound { path, .. } => io::Error::new(ErrorKind::NotFound, format!("{path} is missing")),
            _ => {
                // Callers act on these two error kinds, so return them only if they concern the file itself.
                let kind = io_kind(error)
                    .filter(|kind| !matches!(kind, ErrorKind::NotFound | ErrorKind::AlreadyExists));
                io::Error::new(kind.unwrap_or(ErrorKind::Other), self.location.explain(error))
            }
        }
    }

    async fn get(&self, path: &Path, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let store = &self.location.store;
        let Some(range) = range else { return store.get(path).await?.bytes().await };
        if range.is_empty() {
            return store.head(path).await.map(|_| Bytes::new());
        }
        let read = store.get_range(path, range.clone()).await;
        // Stores truncate a range at the end of the file, but refuse a range that begins there.
        let is_behind_end = matches!(read, Err(Error::Generic { .. }))
            && store.head(path).await.is_ok_and(|file| file.size <= range.start);
        if is_behind_end { Ok(Bytes::new()) } else { read }
    }
}

#[async_trait]
impl SnapshotStorage for ObjectStorage {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let path = self.path(name)?;
        let file = self.location.folder.as_ref().map(|root| root.join(name));
        // The store offers no permissions, so a private folder hides the file until its own are set.
        if let Some(folder) = file.as_ref().and_then(|file| file.parent()).map(std::path::Path::to_owned) {
            let make =
                move || make_folder(&folder, FOLDER_MODE).map_err(|error| cannot("create", &folder, &error));
            #[expect(clippy::disallowed_methods, reason = "no simulation uses a real folder")]
            tokio::task::spawn_blocking(make).await??;
        }
        let put = self.location.store.put_opts(&path, bytes.into(), PutMode::Create.into()).await;
        put.map_err(|error| self.failure(&error))?;
        #[cfg(unix)]
        if let Some(file) = file {
            // Some network file systems have no permissions for single files.
            _ = fs::set_permissions(file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).await;
        }
        Ok(())
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.get(&self.path(name)?, range).await.map_err(|error| self.failure(&error))
    }

    async fn list(&self) -> io::Result<Vec<String>> {
        let ObjectLocation { store, prefix, folder, .. } = &self.location;
        if let Some(root) = folder {
            return files_below(root).await;
        }
        // Use a set, so that a server that repeats a page forever cannot exhaust memory.
        let mut names = BTreeSet::new();
        let mut objects = store.list(Some(prefix));
        while let Some(object) = objects.try_next().await.map_err(|error| self.failure(&error))? {
            let parts: Vec<_> = object.location.prefix_match(prefix).into_iter().flatten().collect();
            if let [folder, file] = &parts[..]
                && SnapshotId::from_folder(folder.as_ref()).is_some()
            {
                names.insert(format!("{}/{}", folder.as_ref(), file.as_ref()));
            }
        }
        Ok(names.into_iter().collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        let removal = self.location.store.delete(&self.path(name)?).await;
        ignore_not_found(removal.map_err(|error| self.failure(&error)))?;
        // Without this sync, a power failure could bring back a manifest whose parts were removed after it.
        // Only Unix can sync a folder.
        if cfg!(unix)
            && let Some(root) = &self.location.folder
            && let Some(parent) = root.join(name).parent()
            && let Some(parent) = ignore_not_found(fs::File::open(parent).await)?
        {
            parent.sync_all().await?;
        }
        Ok(())
    }

    async fn remove_folder(&self, folder: &str) -> io::Result<()> {
        let path = self.path(folder)?;
        if let Some(root) = &self.location.folder {
            let folder = root.join(folder);
            let removal = ignore_not_found(fs::remove_dir_all(&folder).await);
            return removal.map(drop).map_err(|error| cannot("remove", &folder, &error));
        }
        let store = &self.location.store;
        let mut removals = store.delete_stream(store.list(Some(&path)).map_ok(|file| file.location).boxed());
        while let Some(removal) = removals.next().await {
            ignore_not_found(removal.map_err(|error| self.failure(&error)))?;
        }
        Ok(())
    }

    fn progress(&self) -> u64 {
        self.location.moved_bytes()
    }
}

impl fmt::Display for ObjectStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// Lists the files in the snapshot folders below `root`. Other entries are not opened, because they may be
/// unreadable, huge, or links that form a loop.
async fn files_below(root: &std::path::Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    let entries = entries_of(root).await.map_err(|error| cannot("list", root, &error))?;
    for (folder, _) in entries.iter().filter(|(name, _)| SnapshotId::from_folder(name).is_some()) {
        let path = root.join(folder);
        match entries_of(&path).await {
            Ok(entries) => {
                let files = entries.iter().filter(|(_, is_folder)| !is_folder);
                names.extend(files.map(|(file, _)| format!("{folder}/{file}")));
            }
            Err(error) if is_gone(&error) || error.kind() == ErrorKind::NotADirectory => {}
            // The unreadable folder may hold the latest snapshot.
            Err(error) => return Err(cannot("list", &path, &error)),
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Returns the entries with UTF-8 names, and whether each is a folder.
async fn entries_of(folder: &std::path::Path) -> io::Result<Vec<(String, bool)>> {
    let mut found = Vec::new();
    let mut entries = fs::read_dir(folder).await?;
    while let Some(entry) = entries.next_entry().await? {
        if let Ok(name) = entry.file_name().into_string()
            && !is_staging(&name)
            && let Some(kind) = ignore_not_found(entry.file_type().await)?
        {
            found.push((name, kind.is_dir()));
        }
    }
    Ok(found)
}

fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
}

fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if is_gone(&error) { Ok(None) } else { Err(error) })
}

fn cannot(verb: &str, folder: &std::path::Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot {verb} {}: {error}; check its mount and permissions", folder.display()))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use object_store::memory::InMemory;
    use tempfile::TempDir;

    use super::*;

    const ONE: &str = "000001-0000000000000000";
    const TEN: &str = "000010-0000000000000000";

    fn in_folder() -> (TempDir, ObjectStorage) {
        let root = tempfile::tempdir().unwrap();
        let storage = ObjectStorage::open(root.path().to_str().unwrap()).unwrap();
        (root, storage)
    }

    async fn keeps_the_contract(storage: &ObjectStorage) {
        for name in [&format!("{ONE}/a"), &format!("{ONE}/b"), &format!("{TEN}/a")] {
            storage.create(name, "hello".into()).await.unwrap();
        }
        assert_eq!(
            storage.create(&format!("{ONE}/a"), "x".into()).await.unwrap_err().kind(),
            ErrorKind::AlreadyExists
        );
        assert_eq!(storage.read(&format!("{ONE}/a"), None).await.unwrap(), "hello");
        for (range, part) in [(1..3, "el"), (3..99, "lo"), (5..9, ""), (7..9, ""), (2..2, "")] {
            assert_eq!(storage.read(&format!("{ONE}/a"), Some(range.clone())).await.unwrap(), part);
            assert_eq!(
                storage.read(&format!("{ONE}/c"), Some(range)).await.unwrap_err().kind(),
                ErrorKind::NotFound
            );
        }
        assert!(storage.remove_folder("").await.is_err());
        storage.remove(&format!("{ONE}/b")).await.unwrap();
        assert_eq!(storage.list().await.unwrap(), [format!("{ONE}/a"), format!("{TEN}/a")]);
        for _ in 0..2 {
            storage.remove_folder(ONE).await.unwrap();
            storage.remove(&format!("{ONE}/b")).await.unwrap();
        }
        assert_eq!(storage.list().await.unwrap(), [format!("{TEN}/a")]);
        storage.remove_folder(TEN).await.unwrap();
    }

    #[tokio::test]
    async fn folders_and_object_stores_satisfy_storage_contract() {
        keeps_the_contract(&in_folder().1).await;
        keeps_the_contract(&ObjectStorage { location: ObjectLocation::in_store(InMemory::new()) }).await;
    }

    #[tokio::test]
    #[ignore = "needs a server: RUMOUR_TEST_S3=s3://bucket, AWS_ENDPOINT and credentials"]
    async fn release_only_s3_keeps_the_contract() {
        let bucket = std::env::var("RUMOUR_TEST_S3").unwrap();
        let location = format!("{bucket}/snapshots-{}", std::process::id());
        keeps_the_contract(&ObjectStorage::open(&location).unwrap()).await;
    }

    #[tokio::test]
    #[cfg(unix)]
    async fn only_the_owner_can_read_files_and_new_folders() {
        use std::os::unix::fs::PermissionsExt;
        let parent = tempfile::tempdir().unwrap();
        let root = parent.path().join("snapshots");
        ObjectStorage::open(root.to_str().unwrap())
            .unwrap()
            .create(&format!("{ONE}/a"), "x".into())
            .await
            .unwrap();
        let mode = |name: &str| fs::metadata(root.join(name)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["", ONE, &format!("{ONE}/a")].map(mode), [0o700, 0o700, 0o600]);
    }

    #[tokio::test]
    async fn staging_files_are_unlisted_and_removed_with_folder() {
        let (root, storage) = in_folder();
        storage.create(&format!("{ONE}/a"), "x".into()).await.unwrap();
        fs::write(root.path().join(format!("{ONE}/b#1")), "half").unwrap();
        assert_eq!(storage.list().await.unwrap(), [format!("{ONE}/a")]);
        storage.remove_folder(ONE).await.unwrap();
        assert_eq!(fs::read_dir(&root).unwrap().count(), 0);
    }

    #[tokio::test]
    #[cfg(unix)]
    async fn list_tolerates_only_unrelated_unreadable_folders() {
        use std::os::unix::fs::PermissionsExt;

        let (root, storage) = in_folder();
        for (name, matters) in [("lost+found", false), ("1", false), (ONE, true), ("", true)] {
            let folder = root.path().join(name);
            fs::create_dir_all(&folder).unwrap();
            fs::set_permissions(&folder, fs::Permissions::from_mode(0o000)).unwrap();
            // The superuser can read the folder anyway.
            assert_eq!(storage.list().await.is_err(), matters && fs::read_dir(&folder).is_err());
            fs::set_permissions(&folder, fs::Permissions::from_mode(0o700)).unwrap();
        }
        drop(root);
        assert!(storage.list().await.is_err());
    }

    #[tokio::test]
    async fn list_and_remove_tolerate_concurrent_folder_removal() {
        let (root, storage) = in_folder();
        for _ in 0..50 {
            fs::create_dir(root.path().join(ONE)).unwrap();
            (0..20).for_each(|n| fs::write(root.path().join(format!("{ONE}/{n}")), "").unwrap());
            tokio::try_join!(storage.list(), storage.remove_folder(ONE), storage.remove_folder(ONE)).unwrap();
        }
    }
}
