//! Two releases of a service, whose typed values have different versions, in a rollout and after a rollback.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use rumour::{Cache, NamespaceSettings, TypedCache};
use rumour_sim::Simulation;
use tokio::time::sleep;

use crate::determinism::WALL_BUDGET;

const SECOND: Duration = Duration::from_secs(1);

/// A release without migrations, so that neither can read the other's values.
struct Release {
    version: u32,
    handles: Vec<TypedCache<u32>>,
    queries: AtomicU32,
}

impl Release {
    fn new(caches: &[Cache], version: u32) -> Self {
        let handles = caches.iter().map(|cache| cache.typed("user:").version(version)).collect();
        Self { version, handles, queries: AtomicU32::new(0) }
    }

    /// Reads the key at every node while the database has `row`. Returns the number of queries.
    async fn read(&self, row: u32) -> u32 {
        let query = async || {
            self.queries.fetch_add(1, Relaxed);
            Ok::<_, String>(row)
        };
        let tag = format!("tag of {}", self.version);
        for handle in &self.handles {
            sleep(SECOND / 10).await;
            let value = handle.get_with_options("1", query, |loaded, _| loaded.tags([&tag])).await;
            assert_eq!(value, Ok(Some(row)), "version {}", self.version);
        }
        self.queries.swap(0, Relaxed)
    }
}

fn simulation(nodes: usize) -> Simulation {
    let users = || NamespaceSettings::new("users", "user:").load_within(SECOND);
    Simulation::new(1).nodes(nodes).wall_budget(WALL_BUDGET).configure(move |_, node| node.namespace(users()))
}

#[test]
fn both_releases_hit_during_a_rollout_and_see_every_invalidation() {
    simulation(4).test(async |cluster| {
        let caches = Vec::from_iter((0..4).map(|node| cluster.cache(node).unwrap()));
        let old = Release::new(&caches, 1);
        let new = Release::new(&caches, 2);
        for row in 0..5 {
            match row {
                1 => drop(old.handles[0].delete("1").await.unwrap()),
                2 => drop(new.handles[1].delete("1").await.unwrap()),
                3 => drop(new.handles[2].set("1", &7).unwrap().await.unwrap()),
                _ => caches[3].invalidate_tag("tag of 1").await.unwrap(),
            }
            sleep(SECOND).await;
            // Only the old release sees the column that changes.
            assert!(new.read(7).await <= 1);
            assert_eq!(old.read(row).await, 1);
            assert_eq!(new.read(7).await + old.read(row).await, 0);
            assert_eq!(old.handles[0].get("1").await, Ok(Some(row)));
            assert_eq!(old.handles[1].get_many(["1", "2"]).await, Ok(vec![Some(row), None]));
        }
    });
}

#[test]
fn rollback_keeps_its_hits_and_leaves_only_the_old_value() {
    simulation(1).test(async |cluster| {
        let caches = [cluster.cache(0).unwrap()];
        let old = Release::new(&caches, 0);
        Release::new(&caches, 1).read(7).await;
        let mut queries = 0;
        for _ in 0..50 {
            queries += old.read(7).await;
            sleep(7 * SECOND).await;
        }
        assert_eq!(queries, 2);
        assert_eq!(caches[0].get("user:1").await, Ok(Some("7".into())));
        assert_eq!(cluster.engine(0).unwrap().len(), 1);
    });
}
