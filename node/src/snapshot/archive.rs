//! The snapshots in one place: their folders and files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::NodeId;
use serde::Serialize;
use tokio::time::timeout;

use super::envelope::{self, Unreadable};
use super::{
    Activity, Listed, Manifest, Part, PartFile, Progress, SnapshotError, SnapshotId, SnapshotInfo,
    SnapshotSettings,
};
use crate::worker;

const MANIFEST: &str = "manifest";
/// Who sees this file shares the place with the node that leads the round.
const MARKER: &str = "begun";
/// How long the storage may take for one file.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The snapshots in a folder or a bucket. It needs no running node.
#[derive(Debug, Clone)]
pub struct Archive {
    settings: SnapshotSettings,
}

/// What lies in the folder of a snapshot.
#[derive(Debug, Default)]
pub(crate) struct Folder {
    pub(crate) has_manifest: bool,
    /// Whose parts are there.
    pub(crate) writers: BTreeSet<NodeId>,
}

impl Archive {
    /// The snapshots at the location of these settings, read with their key.
    #[must_use]
    pub fn new(settings: SnapshotSettings) -> Self {
        Self { settings }
    }

    /// Lists the snapshots, the oldest first, also those that were not finished or cannot be read.
    ///
    /// # Errors
    /// [`SnapshotError::Storage`].
    pub async fn list(&self) -> Result<Vec<Listed>, SnapshotError> {
        let mut listed = Vec::new();
        for (id, folder) in self.folders().await? {
            let read = match folder.has_manifest {
                true => self.manifest(id).await.map_err(|error| error.to_string()),
                false => Err("not finished".to_owned()),
            };
            let snapshot = read.as_ref().ok().map(Manifest::info);
            listed.push(Listed { folder: id.to_string(), snapshot, problem: read.err() });
        }
        Ok(listed)
    }

    /// Reads all of a snapshot, the latest by default. Where nodes have folders of their own, that is what lies in this one.
    ///
    /// # Errors
    /// [`SnapshotError::Unreadable`] for the first file that is not whole, [`SnapshotError::NotFound`], [`SnapshotError::Storage`].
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

    pub(crate) fn settings(&self) -> &SnapshotSettings {
        &self.settings
    }

    /// Where a file or a folder lies, for people.
    pub(crate) fn path(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.settings.storage.to_string().trim_end_matches('/'))
    }

    /// The folders of snapshots. Whatever else lies there is none of this node's business.
    pub(crate) async fn folders(&self) -> Result<BTreeMap<SnapshotId, Folder>, SnapshotError> {
        let names =
            in_time(self.settings.storage.list()).await.map_err(|error| self.failed("list", "", &error))?;
        let mut folders: BTreeMap<SnapshotId, Folder> = BTreeMap::new();
        for (folder, file) in names.iter().filter_map(|name| name.split_once('/')) {
            let Some(id) = SnapshotId::of_folder(folder) else { continue };
            let folder = folders.entry(id).or_default();
            folder.has_manifest |= file == MANIFEST;
            let writer = file.strip_suffix(".part").and_then(|file| file.rsplit_once('-'));
            folder.writers.extend(writer.and_then(|(writer, _)| writer.parse::<NodeId>().ok()));
        }
        Ok(folders)
    }

    pub(crate) async fn writers(&self, id: SnapshotId) -> Result<BTreeSet<NodeId>, SnapshotError> {
        Ok(self.folders().await?.remove(&id).unwrap_or_default().writers)
    }

    /// The manifest of this number, or the latest.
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
        // Its folder may have been renamed.
        Ok(Manifest { id, ..manifest })
    }

    pub(crate) async fn mark(&self, id: SnapshotId) -> Result<(), SnapshotError> {
        self.create(&format!("{id}/{MARKER}"), &()).await.map(drop)
    }

    pub(crate) async fn is_marked(&self, id: SnapshotId) -> Result<bool, SnapshotError> {
        match self.read(&format!("{id}/{MARKER}"), None).await {
            Err(SnapshotError::Unreadable { .. }) => Ok(false),
            read => read.map(|_| true),
        }
    }

    pub(crate) async fn write_part(
        &self,
        id: SnapshotId,
        (writer, number): (&NodeId, u32),
        slots: Option<(u16, u16)>,
        part: &Part,
    ) -> Result<PartFile, SnapshotError> {
        let file = self.create(&part_name(id, writer, number), part).await?;
        Ok(PartFile { number, slots, bytes: file.len() as u64, checksum: envelope::checksum_of(&file) })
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

    /// What a file holds, if it is the one that the manifest means.
    pub(crate) fn open_part(
        &self,
        id: SnapshotId,
        writer: &NodeId,
        file: &PartFile,
        bytes: &[u8],
    ) -> Result<Part, SnapshotError> {
        let part = match envelope::checksum_of(bytes) == file.checksum {
            true => worker::occupy(|| envelope::open(bytes, self.settings.key.as_ref())),
            false => Err(Unreadable::Damaged),
        };
        part.map_err(|problem| self.unreadable(&part_name(id, writer, file.number), problem))
    }

    /// Makes a snapshot of the parts that were written.
    pub(crate) async fn commit(&self, manifest: &Manifest) -> Result<(), SnapshotError> {
        self.create(&format!("{}/{MANIFEST}", manifest.id), manifest).await.map(drop)
    }

    /// Removes what is older than the snapshots that are kept. What this node cannot read stays and does not count, and so does what
    /// has data that the cluster of the `latest` one never had.
    pub(crate) async fn prune(&self, latest: &Manifest) -> Result<(), SnapshotError> {
        let mut kept = 0;
        for (id, folder) in self.folders().await?.into_iter().rev() {
            let is_ours =
                |manifest: Manifest| (&manifest.cluster, manifest.origin) == (&latest.cluster, latest.origin);
            if folder.has_manifest && !self.manifest(id).await.is_ok_and(is_ours) {
                continue;
            }
            if kept < self.settings.keep.get() {
                kept += usize::from(folder.has_manifest);
            } else {
                self.remove(id).await?;
            }
        }
        Ok(())
    }

    /// Removes a round that has failed, and those before it that were not finished, from this number on.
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
        let (storage, folder) = (&self.settings.storage, id.to_string());
        let remove = async {
            // First, so that what is left after a crash is no snapshot.
            storage.remove(&format!("{folder}/{MANIFEST}")).await?;
            storage.remove_folder(&folder).await
        };
        in_time(remove).await.map_err(|error| self.failed("remove", &folder, &error))
    }

    async fn create(&self, name: &str, contents: &impl Serialize) -> Result<Bytes, SnapshotError> {
        let file = worker::occupy(|| envelope::seal(contents, self.settings.key.as_ref()));
        let file = file.map_err(|error| self.failed("write", name, &io::Error::other(error)))?;
        match in_time(self.settings.storage.create(name, file.clone())).await {
            // A name is of one round: that is an earlier attempt, or the same manifest by a node that shares the folder.
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(self.failed("write", name, &error)),
            _ => Ok(file),
        }
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, SnapshotError> {
        in_time(self.settings.storage.read(name, range)).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => self.unreadable(name, Unreadable::Missing),
            _ => self.failed("read", name, &error),
        })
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
