//! A simulated disk that can be slow or full, and that can lose, tear and delay writes.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;
use rumour::disk::DiskStorage;
use rumour::snapshot::SnapshotStorage;
use tokio::time::{Instant, sleep};

/// A fault that affects a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WriteFault {
    /// The write is refused.
    Full,
    /// The write reports an error, but takes effect up to a few seconds later.
    Late,
    /// The write reports success, but stores nothing.
    Lost,
    /// The write reports success, but part of the data is zeroed.
    Torn,
}

impl WriteFault {
    pub(crate) const ALL: [Self; 4] = [Self::Full, Self::Late, Self::Lost, Self::Torn];
}

/// A simulated disk. Cheap to clone; all clones are the same disk.
#[derive(Clone)]
pub(crate) struct SimDisk(Arc<Mutex<State>>);

struct State {
    rng: SmallRng,
    /// The contents of each file, and the time at which it becomes visible.
    files: BTreeMap<String, (Bytes, Instant)>,
    latency_ms_max: u64,
    /// The fault that affects one write in four.
    fault: Option<WriteFault>,
    has_lied: bool,
}

impl SimDisk {
    pub(crate) fn new(rng: SmallRng, latency_ms_max: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            rng,
            files: BTreeMap::new(),
            latency_ms_max,
            fault: None,
            has_lied: false,
        })))
    }

    pub(crate) fn set_fault(&self, fault: Option<WriteFault>) {
        self.0.lock().fault = fault;
    }

    pub(crate) fn set_latency(&self, ms_max: u64) {
        self.0.lock().latency_ms_max = ms_max;
    }

    /// Deletes all files.
    pub(crate) fn clear(&self) {
        self.0.lock().files.clear();
    }

    /// Returns whether the disk has lost or torn a write.
    pub(crate) fn has_lied(&self) -> bool {
        self.0.lock().has_lied
    }

    pub(crate) fn files(&self) -> BTreeMap<String, Bytes> {
        let state = self.0.lock();
        let there = state.files.iter().filter(|(_, (_, since))| *since <= Instant::now());
        there.map(|(name, (bytes, _))| (name.clone(), bytes.clone())).collect()
    }

    async fn seek(&self) {
        let latency_ms = {
            let State { rng, latency_ms_max, .. } = &mut *self.0.lock();
            rng.random_range(0..=*latency_ms_max)
        };
        sleep(Duration::from_millis(latency_ms)).await;
    }

    fn get(&self, name: &str) -> Option<Bytes> {
        self.0
            .lock()
            .files
            .get(name)
            .filter(|(_, since)| *since <= Instant::now())
            .map(|(bytes, _)| bytes.clone())
    }

    fn put(&self, name: String, bytes: Bytes) -> io::Result<()> {
        let (State { rng, files, fault, has_lied, .. }, now) = (&mut *self.0.lock(), Instant::now());
        match fault.filter(|_| rng.random_ratio(1, 4)) {
            None => _ = files.insert(name, (bytes, now)),
            Some(WriteFault::Full) => return Err(ErrorKind::StorageFull.into()),
            Some(WriteFault::Late) => {
                files.insert(name, (bytes, now + Duration::from_millis(rng.random_range(0..5_000))));
                return Err(ErrorKind::TimedOut.into());
            }
            Some(WriteFault::Lost) => *has_lied = true,
            Some(WriteFault::Torn) => {
                let mut torn = bytes.to_vec();
                let from = rng.random_range(0..torn.len());
                torn[from..rng.random_range(from..bytes.len()) + 1].fill(0);
                files.insert(name, (torn.into(), now));
                *has_lied = true;
            }
        }
        Ok(())
    }
}

impl fmt::Display for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("disk")
    }
}

#[async_trait]
impl SnapshotStorage for SimDisk {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        self.seek().await;
        match self.get(name) {
            Some(_) => Err(ErrorKind::AlreadyExists.into()),
            None => self.put(name.to_owned(), bytes),
        }
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.seek().await;
        let (file, range) = (self.get(name).ok_or(ErrorKind::NotFound)?, range.unwrap_or(0..u64::MAX));
        let [start, end] = [range.start, range.end].map(|at| at.min(file.len() as u64) as usize);
        Ok(file.slice(start..end))
    }

    async fn list(&self) -> io::Result<Vec<String>> {
        self.seek().await;
        Ok(self.files().into_keys().collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.remove_folder(name).await
    }

    async fn remove_folder(&self, folder: &str) -> io::Result<()> {
        self.seek().await;
        self.0.lock().files.retain(|name, (_, since)| !name.starts_with(folder) || *since > Instant::now());
        Ok(())
    }
}

#[async_trait]
impl DiskStorage for SimDisk {
    async fn write(&self, records: Vec<(u64, Bytes)>) -> io::Result<()> {
        self.seek().await;
        records.into_iter().try_for_each(|(number, bytes)| self.put(number.to_string(), bytes))
    }

    async fn read(&self, number: u64, _: bool) -> io::Result<Option<Bytes>> {
        self.seek().await;
        Ok(self.get(&number.to_string()))
    }

    fn contains(&self, number: u64) -> bool {
        self.get(&number.to_string()).is_some()
    }

    fn records(&self) -> usize {
        self.0.lock().files.len()
    }

    fn remove(&self, number: u64) {
        self.0.lock().files.remove(&number.to_string());
    }
}
