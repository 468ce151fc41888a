//! Moves queued keys into batches, and back into the queue if a batch is not acknowledged.

use bytes::Bytes;

use super::{Acknowledged, BATCH_KEYS_LIMIT, BUSY_BATCH_KEYS, Change, Flight, Outbox, Pushed};

impl Outbox {
    /// Starts the next batch with at most `limit` keys from the front of the queue. Returns the batch number
    /// and the keys, or `None` if there is nothing to send. The keys count as in flight from now on, so their
    /// entries must be read after this call.
    pub(crate) fn next_batch(&mut self, link: u64, limit: usize) -> Option<(u64, Vec<(Bytes, Change)>)> {
        if link != self.link || self.waiting.is_empty() && !self.announce {
            return None;
        }
        self.announce = false;
        let batch = self.next_batch;
        self.next_batch += 1;
        self.in_flight.push_back(Flight::new(batch));
        let keys = self.add_to_batch(link, batch, limit);
        self.is_busy = keys.len() >= BUSY_BATCH_KEYS;
        Some((batch, keys))
    }

    /// Moves at most `limit` queued keys into the latest batch and returns them. Returns no keys if the queue
    /// is empty or `link` has been replaced.
    pub(crate) fn add_to_batch(&mut self, link: u64, batch: u64, limit: usize) -> Vec<(Bytes, Change)> {
        let flight = self.in_flight.back_mut().filter(|flight| link == self.link && flight.batch == batch);
        let Some(flight) = flight else { return Vec::new() };
        let mut added = Vec::with_capacity(limit.min(self.waiting.len()));
        while added.len() < limit
            && let Some(item) = self.waiting.pop_front()
        {
            added.push(item);
        }
        flight.add(&added);
        self.waiters.board(&added, batch);
        added
    }

    /// Requeues the last `keys` keys of the latest batch, which did not fit in it.
    pub(crate) fn take_from_batch(&mut self, link: u64, batch: u64, keys: usize) {
        if let Some(flight) =
            self.in_flight.back_mut().filter(|flight| link == self.link && flight.batch == batch)
        {
            let left_out = flight.take(keys);
            self.waiters.alight(&left_out, batch);
            self.requeue(left_out);
        }
    }

    /// Requeues `keys` of the oldest batch as whole keys, with their waiters, because the peer could not
    /// apply their deltas.
    pub(crate) fn send_whole(&mut self, link: u64, keys: &[Bytes]) {
        let flight = self.in_flight.front_mut().filter(|_| link == self.link);
        let mut keys = flight.map(|flight| flight.remove(keys)).unwrap_or_default();
        for (_, change) in &mut keys {
            self.bytes -= std::mem::replace(change, Change::Whole).heap_bytes();
        }
        if !keys.is_empty() {
            self.waiters.rewind(&keys);
            self.requeue(keys);
            self.mark_reordered();
        }
    }

    /// Marks `batch` as acknowledged and returns its contents. Returns `None` if it is not the oldest batch
    /// in flight.
    pub(crate) fn acknowledge(&mut self, link: u64, batch: u64) -> Option<Acknowledged> {
        if link != self.link || self.in_flight.front()?.batch != batch {
            return None;
        }
        let flight = self.in_flight.pop_front()?;
        self.bytes -= flight.bytes();
        self.lag.acknowledge(flight.keys.len());
        self.confirmed.acknowledge(flight.keys.len());
        self.delivery.acknowledged.acknowledge(flight.keys.len());
        let mut trackers = Vec::new();
        if !self.waiters.is_empty() {
            for (key, _) in &flight.keys {
                self.waiters.take(key, batch, |slot, tracker| trackers.push((slot, tracker)));
            }
        }
        Some(Acknowledged { keys: flight.keys, trackers })
    }

    /// Keeps the marks from passing a write that the peer may miss. For a write that the peer has refused, call it
    /// before the batch is [acknowledged](Self::acknowledge).
    pub(crate) fn interrupt_marks(&mut self) {
        self.confirmed.reorder();
        self.delivery.interrupt();
    }

    /// Returns whether enough keys are queued to fill a batch.
    pub(crate) fn fills_batch(&self) -> bool {
        self.waiting.len() >= BATCH_KEYS_LIMIT
    }

    /// Returns whether the sender must be woken for the key just pushed. Otherwise the sender finds the key
    /// when it polls for the next batch, which it does after each response.
    pub(crate) fn wakes(&mut self, pushed: Pushed) -> bool {
        let is_awaited = self.gathering && !self.waiters.is_empty();
        self.gathering &= !is_awaited;
        let is_next = self.waiting.len() == 1 || self.waiting.len() == BATCH_KEYS_LIMIT;
        is_awaited || pushed == Pushed::Queued && is_next
    }

    /// Returns whether the next batch may be delayed to collect more keys: the write rate is high, the batch
    /// is not full, and no acknowledgement is awaited. [`wakes`](Self::wakes) reports to the writer when that
    /// changes.
    pub(crate) fn gathers(&mut self) -> bool {
        self.gathering =
            self.is_busy && !self.waiting.is_empty() && !self.fills_batch() && self.waiters.is_empty();
        self.gathering
    }

    /// Returns the keys of the most recently started batch.
    pub(crate) fn latest_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.in_flight.back().into_iter().flat_map(|flight| &flight.keys).map(|(key, _)| key)
    }

    /// Returns the number of batches sent and not yet acknowledged.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Moves all in-flight keys back to the front of the queue. Sending twice is harmless because merging is
    /// idempotent.
    pub(super) fn put_back(&mut self) {
        while let Some(flight) = self.in_flight.pop_back() {
            self.requeue(flight.keys);
        }
        // A lost batch may have been the one that carried the watermark.
        self.announce = true;
    }

    /// Puts keys that were in flight back in front of the queue.
    fn requeue(&mut self, keys: Vec<(Bytes, Change)>) {
        let mut falls_behind = false;
        for (key, mut change) in keys.into_iter().rev() {
            self.bytes -= key.len() + change.heap_bytes();
            change.discard_encoded();
            if let Some(waiting) = self.waiting.get_mut(&key) {
                self.bytes -= waiting.heap_bytes();
                change.join(waiting);
                self.bytes += change.heap_bytes();
                *waiting = change;
                falls_behind = true;
            } else {
                self.bytes += key.len() + change.heap_bytes();
                self.waiting.push_front(key, change);
            }
        }
        if falls_behind {
            self.mark_reordered();
        }
    }

    /// Records that an earlier write is now queued behind later ones, so their acknowledgements no longer
    /// cover it.
    fn mark_reordered(&mut self) {
        self.confirmed.postpone(self.len());
        self.delivery.acknowledged.postpone(self.len());
        if let Some(last) = self.waiting.last() {
            self.waiters.await_last(last);
        }
    }
}
