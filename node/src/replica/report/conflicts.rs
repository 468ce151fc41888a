//! Counts conflicts (concurrent writes of which one lost) by namespace and reports them as events.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{ActorId, Conflict, Merged, Side, Written};
use rumour_transport::NodeId;
use tokio::sync::broadcast;

use crate::base::lock_order::Mutex;
use crate::replica::namespace::Namespaces;
use crate::replica::report::events::{ConflictReport, ConflictSide, Event, Events};

/// Maximum number of incarnations whose node names are remembered. Beyond it, the incarnation with the lowest
/// number is forgotten, and its writes are reported without a name.
const WRITERS_LIMIT: usize = 4096;
/// The time within which a write reaches the owners of its key, unless the network is partitioned or slow.
const PROPAGATION_MS: u64 = 500;

/// Counts conflicts and sends them to event subscribers.
pub(crate) struct ConflictLog {
    namespaces: Arc<Namespaces>,
    counts: Mutex<BTreeMap<Arc<str>, u64>>,
    writers: Mutex<BTreeMap<ActorId, NodeId>>,
    events: broadcast::Sender<Event>,
}

impl ConflictLog {
    pub(crate) fn new(namespaces: Arc<Namespaces>, events: broadcast::Sender<Event>) -> Self {
        Self { namespaces, counts: Mutex::default(), writers: Mutex::default(), events }
    }

    /// Records the node name of an incarnation, so that reports can attribute its writes.
    pub(crate) fn record_writer_name(&self, actor: ActorId, node: &NodeId) {
        let mut writers = self.writers.lock();
        if writers.insert(actor, node.clone()).is_none() && writers.len() > WRITERS_LIMIT {
            writers.pop_first();
        }
    }

    /// Returns the node name of an incarnation, if it is known.
    pub(crate) fn writer(&self, actor: ActorId) -> Option<NodeId> {
        self.writers.lock().get(&actor).cloned()
    }

    /// Counts the conflicts of a merge and sends their events.
    pub(crate) fn record(&self, key: &[u8], merged: &Merged) {
        if merged.conflicts == 0 {
            return;
        }
        let namespace = self.namespaces.now().of(key);
        *self.counts.lock().entry(namespace.clone()).or_default() += merged.conflicts as u64;
        if self.events.receiver_count() == 0 {
            return;
        }
        for conflict in &merged.described {
            let report = self.report(namespace.clone(), key, conflict);
            // Sending fails if the last subscriber has just been dropped.
            let _ = self.events.send(Event::Conflict(Arc::new(report)));
        }
    }

    fn report(&self, namespace: Arc<str>, key: &[u8], conflict: &Conflict) -> ConflictReport {
        let side = |side: &Side| ConflictSide {
            stamp: side.stamp,
            node: self.writer(side.stamp.actor),
            written: side.written.clone(),
        };
        ConflictReport {
            namespace,
            key: Bytes::copy_from_slice(key),
            element: conflict.element.as_deref().map(Bytes::copy_from_slice),
            losing: side(&conflict.losing),
            winning: side(&conflict.winning),
        }
    }

    /// Returns the number of conflicts so far, by namespace.
    pub(crate) fn counts(&self) -> BTreeMap<String, u64> {
        self.counts.lock().iter().map(|(name, count)| (name.to_string(), *count)).collect()
    }

    /// Subscribes to all future events.
    pub(crate) fn events(&self) -> Events {
        Events::new(self.events.subscribe())
    }
}

/// Returns the writer of the new value if an apparent conflict may be a plain overwrite: the old value had
/// had time to reach the owners, and the new value arrived promptly. It is then a real conflict only if that
/// writer held the key and could have seen the old value.
pub(crate) fn overwriter(merged: &Merged, now_ms: u64) -> Option<ActorId> {
    let [Conflict { element: None, losing, winning }] = &merged.described[..] else { return None };
    let old_ms = losing.stamp.time.millis();
    let new_ms = winning.stamp.time.millis();
    let has_spread =
        new_ms.saturating_sub(old_ms) > PROPAGATION_MS && now_ms.saturating_sub(new_ms) <= PROPAGATION_MS;
    // Only plain sets can be blind. A write that depends on the current value fetches the key first.
    let is_set = !merged.overtaken && matches!(winning.written, Written::Value(_));
    (has_spread && is_set).then_some(winning.stamp.actor)
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{Entry, Minter};

    use super::*;
    use crate::base::database::database_prefix;
    use crate::replica::namespace::Namespace;

    #[test]
    fn overwrite_is_distinguished_from_concurrent_writes() {
        let (mut here, mut there) = (Minter::new(ActorId::new(1)), Minter::new(ActorId::new(2)));
        let old = Entry::value("old".into(), None, here.mint(10_000, None), None);
        let mut written_at = |ms| {
            let new = Entry::value("new".into(), None, there.mint(ms, None), None);
            (old.clone().merge(&new), new.clone().merge(&old))
        };
        let (at_once, _) = written_at(10_000 + PROPAGATION_MS);
        assert_eq!(
            overwriter(&at_once, 10_000 + PROPAGATION_MS),
            None,
            "the old value may not have been there yet"
        );
        let (later, arrived_last) = written_at(20_000);
        assert_eq!(overwriter(&later, 20_000 + PROPAGATION_MS), Some(ActorId::new(2)));
        assert_eq!(overwriter(&later, 20_001 + PROPAGATION_MS), None, "the network was cut or slow");
        assert_eq!(overwriter(&arrived_last, 20_000), None, "the old value was on its way for long");
    }

    #[tokio::test]
    async fn conflict_is_counted_and_reported_with_values_and_nodes() {
        let expiry = rumour_crdt::ExpiryPolicy::default();
        let (read, write) = Default::default();
        let users = Namespace { name: "users".into(), prefix: "user:".into(), expiry, read, write };
        let log = ConflictLog::new(Arc::new(Namespaces::new(&[users.into()])), broadcast::channel(4).0);
        log.record_writer_name(ActorId::new(1), &"a".parse().expect("a name"));
        let (mut here, mut there) = (Minter::new(ActorId::new(1)), Minter::new(ActorId::new(2)));
        let mut entry = Entry::value("old\n".into(), None, here.mint(1, None), None);
        let other = Entry::value("new".into(), None, there.mint(2, None), None);
        let merged = entry.merge(&other);
        log.record(b"nobody listens", &merged);
        let mut events = log.events();
        log.record(b"user:1", &merged);
        assert_eq!(log.counts(), BTreeMap::from([("default".into(), 1), ("users".into(), 1)]));
        let Some(Event::Conflict(report)) = events.next().await else { panic!("a conflict") };
        let json = serde_json::to_value(&*report).expect("it is plain data");
        assert_eq!(json["key"], "user:1");
        assert_eq!(json["losing"]["written"]["value"], "old\\n");
        assert_eq!(
            (&json["losing"]["node"], &json["winning"]["node"]),
            (&"a".into(), &None::<String>.into())
        );
        assert_eq!(report.winning.written, Written::Value("new".into()));
        log.record(&[&database_prefix(3)[..], b"user:2"].concat(), &merged);
        let Some(Event::Conflict(report)) = events.next().await else { panic!("a conflict") };
        let json = serde_json::to_value(&*report).expect("it is plain data");
        assert_eq!((&json["database"], &json["key"]), (&3.into(), &"user:2".into()));
    }
}
