//! The snapshots at one storage location: their folders and files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rumour_transport::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout};

use super::envelope::{self, Unreadable};
use super::{
    Activity, Listed, Manifest, Part, PartFile, Progress, SnapshotError, SnapshotId, SnapshotInfo,
    SnapshotSettings,
};
use crate::base::worker;

const MANIFEST: &str = "manifest";
/// Marker file of a round. A node that sees it shares its storage with the round's leader.
const MARKER: &str = "begun";
/// Marker file: all members said goodbye after this snapshot, and no cluster has been founded since.
const FINAL: &str = "final";
/// Marker file: the cluster started from an earlier snapshot, so retention must not remove this one.
const KEPT: &str = "kept";
/// The number of the file in which a writer records its reign. No manifest lists it, so earlier releases ignore it.
pub(crate) const REIGN_PART: u32 = u32::MAX;
/// How long a storage operation may make no progress.
pub(crate) const STORAGE_TIMEOUT: Duration = Duration::from_secs(60);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const CREATE_ATTEMPTS: u32 = 4;
/// Delay after the first attempt. It grows with each attempt.
const CREATE_PAUSE: Duration = Duration::from_millis(100);
/// Number of manifests read concurrently. Retention by age can keep thousands of snapshots.
const MANIFEST_CONCURRENCY: usize = 16;

/// The snapshots in a folder or a bucket. Works without a running node.
#[derive(Debug, Clone)]
pub struct Archive {
    settings: SnapshotSettings,
}

/// The contents of a snapshot's folder.
#[derive(Debug, Default)]
pub(crate) struct Folder {
    pub(crate) has_manifest: bool,
    pub(crate) is_final: bool,
    pub(crate) is_kept: bool,
    /// The nodes whose parts are in the folder.
    pub(crate) writers: BTreeSet<NodeId>,
}

impl Archive {
    /// Creates an archive for the location in `settings`. It uses their key to read encrypted snapshots.
    #[must_use]
    pub fn new(settings: SnapshotSettings) -> Self {
        Self { settings }
    }

    /// Lists the snapshots, oldest first, including unfinished and unreadable ones.
    ///
    /// # Errors
    /// [`SnapshotError::Storage`].
    pub async fn list(&self) -> Result<Vec<Listed>, SnapshotError> {
        let listed = |(id, read): (SnapshotId, Option<Result<Manifest, SnapshotError>>)| {
            let (snapshot, problem) = match read {
                Some(Ok(manifest)) => (Some(manifest.info()), None),
                Some(Err(error)) => (None, Some(error.to_string())),
                None => (None, Some("not finished".to_owned())),
            };
            Listed { folder: id.to_string(), snapshot, problem, at_stop: id.is_at_stop() }
        };
        Ok(self.map_manifests(self.folders().await?, listed).await)
    }

    /// Applies `map` to each folder and its manifest, if it has one, oldest first.
    async fn map_manifests<T>(
        &self,
        folders: BTreeMap<SnapshotId, Folder>,
        map: impl FnMut((SnapshotId, Option<Result<Manifest, SnapshotError>>)) -> T,
    ) -> Vec<T> {
        let read = |(id, folder): (SnapshotId, Folder)| async move {
            (id, if folder.has_manifest { Some(self.manifest(id).await) } else { None })
        };
        stream::iter(folders).map(read).buffered(MANIFEST_CONCURRENCY).map(map).collect().await
    }

