//! The stream of keys, in a cluster with more nodes than copies.

use std::num::NonZeroU16;
use std::time::Duration;

use futures_util::TryStreamExt;
use rumour::Bytes;
use rumour_sim::Simulation;
use tokio::time::{sleep, timeout};

use crate::output_of;

/// These characters would be special in a pattern.
const PREFIX: &str = r"a*[b]?\:";

#[test]
fn every_node_lists_each_key_with_the_prefix_once() {
    let simulation = Simulation::new(1).replicas(NonZeroU16::new(2).unwrap()).configure(|_, node| node);
    output_of(simulation.run(|cluster| async move {
        // The members are admitted and the slots settle in this time.
        sleep(Duration::from_secs(20)).await;
        let cache = cluster.cache(0).unwrap();
        let mut expected = Vec::from_iter((0..2_500).map(|id| Bytes::from(format!("{PREFIX}{id:04}"))));
        for key in &expected {
            cache.set(key.clone(), "value").await.unwrap();
        }
        cache.set("axbx:1", "value").await.unwrap();
        cache.delete(expected.pop().unwrap()).await.unwrap();
        sleep(Duration::from_secs(2)).await;

        for node in 0..cluster.len() {
            let listing = cluster.cache(node).unwrap().keys(PREFIX).try_collect::<Vec<_>>();
            let mut keys = timeout(Duration::from_secs(5), listing).await.unwrap().unwrap();
            keys.sort();
            assert_eq!(keys, expected);
        }
        assert_eq!(cache.keys("absent:").try_next().await, Ok(None));

        cache.set("user:42", "1").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let users = cache.typed::<u32>("user:");
        assert_eq!(users.keys().try_collect::<Vec<_>>().await.unwrap(), ["42"]);
        cache.set("user:ada", "1").await.unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(users.keyed_by::<u64>().keys().try_collect::<Vec<_>>().await, Ok(vec![42]));
    }));
}
