//! Checks that healthy nodes serve clients correctly.

use std::time::Duration;

use bytes::Bytes;
use rumour::Consistency;
use rumour::internals::SetOptions;
use tokio::time::sleep;

use super::{Cluster, node_name};

impl Cluster {
    /// Checks that a write and a delete on each node reach all other nodes within `within`. That time is too
    /// short for sync, so this tests replication. Call it only on a healthy cluster.
    pub async fn check_replication(&self, within: Duration) {
        let running = self.running();
        let key = |node: usize| format!("from {}", node_name(node)).into_bytes();
        for &node in &running {
            let (key, value) = (key(node), Bytes::from(format!("{} was here", node_name(node))));
            self.ledger().lock().issue(&key, &value);
            let written = self.engine(node).map(|engine| engine.set(&key, value, SetOptions::default()));
            if !matches!(written, Some(Ok(_))) {
                self.violation("a healthy node accepts writes", format!("{}: {written:?}", node_name(node)));
            }
        }
        self.check_everywhere(&running, within, true, key).await;
        // Each node deletes what its neighbour wrote.
        for (&node, &neighbour) in running.iter().zip(running.iter().cycle().skip(1)) {
            if let Some(engine) = self.engine(node) {
                // The writes above have already checked that this node accepts writes.
                let _ = engine.delete(&key(neighbour));
            }
        }
        self.check_everywhere(&running, within, false, key).await;
    }

    async fn check_everywhere(
        &self,
        running: &[usize],
        within: Duration,
        there: bool,
        key: impl Fn(usize) -> Vec<u8>,
    ) {
        sleep(within).await;
        for at in self.all_running() {
            let Some(cache) = self.cache(at) else { continue };
            let mut missing = Vec::new();
            for &node in running {
                let shown = cache.get(key(node)).await;
                if !shown.is_ok_and(|shown| shown.is_some() == there) {
                    missing.push(node_name(node));
                }
            }
            if !missing.is_empty() {
                let detail = format!("{} lacks the writes made at {missing:?}", node_name(at));
                self.violation("replication reaches every node", detail);
            }
        }
    }

    /// Checks that a quorum write succeeds on each node, and that a quorum read on the next node returns it.
    /// Call it only on a healthy cluster.
    pub async fn check_quorums(&self) {
        let running = self.all_running();
        for (&node, &neighbour) in running.iter().zip(running.iter().cycle().skip(1)) {
            let (Some(writer), Some(reader)) = (self.cache(node), self.cache(neighbour)) else { continue };
            let key = format!("agreed with {}", node_name(node));
            let value = Bytes::from(format!("{} agreed", node_name(node)));
            self.ledger().lock().issue(key.as_bytes(), &value);
            let written = writer.with(Consistency::Quorum).set(key.clone(), value.clone()).await;
            let read = reader.with(Consistency::Quorum).get(key).await;
            if written.is_err() || read != Ok(Some(value)) {
                let detail = format!(
                    "written at {}: {written:?}, read at {}: {read:?}",
                    node_name(node),
                    node_name(neighbour)
                );
                self.violation("healthy nodes reach quorums", detail);
            }
        }
    }
}
