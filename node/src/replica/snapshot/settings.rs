//! User-facing snapshot settings.

use std::fmt;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rumour_transport::ClusterKey;

use super::SnapshotStorage;
use super::retention::Retention;

const KEPT: NonZeroUsize = NonZeroUsize::new(3).unwrap();

/// Where snapshots are stored and when they are taken. Pass it to
/// [`NodeBuilder::snapshots`](crate::NodeBuilder::snapshots).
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
    /// Stores snapshots in a folder, or under `s3://bucket/prefix` using the `AWS_*` variables and profile.
    /// Nodes may share the location or each have their own; two clusters must not share one. Requires the
    /// feature `objects`.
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
    /// [`Storage`](super::SnapshotError::Storage) if the location is invalid or the folder cannot be created.
    #[cfg(feature = "objects")]
    pub fn new(location: &str) -> Result<Self, super::SnapshotError> {
        let storage = super::object_storage::ObjectStorage::open(location);
        Ok(Self::in_storage(Arc::new(storage.map_err(super::SnapshotError::Storage)?)))
    }

    /// Stores snapshots in a custom storage, for the simulator. Not part of the public API.
    #[doc(hidden)]
    pub fn in_storage(storage: Arc<dyn SnapshotStorage>) -> Self {
        let retention = Retention { count: KEPT, age: Duration::ZERO };
        Self { storage, every: Some(Duration::from_secs(3600)), retention, key: None, at_stop: true }
    }

    /// Sets the time from the end of one snapshot to the beginning of the next. Zero disables scheduled
    /// snapshots. Default 1 h.
    pub fn every(mut self, interval: Duration) -> Self {
        self.every = Some(interval).filter(|interval| !interval.is_zero());
        self
    }

    /// Sets how many scheduled or requested snapshots are kept. Default 3.
    ///
    /// A snapshot taken at a stop does not displace them, and is kept while it is among this many newest
    /// snapshots of any kind. The storage needs room for twice this number plus one.
    pub fn keep(mut self, snapshots: NonZeroUsize) -> Self {
        self.retention.count = snapshots;
        self
    }

    /// Also keeps every snapshot that is younger than `age`, however many there are. By default only the number counts.
    pub fn keep_for(mut self, age: Duration) -> Self {
        self.retention.age = age;
        self
    }

    /// Encrypts new snapshots with `key`, which must be the same on every node. They cannot be read without
    /// it.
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

/// Selects the snapshot and the keys for [`Node::restore`](crate::Node::restore). By default it restores all
/// missing keys from the latest snapshot.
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

    /// Restores only keys with this prefix, in any database.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Replaces existing keys.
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
