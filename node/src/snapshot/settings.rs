//! What users say about snapshots.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::ClusterKey;

use super::SnapshotStorage;
use super::retention::Retention;

const KEPT: NonZeroUsize = NonZeroUsize::new(3).unwrap();

/// Where snapshots go, and when they are taken. [`NodeBuilder::snapshots`](crate::NodeBuilder::snapshots) takes it.
#[derive(Clone)]
#[must_use]
pub struct SnapshotSettings {
    pub(crate) storage: Arc<dyn SnapshotStorage>,
    pub(crate) every: Option<Duration>,
    pub(crate) retention: Retention,
    pub(crate) key: Option<ClusterKey>,
    pub(crate) at_stop: bool,
}

impl SnapshotSettings {
    /// Snapshots in a folder, or under `s3://bucket/prefix` with the `AWS_*` variables and profile. Nodes may share the place or each have
    /// their own; two clusters must not share one. Only with the feature `objects`.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use rumour::snapshot::SnapshotSettings;
    ///
    /// let snapshots = SnapshotSettings::new("/var/lib/rumour")?.every(Duration::from_secs(600));
    /// let node = rumour::Node::builder().snapshots(snapshots);
    /// # Ok::<(), rumour::snapshot::SnapshotError>(())
    /// ```
    ///
    /// # Errors
    /// [`Storage`](super::SnapshotError::Storage) if that is no such place, or the folder cannot be made.
    #[cfg(feature = "objects")]
    pub fn new(location: &str) -> Result<Self, super::SnapshotError> {
        let storage = super::object_storage::ObjectStorage::open(location);
        Ok(Self::in_storage(Arc::new(storage.map_err(super::SnapshotError::Storage)?)))
    }

    /// The same in any storage, for the simulator. No part of the public API.
    #[doc(hidden)]
    pub fn in_storage(storage: Arc<dyn SnapshotStorage>) -> Self {
        let retention = Retention { count: KEPT, age: Duration::ZERO };
        Self { storage, every: Some(Duration::from_secs(3600)), retention, key: None, at_stop: true }
    }

    /// Sets the time from the end of one snapshot to the beginning of the next; zero: they are not scheduled. Default 1 h.
    pub fn every(mut self, interval: Duration) -> Self {
        self.every = Some(interval).filter(|interval| !interval.is_zero());
        self
    }

    /// Sets how many scheduled or requested snapshots are kept. Default 3.
    ///
    /// A snapshot taken at a stop does not displace those, and is kept while it is among this many newest of any kind. There must
    /// be room for twice this number, and one more.
    pub fn keep(mut self, snapshots: NonZeroUsize) -> Self {
        self.retention.count = snapshots;
        self
    }

    /// Also keeps every snapshot that is younger than `age`, however many there are. By default only the number counts.
    pub fn keep_for(mut self, age: Duration) -> Self {
        self.retention.age = age;
        self
    }

    /// Has new snapshots encrypted with a key, the same at every node. Without it they cannot be read.
    pub fn encrypted(mut self, key: ClusterKey) -> Self {
        self.key = Some(key);
        self
    }

    /// Sets whether [`Node::stop`](crate::Node::stop) takes a snapshot first. By default it does.
    pub fn at_stop(mut self, takes_one: bool) -> Self {
        self.at_stop = takes_one;
        self
    }
}

impl fmt::Debug for SnapshotSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotSettings")
            .field("location", &self.storage.to_string())
            .finish_non_exhaustive()
    }
}

/// What [`Node::restore`](crate::Node::restore) takes from which snapshot. By default: from the latest, all keys that are missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct RestoreOptions {
    pub(crate) number: Option<u64>,
    pub(crate) prefix: Bytes,
    pub(crate) overwrites: bool,
    pub(crate) replays_writes: bool,
}

impl RestoreOptions {
    /// Chooses the snapshot by its number.
    pub fn number(mut self, number: u64) -> Self {
        self.number = Some(number);
        self
    }

    /// Takes only keys that begin like this, in any database.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Replaces keys that are there.
    pub fn overwrite(mut self) -> Self {
        self.overwrites = true;
        self
    }

    /// Sends the write-behind queue of the latest snapshot to the sources, even if this cluster took or loaded that snapshot.
    ///
    /// Use it after all owners of some keys were lost. Otherwise the sources already have those writes, and repeating them undoes
    /// what other applications have changed there since.
    pub fn replay_writes(mut self) -> Self {
        self.replays_writes = true;
        self
    }
}
