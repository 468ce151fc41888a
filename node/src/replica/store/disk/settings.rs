//! The settings of the disk tier.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use super::{DiskStorage, DiskTier};

const WRITE_RATE: u64 = 100_000_000;
/// The minimum size of a folder. It leaves room for the largest record, 9 MiB.
pub(super) const SIZE_BYTES_MIN: u64 = 16_000_000;

/// Settings for the disk tier, which stores evicted keys. Pass them to
/// [`NodeBuilder::disk`](crate::NodeBuilder::disk).
///
/// ```
/// use rumour::disk::DiskSettings;
///
/// let disk = DiskSettings::new("/var/cache/rumour", 20_000_000_000);
/// let node = rumour::Node::builder().max_memory(512_000_000).disk(disk);
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct DiskSettings {
    place: Place,
    max_bytes: u64,
    write_rate: u64,
}

#[derive(Clone)]
enum Place {
    Folder(PathBuf),
    Given(Arc<dyn DiskStorage>),
}

impl DiskSettings {
    /// Creates settings that store at most `max_bytes` in `folder`. The minimum is 16 MB. The folder is
    /// created if it is missing, and no other node may use it.
    pub fn new(folder: impl Into<PathBuf>, max_bytes: u64) -> Self {
        Self { place: Place::Folder(folder.into()), max_bytes, write_rate: WRITE_RATE }
    }

    /// Creates settings that use a custom storage, for the simulator. Not part of the public API.
    #[doc(hidden)]
    pub fn in_storage(storage: Arc<dyn DiskStorage>) -> Self {
        Self { place: Place::Given(storage), max_bytes: 0, write_rate: WRITE_RATE }
    }

    /// Sets the maximum write rate in bytes per second, averaged over a minute, to limit flash wear. Keys
    /// beyond that rate are dropped, starting with keys that were never used. The default is 100,000,000.
    pub fn write_rate(mut self, bytes_a_second: u64) -> Self {
        self.write_rate = bytes_a_second;
        self
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        match self.place {
            Place::Folder(_) => check_folder_size(self.max_bytes),
            Place::Given(_) => Ok(()),
        }
    }

    pub(crate) async fn open(&self) -> Result<DiskTier, String> {
        let storage = match &self.place {
            Place::Given(storage) => storage.clone(),
            #[cfg(not(unix))]
            Place::Folder(_) => return Err("the disk tier needs a Unix system".to_owned()),
            #[cfg(unix)]
            Place::Folder(folder) => Arc::new(
                super::DiskFolder::open(folder, self.max_bytes).await.map_err(|error| error.to_string())?,
            ),
        };
        Ok(DiskTier::new(storage, self.max_bytes, self.write_rate))
    }
}

pub(super) fn check_folder_size(bytes: u64) -> Result<(), String> {
    if bytes < SIZE_BYTES_MIN {
        let megabytes = SIZE_BYTES_MIN / 1_000_000;
        return Err(format!("{bytes} bytes is too small for the disk tier: give it {megabytes} MB or more"));
    }
    Ok(())
}

impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(folder) => folder.fmt(f),
            Self::Given(_) => f.write_str("Given"),
        }
    }
}
