//! A write of one key that sends keyspace notifications while other commands run.
//!
//! Its slot is locked until its events are submitted, so they have the order of the key's writes. Expiry does not
//! pause: the old value has no near expiry, and if the new one expires at once, only the report of that waits.
//!
//! Events are derived from the key's state before and after the command. A write therefore takes the exclusive lock
//! instead if its key expires soon, or if a routed pipeline names the key twice.

use bytes::Bytes;

use crate::base::slot_locks::LockedSlots;
use crate::engine::{Engine, PinGuard};
use crate::replica::Replica;

struct NotifyingWrite<'a> {
    replica: &'a Replica,
    key: &'a [u8],
    /// An eviction by another thread would look like a delete by this command.
    pin: Option<PinGuard>,
}

/// Keeps this node's other writers away from a key. Returns `None` if the write needs the exclusive lock.
pub(super) fn lock_for_events<'a>(engine: &'a Engine, key: &[u8]) -> Option<LockedSlots<'a>> {
    engine.replica().lock_settled(&[key], |key| engine.replica().store.has_unqueued_change(key))
}

/// Begins a write at `now_ms` to a key whose slot is locked. Drop the guard once the events are submitted, and
/// before the slot is unlocked.
pub(super) fn begin_notifying_write<'a>(engine: &'a Engine, key: &'a [u8], now_ms: u64) -> impl Sized {
    let replica = engine.replica();
    let is_evictable = replica.store.is_evictable(key);
    let pin = is_evictable.then(|| PinGuard::new(replica, vec![Bytes::copy_from_slice(key)]));
    replica.signals.defer(key, now_ms.saturating_add(1)..now_ms.saturating_add(Replica::NEAR_EXPIRY_MS));
    NotifyingWrite { replica, key, pin }
}

impl Drop for NotifyingWrite<'_> {
    fn drop(&mut self) {
        self.replica.signals.resume(self.key);
        if let Some(pin) = self.pin.take() {
            drop(pin);
            self.replica.store.keep_within_limit();
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{Expiry, Stamp};

    use super::*;
    use crate::engine::testing::engines;
    use crate::replica::key_signals::Signal;

    #[test]
    fn near_expiry_of_a_value_or_field_needs_the_exclusive_lock() {
        let [replica] = engines();
        let engine = Engine::offline(replica.clone());
        replica.store.count_unqueued_changes();
        replica.signals.set_notifying(true);
        for (lifetime_ms, is_shared) in [(None, true), (Some(600_000), true), (Some(5_000), false)] {
            let end_ms = lifetime_ms.map(|lifetime_ms: u64| engine.now_ms() + lifetime_ms);
            engine.put_at(b"value", Some("1".into()), end_ms, replica.clock.mint(None));
            let put = engine.write(b"hash", |key| {
                key.map().expect("a map").put(b"field", Bytes::from("1"), end_ms);
            });
            put.expect("it serves");
            assert_eq!(lock_for_events(&engine, b"value").is_some(), is_shared);
            assert_eq!(lock_for_events(&engine, b"hash").is_some(), is_shared);
        }
    }

    #[test]
    fn only_the_expiry_of_the_written_value_waits_for_its_events() {
        let [replica] = engines();
        let engine = Engine::offline(replica.clone());
        let signals = &replica.signals;
        let expired = |at_ms| Signal::Expired(Expiry { at_ms: Some(at_ms), stamp: Stamp::ZERO });
        signals.set_notifying(true);

        let write = begin_notifying_write(&engine, b"key", 100);
        signals.push(b"key", expired(100));
        signals.push(b"other", expired(101));
        assert_eq!(signals.take().len(), 2);
        assert!(!signals.has_deferred(b"key"));

        signals.push(b"key", expired(101));
        assert!(signals.take().is_empty());
        assert!(signals.has_deferred(b"key"));
        drop(write);
        assert_eq!(signals.take(), [(Bytes::from("key"), expired(101))]);
    }
}