    /// Verifies a snapshot, the latest by default, by reading all its files. If nodes have separate folders,
    /// only the files in this folder are read.
    ///
    /// # Errors
    /// [`SnapshotError::Unreadable`] for the first file that is damaged or missing,
    /// [`SnapshotError::NotFound`], [`SnapshotError::Storage`].
    pub async fn check(
        &self,
        number: Option<u64>,
        mut progress: impl FnMut(Progress),
    ) -> Result<SnapshotInfo, SnapshotError> {
        let manifest = self.find(number).await?;
        let here = self.writers(manifest.id).await?;
        let portions = manifest.portions.iter();
        let portions = portions
            .filter(|portion| manifest.is_shared || here.is_empty() || here.contains(&portion.writer));
        let files: Vec<_> =
            portions.flat_map(|portion| portion.files.iter().map(|file| (&portion.writer, file))).collect();
        for (done, (writer, file)) in files.iter().enumerate() {
            progress(Progress::new(Activity::Reading, done, files.len()));
            let bytes = self.read_part(manifest.id, writer, file.number, None).await?;
            self.open_part(manifest.id, writer, file, &bytes)?;
        }
        Ok(manifest.info())
    }

    /// Checks that the location is writable, by creating and removing the folder `NAME.probe`. Concurrent
    /// callers need different names.
    ///
    /// # Errors
    /// [`SnapshotError::Storage`].
    pub async fn probe(&self, name: &str) -> Result<(), SnapshotError> {
        let folder = format!("{name}.probe");
        let created = self.create(&format!("{folder}/probe"), &(), |_| true).await;
        // Snapshots succeed without the permission to delete.
        let _ = in_time(self.settings.storage.remove_folder(&folder)).await;
        created.map(drop)
    }

    pub(crate) fn settings(&self) -> &SnapshotSettings {
        &self.settings
    }

