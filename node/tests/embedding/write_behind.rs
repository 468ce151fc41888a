//! Write-behind in a cache with a memory limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use rumour::source::{BackingStore, BatchResult, Source, SourceError, Write, WriteMode, async_trait};
use rumour::{CacheError, NamespaceSettings};

use crate::shared::embedded::{eventually, single};

const MEMORY_BYTES: usize = 2_000_000;
const VALUE_BYTES: usize = 10_000;

struct Table {
    is_up: Arc<AtomicBool>,
}

#[async_trait]
impl BackingStore for Table {
    async fn load(&self, _key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        Ok(None)
    }

    async fn store_many(&self, writes: &[Write]) -> BatchResult {
        if self.is_up.load(SeqCst) {
            Ok(vec![Ok(()); writes.len()])
        } else {
            Err(SourceError::transient("down"))
        }
    }

    async fn check(&self, _mode: WriteMode) -> Result<(), SourceError> {
        Ok(())
    }
}

#[tokio::test]
async fn queued_writes_use_at_most_a_quarter_of_memory() {
    let is_up = Arc::new(AtomicBool::new(false));
    let source = Source::new(Table { is_up: is_up.clone() }).write_behind(Duration::ZERO);
    let node = single().namespace(NamespaceSettings::new("rows", "row:")).source("rows", source);
    let healthy = Source::new(Table { is_up: Arc::new(AtomicBool::new(true)) }).write_behind(Duration::ZERO);
    let node = node.namespace(NamespaceSettings::new("healthy", "healthy:")).source("healthy", healthy);
    let node = node.max_memory(MEMORY_BYTES as u64).start().await.unwrap();
    let (cache, value) = (node.cache(), Bytes::from(vec![b'v'; VALUE_BYTES]));
    let others: Vec<String> = (0..50).map(|number| format!("other:{number}")).collect();
    for key in &others {
        cache.set(key.clone(), value.clone()).await.unwrap();
    }

    let mut accepted = 0;
    for number in 0..2 * MEMORY_BYTES / VALUE_BYTES {
        match cache.set(format!("row:{number}"), value.clone()).await {
            Ok(_) => accepted += 1,
            Err(error) => assert!(matches!(error, CacheError::SourceBehind { .. }), "{error}"),
        }
    }
    assert!((22..=25).contains(&accepted), "two sources share the quarter: {accepted}");
    cache.set("healthy:1", value.clone()).await.unwrap();
    assert!(cache.get_many(others).await.unwrap().iter().all(Option::is_some));
    cache.set("row:0", "a waiting write can be replaced by one that is shorter").await.unwrap();

    is_up.store(true, SeqCst);
    eventually(async || node.status().sources["rows"].queued == 0).await;
    cache.set("row:later", value).await.unwrap();
}
