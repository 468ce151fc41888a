//! Clients that use the keys of the [`Workload`](super::Workload) through the Rust API and Redis connections.
//!
//! That workload calls a server's engine directly, so it is never routed or forwarded, loads nothing and reads no near
//! copy. These clients take those paths, also at workers. The ledger judges their writes like all others.

use super::collections::ELEMENTS;
use super::{Session, key_name};
use crate::harness::prelude::*;

const CLIENTS: usize = 3;
const PAUSE_MS_MAX: u64 = 120;
/// The number of keys that are read so often that nodes keep near copies of them.
const HOT_KEYS: usize = 6;
/// Maximum number of keys that one client writes only once. They stay until the end, and slow the checks down.
const NEW_KEYS_MAX: u64 = 100;

struct InterfaceUser {
    cluster: Cluster,
    number: usize,
    rng: SmallRng,
    settings: WorkloadSettings,
    loads: bool,
    values: u64,
    new_keys: u64,
}

/// Starts the clients, which run until their tasks are aborted. If `loads` is set, the nodes must load by default.
pub(crate) fn start_interface_clients(
    cluster: &Cluster,
    settings: WorkloadSettings,
    loads: bool,
) -> JoinSet<()> {
    let client = |number: usize| {
        let rng = cluster.world().rng(&format!("interface client {number}"));
        InterfaceUser { cluster: cluster.clone(), number, rng, settings, loads, values: 0, new_keys: 0 }
            .work()
    };
    (0..CLIENTS).map(client).collect()
}

/// Returns the keys that the clients read most.
pub(crate) fn hot_keys() -> Vec<String> {
    (0..HOT_KEYS).map(key_name).collect()
}

impl InterfaceUser {
    async fn work(mut self) {
        loop {
            sleep(self.rng.millis(1..=PAUSE_MS_MAX)).await;
            if self.cluster.clients_rest() {
                continue;
            }
            let Some(node) = self.draw_node() else { continue };
            let Some(cache) = self.cluster.client(node) else { continue };
            self.operate(node, &cache).await;
        }
    }

    /// Prefers workers, because the servers also have the clients of the workload.
    fn draw_node(&mut self) -> Option<usize> {
        let weight = |node: &usize| if self.cluster.is_worker(*node) { 3 } else { 1 };
        self.cluster.endpoints().choose_weighted(&mut self.rng, weight).ok().copied()
    }

    /// Runs one operation. Most results are ignored: any call may fail during a fault, and may then still take effect.
    async fn operate(&mut self, node: usize, cache: &Cache) {
        let session = &mut Session::draw(cache, Consistency::One, &mut self.rng);
        let keys = if self.rng.random() { HOT_KEYS } else { self.settings.keys };
        let key = key_name(self.rng.random_range(0..keys));
        let collection = self.rng.random_range(0..self.settings.collections.keys.max(1));
        let element = ELEMENTS[self.rng.random_range(0..ELEMENTS.len())];
        if self.rng.random_ratio(self.settings.flush_permille, 1000) {
            let _ = cache.flush().await;
            return;
        }
        match self.rng.random_range(0..100) {
            // No later write hides the loss of such a key.
            0..20 if self.new_keys < NEW_KEYS_MAX => {
                self.new_keys += 1;
                self.set(node, session, &format!("once-{}-{}", self.number, self.new_keys)).await;
            }
            0..35 => self.set(node, session, &key).await,
            35..43 => drop(session.delete(&key).await),
            43..47 => drop(session.expire(&key, self.draw_ttl()).await),
            47..55 => drop(session.add(&format!("+string-{collection}"), 1).await),
            55..60 => drop(session.insert(&format!("+set-{collection}"), element).await),
            60..63 => drop(session.remove(&format!("+set-{collection}"), element).await),
            63..78 if self.loads => self.load(cache, &key).await,
            _ => self.read(node, session, &key).await,
        }
    }

    fn draw_ttl(&mut self) -> Duration {
        self.rng.millis(1..=self.settings.ttl_ms_max)
    }

    /// Returns a unique value for a key.
    fn issue(&mut self, key: &str) -> String {
        self.values += 1;
        let text = format!("interface client {} value {}", self.number, self.values);
        self.cluster.ledger().lock().issue(key.as_bytes(), &Bytes::from(text.clone()));
        text
    }

    async fn set(&mut self, node: usize, session: &mut Session, key: &str) {
        let value = self.issue(key);
        if session.set(key, &value, &[]).await.is_ok() && self.cluster.is_worker(node) {
            self.cluster.ledger().lock().answer(key.as_bytes(), &value.into());
            self.cluster.exercise(Feature::Workers);
        }
    }

    /// Reads a key several times. The last reads are not routed, so that a near copy may answer them.
    async fn read(&self, node: usize, session: &mut Session, key: &str) {
        self.check_value(key, session.get(key).await.ok().flatten());
        let Some(cache) = self.cluster.cache(node) else { return };
        for _ in 0..2 {
            self.check_value(key, cache.get(key).await.ok().flatten());
        }
    }

    async fn load(&mut self, cache: &Cache, key: &str) {
        let value = Bytes::from(self.issue(key));
        let ttl = self.draw_ttl();
        let duration = self.rng.millis(0..300);
        let cluster = &self.cluster;
        let load = async || {
            sleep(duration).await;
            cluster.exercise(Feature::Loading);
            Ok::<_, &str>(Loaded::from(value.clone()).ttl(ttl))
        };
        let shown = cache.get_with(key.to_owned(), load).await;
        self.check_value(key, shown.ok().flatten());
    }

    fn check_value(&self, key: &str, shown: Option<Bytes>) {
        let Some(value) = shown else { return };
        if !self.cluster.ledger().lock().is_issued(key.as_bytes(), &value) {
            self.cluster.violation("a read returns a value of its key", format!("{key}: {value:?}"));
        }
    }
}
