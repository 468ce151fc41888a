//! Finds the foreign writes that only the logs have.

use std::sync::atomic::Ordering::SeqCst;

use rumour_crdt::Hlc;

use super::Fanout;
use crate::replica::outbox::{Buffer, LogRecord, Records};

/// A peer that has not acknowledged a write of this age needs records by key, which coalesce.
const BACKLOG_MS_MAX: u64 = 500;

impl Fanout {
    /// Returns the number of the present routing, if a write to `slot` is likely to reach all owners as it is: they
    /// are connected and keep up, and this node is not among them.
    pub(crate) fn routing_for_unstored(&self, slot: u16, now_ms: u64) -> Option<u64> {
        let queues = self.queues.read();
        let routing = queues.routing.as_ref().filter(|_| queues.requiring_copies == 0)?;
        let mut ready = 0;
        for (queue, is_owner) in routing.of(slot) {
            let oldest = Hlc::from_bits(queue.transit_from.load(SeqCst));
            (is_owner && oldest.millis() >= now_ms.saturating_sub(BACKLOG_MS_MAX)).then_some(())?;
            ready += 1;
        }
        (ready > 0 && ready == routing.copies(slot)).then_some(queues.routings)
    }

    /// Calls `run` while no write may stay unstored. Those that have begun are stored when they are appended.
    pub(crate) fn requiring_copies(&self, run: impl FnOnce()) {
        {
            let mut queues = self.queues.write();
            queues.requiring_copies += 1;
            queues.routings += 1;
        }
        run();
        self.queues.write().requiring_copies -= 1;
    }

    /// Prepares for the unstored records of a buffer that is about to be appended.
    #[inline]
    pub(super) fn note_unstored(&self, buffer: &Buffer) {
        if let Some((_, time)) = buffer.unstored {
            self.latest_unstored.fetch_max(time.bits(), SeqCst);
        }
    }

    /// Returns whether the routing has changed since the first unstored record of a buffer was written.
    pub(crate) fn has_rerouted(&self, buffer: &Buffer) -> bool {
        buffer.unstored.is_some_and(|(routing, _)| routing != self.queues.read().routings)
    }

    /// Returns whether a log may have an unstored record of `key`, which is in `slot`.
    pub(crate) fn may_have_unstored(&self, key: &[u8], slot: u16) -> bool {
        let latest = self.latest_unstored.load(SeqCst);
        if latest == 0 {
            return false;
        }
        let queues = self.queues.read();
        let mut holders = queues.routing.iter().flat_map(|routing| routing.of(slot));
        holders.any(|(queue, _)| queue.transit_from.load(SeqCst) <= latest && queue.outbox.lock().holds(key))
    }

    /// Calls `store` with each unstored record, once for each log that has it. When this returns, such calls on other
    /// threads have ended too.
    pub(crate) fn take_unstored(&self, store: &mut dyn FnMut(LogRecord<'_>)) {
        if self.latest_unstored.load(SeqCst) == 0 {
            return;
        }
        let _storing = self.storing.lock();
        let mut records = Vec::new();
        for queue in self.queues.read().by_node.values() {
            queue.outbox.lock().take_unstored(&mut records);
        }
        Records::new(0, &records).for_each(|(_, record)| store(record));
    }
}
