//! A snapshot location in memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rumour::snapshot::SnapshotStorage;

#[derive(Default)]
pub(crate) struct MemoryStorage(Mutex<BTreeMap<String, Bytes>>);

impl fmt::Display for MemoryStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

#[async_trait]
impl SnapshotStorage for MemoryStorage {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let mut files = self.0.lock();
        if files.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        files.insert(name.to_owned(), bytes);
        Ok(())
    }

    async fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let file = self.0.lock().get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        let range = range.unwrap_or(0..u64::MAX);
        let within = |offset: u64| offset.min(file.len() as u64) as usize;
        Ok(file.slice(within(range.start)..within(range.end)))
    }

    async fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().keys().cloned().collect())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.0.lock().remove(name);
        Ok(())
    }

    async fn remove_folder(&self, folder: &str) -> io::Result<()> {
        self.0.lock().retain(|name, _| name.split('/').next() != Some(folder));
        Ok(())
    }
}