    /// Returns the full path of a file or folder, for use in messages.
    pub(crate) fn path(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.settings.storage.to_string().trim_end_matches('/'))
    }

    /// Lists the snapshot folders. Other entries in the storage are ignored.
    pub(crate) async fn folders(&self) -> Result<BTreeMap<SnapshotId, Folder>, SnapshotError> {
        let names =
            in_time(self.settings.storage.list()).await.map_err(|error| self.failed("list", "", &error))?;
        let mut folders: BTreeMap<SnapshotId, Folder> = BTreeMap::new();
        for (folder, file) in names.iter().filter_map(|name| name.split_once('/')) {
            let Some(id) = SnapshotId::from_folder(folder) else { continue };
            let folder = folders.entry(id).or_default();
            folder.has_manifest |= file == MANIFEST;
            folder.is_final |= file == FINAL;
            folder.is_kept |= file == KEPT;
            let writer = file.strip_suffix(".part").and_then(|file| file.rsplit_once('-'));
            folder.writers.extend(writer.and_then(|(writer, _)| writer.parse::<NodeId>().ok()));
        }
        Ok(folders)
    }

    pub(crate) async fn writers(&self, id: SnapshotId) -> Result<BTreeSet<NodeId>, SnapshotError> {
        Ok(self.folders().await?.remove(&id).unwrap_or_default().writers)
    }

    /// Returns the manifest with this number, or the latest one.
    pub(crate) async fn find(&self, number: Option<u64>) -> Result<Manifest, SnapshotError> {
        let mut folders = self.folders().await?.into_iter();
        match folders
            .rfind(|(id, folder)| folder.has_manifest && number.is_none_or(|number| id.number == number))
        {
            Some((id, _)) => self.manifest(id).await,
            None => Err(SnapshotError::NotFound { location: self.settings.storage.to_string() }),
        }
    }

    pub(crate) async fn manifest(&self, id: SnapshotId) -> Result<Manifest, SnapshotError> {
        let name = format!("{id}/{MANIFEST}");
        let file = self.read(&name, None).await?;
        let manifest = envelope::open(&file, self.settings.key.as_ref())
            .map_err(|problem| self.unreadable(&name, problem))?;
        // The folder may have been renamed.
        Ok(Manifest { id, ..manifest })
    }

    pub(crate) async fn mark(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        self.create(&format!("{id}/{MARKER}"), &(), |_| false).await.map(drop)
    }

    pub(crate) async fn is_marked(&self, id: SnapshotId) -> Result<bool, SnapshotError> {
        match self.read(&format!("{id}/{MARKER}"), None).await {
            Err(SnapshotError::Unreadable { .. }) => Ok(false),
            read => read.map(|_| true),
        }
    }

    pub(crate) async fn mark_final(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        self.create(&format!("{id}/{FINAL}"), &(), |_| true).await.map(drop)
    }

    pub(crate) async fn unmark_final(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        let name = format!("{id}/{FINAL}");
        in_time(self.settings.storage.remove(&name))
            .await
            .map_err(|error| self.failed("remove", &name, &error))
    }

    pub(crate) async fn mark_kept(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        self.create(&format!("{id}/{KEPT}"), &(), |_| true).await.map(drop)
    }

    pub(crate) async fn write_part(
        &self,
        id: SnapshotId,
        writer: &NodeId,
        number: u32,
        slots: Option<(u16, u16)>,
        part: &Part,
    ) -> Result<PartFile, SnapshotError> {
        let file = self.create(&part_name(id, writer, number), part, |_| false).await?;
        Ok(PartFile { number, slots, bytes: file.len() as u64, checksum: envelope::checksum_of(&file) })
    }

    pub(crate) async fn write_reign(
        &self,
        id: SnapshotId,
        writer: &NodeId,
        reign: &(impl Serialize + Sync),
    ) -> Result<(), SnapshotError> {
        self.create(&part_name(id, writer, REIGN_PART), reign, |_| false).await.map(drop)
    }

    /// Returns `None` if the file is damaged. The snapshot's data is complete without it.
    pub(crate) fn open_reign<T: DeserializeOwned>(&self, file: &[u8]) -> Option<T> {
        envelope::open(file, self.settings.key.as_ref()).ok()
    }

    pub(crate) async fn read_part(
        &self,
        id: SnapshotId,
        writer: &NodeId,
        number: u32,
        range: Option<Range<u64>>,
    ) -> Result<Bytes, SnapshotError> {
        self.read(&part_name(id, writer, number), range).await
    }

    /// Decodes a part after checking that its checksum matches the manifest.
    pub(crate) fn open_part(
        &self,
        id: SnapshotId,
        writer: &NodeId,
        file: &PartFile,
        bytes: &[u8],
    ) -> Result<Part, SnapshotError> {
        let part = if envelope::checksum_of(bytes) == file.checksum {
            worker::occupy(|| envelope::open(bytes, self.settings.key.as_ref()))
        } else {
            Err(Unreadable::Damaged)
        };
        part.map_err(|problem| self.unreadable(&part_name(id, writer, file.number), problem))
    }

    /// Completes a snapshot by writing its manifest.
    pub(crate) async fn commit(&self, manifest: &Manifest) -> Result<(), SnapshotError> {
        // A node that shares the folder may write the same manifest first. If it is encrypted, the bytes
        // differ.
        let is_whole = |file: &[u8]| {
            !matches!(envelope::open::<Manifest>(file, self.settings.key.as_ref()), Err(Unreadable::Damaged))
        };
        self.create(&format!("{}/{MANIFEST}", manifest.id), manifest, is_whole).await.map(drop)
    }

    /// Removes the snapshots that are no longer retained. Snapshots that this node cannot read, or whose
    /// cluster or origin differs from that of `latest`, are kept and not counted, like those marked as kept.
    pub(crate) async fn prune(&self, latest: &Manifest) -> Result<(), SnapshotError> {
        let is_ours =
            |manifest: &Manifest| (&manifest.cluster, manifest.origin) == (&latest.cluster, latest.origin);
        let mut folders = self.folders().await?;
        folders.retain(|_, folder| !folder.is_kept);
        let snapshots = self.map_manifests(folders, |(id, read)| match read {
            Some(read) => read.ok().filter(is_ours).map(|manifest| (id, Some(manifest.began_ms))),
            None => Some((id, None)),
        });
        let snapshots: Vec<_> = snapshots.await.into_iter().flatten().rev().collect();
        let remove_all = async {
            let mut outcome = Ok(());
            for id in self.settings.retention.expired(&snapshots, latest.began_ms) {
                // A failed removal must not prevent the removal of older snapshots.
                outcome = outcome.and(self.remove(id).await);
            }
            outcome
        };
        // The round waits for this, so limit the time. Leftovers are removed after the next snapshot.
        let timed_out = |_| self.failed("remove snapshots in", "", &ErrorKind::TimedOut.into());
        timeout(STORAGE_TIMEOUT, remove_all).await.map_err(timed_out)?
    }

    /// Removes the files of a failed round, and of earlier unfinished rounds numbered `from` or higher.
    pub(crate) async fn remove_unfinished(&self, from: u64, failed: SnapshotId) -> Result<(), SnapshotError> {
        self.remove(failed).await?;
        for (id, folder) in self.folders().await? {
            if !folder.has_manifest && (from..failed.number).contains(&id.number) {
                self.remove(id).await?;
            }
        }
        Ok(())
    }

    async fn remove(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        let storage = &self.settings.storage;
        let folder = id.to_string();
        let remove = async {
            // Remove the manifest first, so that the files left by a crash do not count as a snapshot.
            storage.remove(&format!("{folder}/{MANIFEST}")).await?;
            storage.remove_folder(&folder).await
        };
        in_time(remove).await.map_err(|error| self.failed("remove", &folder, &error))
    }

    /// Writes a file and returns its bytes. `is_equivalent` decides whether an existing file with different
    /// bytes is acceptable.
    async fn create(
        &self,
        name: &str,
        contents: &impl Serialize,
        is_equivalent: impl Fn(&[u8]) -> bool,
    ) -> Result<Bytes, SnapshotError> {
        let file = worker::occupy(|| envelope::seal(contents, self.settings.key.as_ref()));
        let file = file.map_err(|error| self.failed("write", name, &io::Error::other(error)))?;
        let storage = &self.settings.storage;
        let create = async {
            for attempt in 1..=CREATE_ATTEMPTS {
                match storage.create(name, file.clone()).await {
                    Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                    created => return created,
                }
                // An earlier attempt may have stored it, but S3 also reports a conflict when nothing was stored.
                match storage.read(name, None).await {
                    Ok(stored) if stored == file || is_equivalent(&stored) => return Ok(()),
                    Ok(_) => return Err(io::Error::other("a file with different contents already exists")),
                    Err(error) if error.kind() == ErrorKind::NotFound => sleep(attempt * CREATE_PAUSE).await,
                    Err(error) => return Err(error),
                }
            }
            Err(io::Error::other(
                "the storage keeps reporting a conflict and stores nothing; try again later",
            ))
        };
        self.unless_stalled(create).await.map_err(|error| self.failed("write", name, &error))?;
        Ok(file)
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, SnapshotError> {
        self.unless_stalled(self.settings.storage.read(name, range)).await.map_err(|error| {
            match error.kind() {
                ErrorKind::NotFound => self.unreadable(name, Unreadable::Missing),
                _ => self.failed("read", name, &error),
            }
        })
    }

    /// Runs a transfer for as long as the storage makes progress.
    async fn unless_stalled<T>(&self, transfer: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let storage = &self.settings.storage;
        let mut transfer = pin!(transfer);
        let mut progress = storage.progress();
        let mut moved_at = Instant::now();
        while moved_at.elapsed() < STORAGE_TIMEOUT {
            if let Ok(result) = timeout(PROGRESS_INTERVAL, transfer.as_mut()).await {
                return result;
            }
            if std::mem::replace(&mut progress, storage.progress()) != progress {
                moved_at = Instant::now();
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    fn failed(&self, to: &str, name: &str, error: &io::Error) -> SnapshotError {
        SnapshotError::Storage(format!("cannot {to} {}: {error}", self.path(name)))
    }

    fn unreadable(&self, name: &str, problem: Unreadable) -> SnapshotError {
        SnapshotError::Unreadable { file: self.path(name), problem: problem.to_string() }
    }
}

fn part_name(id: SnapshotId, writer: &NodeId, number: u32) -> String {
    format!("{id}/{writer}-{number:05}.part")
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STORAGE_TIMEOUT, work).await.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
}
