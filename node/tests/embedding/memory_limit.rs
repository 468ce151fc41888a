//! Tests of the default memory limit of an embedded node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use rumour::NodeBuilder;
use rumour::internals::Environment;

use super::eventually;

#[tokio::test]
async fn limit_is_a_quarter_of_the_container_and_follows_its_size() {
    let container = Arc::new(AtomicU64::new(800_000_000));
    let size = Arc::clone(&container);
    let environment =
        Environment { memory: Arc::new(move || Some(size.load(Relaxed))), ..Environment::default() };
    let node = NodeBuilder::local().environment(environment).start().await.unwrap();
    let memory = || node.status().memory;
    assert_eq!(memory().max_bytes, 200_000_000);
    for key in 0..200 {
        node.cache().set(key.to_string(), vec![0; 100_000]).await.unwrap();
    }
    assert_eq!(memory().evicted, 0);

    container.store(80_000_000, Relaxed);

    eventually(async || memory().max_bytes == 10_000_000).await;
    eventually(async || (9_000_000..=10_000_000).contains(&memory().used_bytes)).await;
}
