//! The receipts that a node keeps, and the rule for which of them may still be given to a client.
//!
//! A receipt is void if another node has taken over since the job was sent, and did not have the receipt then. That
//! node may have popped the same element or granted the same lock.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::lanes::JobId;
use crate::cluster::slot_set::SlotSet;

/// How long a receipt is kept.
const KEPT_FOR: Duration = Duration::from_secs(30);
/// How long a takeover is remembered. A job's sender has asked for its receipt by then.
const TAKEOVER_KEPT_FOR: Duration = Duration::from_secs(60);
const TAKEOVERS_LIMIT: usize = 256;
/// The size of all receipts at which the oldest are dropped. They fit into one message.
const BYTES_LIMIT: usize = 12 * 1024 * 1024;

/// The replies to consecutive commands of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) id: JobId,
    /// The index of the first of these commands in the job.
    pub(crate) first: u32,
    /// The slots in which the holder has the commands' changes. Empty if every member owns every slot.
    pub(crate) slots: Vec<u16>,
    pub(crate) replies: Bytes,
    /// Whether the commands have published messages. Those are not in the log, and follow it.
    pub(crate) has_messages: bool,
}

/// Asks for the receipt that may have the reply to one command of a job.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ReceiptQuery {
    pub(super) id: JobId,
    pub(super) index: u32,
    /// A time before the job was sent.
    pub(super) sent: Hlc,
}

/// What a member passes to a claimant.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PassedReceipts {
    receipts: Vec<Kept>,
    /// The member's own takeovers.
    takeovers: Vec<Takeover>,
}

/// The moment at which a node began to lead slots, or claimed them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Takeover {
    pub(super) incarnation: u64,
    pub(super) time: Hlc,
    pub(super) slots: SlotSet,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Kept {
    receipt: Receipt,
    /// The incarnation that executed the job.
    writer: u64,
    /// The times of the takeovers that included this receipt.
    included_in: Vec<Hlc>,
}

/// The receipts of a lane's latest job.
struct Lane {
    received: Instant,
    parts: Vec<Kept>,
}

#[derive(Default)]
pub(super) struct ReceiptTable {
    lanes: BTreeMap<(u64, u32), Lane>,
    bytes: usize,
    /// Each takeover, with when this node learnt of it.
    takeovers: Vec<(Takeover, Instant)>,
    /// The time of the latest takeover that was forgotten.
    forgotten: Hlc,
}

impl Kept {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.receipt.replies.len() + size_of_val(&self.receipt.slots[..])
    }
}

impl Lane {
    fn bytes(&self) -> usize {
        self.parts.iter().map(Kept::bytes).sum()
    }
}

impl ReceiptTable {
    /// Keeps a receipt whose changes this node has.
    pub(super) fn handle_receipt(&mut self, receipt: Receipt, writer: u64, now: Instant) {
        self.insert(Kept { receipt, writer, included_in: Vec::new() }, now);
    }

    fn insert(&mut self, mut new: Kept, now: Instant) {
        let JobId { sender, lane, number } = new.receipt.id;
        let lane = self.lanes.entry((sender, lane)).or_insert(Lane { received: now, parts: Vec::new() });
        let latest = lane.parts.first().map_or(0, |kept| kept.receipt.id.number);
        if number < latest {
            return;
        }
        if number > latest {
            self.bytes -= lane.bytes();
            lane.parts.clear();
            lane.received = now;
        }
        if let Some(at) = lane.parts.iter().position(|kept| kept.receipt.first == new.receipt.first) {
            let order = lane.parts[at].receipt.replies.len().cmp(&new.receipt.replies.len());
            if order.is_gt() {
                return;
            }
            let old = lane.parts.swap_remove(at);
            self.bytes -= old.bytes();
            if order.is_eq() {
                unite(&mut new.receipt.slots, old.receipt.slots);
                unite(&mut new.included_in, old.included_in);
            }
        }
        self.bytes += new.bytes();
        lane.parts.push(new);
        if self.bytes > BYTES_LIMIT {
            self.shrink();
        }
    }

    /// Drops the oldest receipts. It frees a quarter of the table, so that the sorting is rare.
    fn shrink(&mut self) {
        let mut order = Vec::from_iter(self.lanes.iter().map(|(key, lane)| (lane.received, *key)));
        order.sort_unstable();
        for (_, key) in order {
            if self.bytes > BYTES_LIMIT / 4 * 3 {
                self.bytes -= self.lanes.remove(&key).map_or(0, |lane| lane.bytes());
            }
        }
    }

    /// Records a takeover that includes the receipts which are here now. Call it before this node leads slots, and
    /// when it answers a claim.
    pub(super) fn handle_takeover(&mut self, takeover: Takeover, now: Instant) {
        let parts = self.lanes.values_mut().flat_map(|lane| &mut lane.parts);
        parts.for_each(|kept| kept.included_in.push(takeover.time));
        self.takeovers.push((takeover, now));
        self.forget_takeovers(now);
    }

    /// Returns what the node `me`, which has the data of `held`, passes to a claimant.
    pub(super) fn pass(&self, me: u64, held: &SlotSet) -> PassedReceipts {
        let receipts = self.lanes.values().flat_map(|lane| &lane.parts).cloned().filter_map(|mut kept| {
            let is_for_all = kept.receipt.slots.is_empty();
            kept.receipt.slots.retain(|slot| held.contains(*slot));
            (is_for_all || !kept.receipt.slots.is_empty()).then_some(kept)
        });
        let own = self.takeovers.iter().map(|(takeover, _)| takeover).filter(|it| it.incarnation == me);
        PassedReceipts { receipts: receipts.collect(), takeovers: own.cloned().collect() }
    }

    /// Records a member's takeovers, and keeps its receipts if this node `has_its_writes`.
    pub(super) fn adopt(&mut self, member: u64, passed: PassedReceipts, has_its_writes: bool, now: Instant) {
        // The member knows which of its claims succeeded, and which receipts it had by then.
        self.takeovers.retain(|(takeover, _)| takeover.incarnation != member);
        self.takeovers.extend(passed.takeovers.into_iter().map(|takeover| (takeover, now)));
        self.forget_takeovers(now);
        passed.receipts.into_iter().filter(|_| has_its_writes).for_each(|kept| self.insert(kept, now));
    }

    /// Returns the valid receipt for `slot` that begins last before a command's reply, or with it.
    pub(super) fn find(&self, ReceiptQuery { id, index, sent }: ReceiptQuery, slot: u16) -> Option<&Receipt> {
        let lane = self.lanes.get(&(id.sender, id.lane)).filter(|_| sent >= self.forgotten)?;
        let later = || {
            let takeovers = self.takeovers.iter().map(|(takeover, _)| takeover);
            takeovers.filter(|takeover| takeover.time > sent && takeover.slots.contains(slot))
        };
        let is_valid = |kept: &&Kept| {
            later().all(|it| it.incarnation == kept.writer || kept.included_in.contains(&it.time))
        };
        let matches = |receipt: &&Receipt| {
            let has_slot = receipt.slots.is_empty() || receipt.slots.contains(&slot);
            receipt.id == id && receipt.first <= index && has_slot
        };
        let valid = lane.parts.iter().filter(is_valid).map(|kept| &kept.receipt);
        valid.filter(matches).max_by_key(|receipt| receipt.first)
    }

    pub(super) fn forget_receipts(&mut self) {
        self.lanes.clear();
        self.bytes = 0;
    }

    /// Drops what is too old to be asked for.
    pub(super) fn expire(&mut self, now: Instant) {
        self.lanes.retain(|_, lane| now - lane.received < KEPT_FOR);
        self.bytes = self.lanes.values().map(Lane::bytes).sum();
        self.forget_takeovers(now);
    }

    fn forget_takeovers(&mut self, now: Instant) {
        let old = self.takeovers.partition_point(|(_, learnt)| now - *learnt >= TAKEOVER_KEPT_FOR);
        let count = old.max(self.takeovers.len().saturating_sub(TAKEOVERS_LIMIT));
        self.forgotten = self.takeovers.drain(..count).map(|(it, _)| it.time).fold(self.forgotten, Hlc::max);
    }
}

fn unite<T: Ord>(items: &mut Vec<T>, others: Vec<T>) {
    items.extend(others);
    items.sort_unstable();
    items.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRIMARY: u64 = 1;
    const SUCCESSOR: u64 = 2;
    const MEMBER: u64 = 3;
    const SENT_MS: u64 = 1_000;

    fn receipt(lane: u32, number: u64, first: u32, replies: &str) -> Receipt {
        let id = JobId { sender: 9, lane, number };
        let replies = Bytes::copy_from_slice(replies.as_bytes());
        Receipt { id, first, slots: Vec::new(), replies, has_messages: false }
    }

    fn holding(receipts: &[&Receipt]) -> ReceiptTable {
        let mut table = ReceiptTable::default();
        receipts.iter().for_each(|it| table.handle_receipt((*it).clone(), PRIMARY, Instant::now()));
        table
    }

    fn take_over(table: &mut ReceiptTable, incarnation: u64, time_ms: u64) {
        let takeover = Takeover { incarnation, time: Hlc::from_parts(time_ms, 0), slots: SlotSet::all() };
        table.handle_takeover(takeover, Instant::now());
    }

    fn find<'a>(table: &'a ReceiptTable, of: &Receipt, index: u32, slot: u16) -> Option<&'a Receipt> {
        table.find(ReceiptQuery { id: of.id, index, sent: Hlc::from_parts(SENT_MS, 0) }, slot)
    }

    fn has(table: &ReceiptTable, receipt: &Receipt) -> bool {
        find(table, receipt, receipt.first, 0) == Some(receipt)
    }

    #[test]
    fn lane_keeps_all_parts_of_its_latest_job_in_any_order_of_arrival() {
        let (earlier, short) = (receipt(1, 1, 0, ":1\r\n"), receipt(1, 2, 0, ":2\r\n"));
        let (long, rest) = (receipt(1, 2, 0, ":2\r\n:3\r\n"), receipt(1, 2, 2, ":4\r\n"));
        for order in [[&earlier, &short, &long, &rest], [&rest, &long, &short, &earlier]] {
            let table = holding(&order);
            assert!(!has(&table, &earlier));
            assert_eq!([1, 2].map(|index| find(&table, &long, index, 0)), [Some(&long), Some(&rest)]);
            assert_eq!(table.bytes, table.lanes.values().map(Lane::bytes).sum::<usize>());
        }
    }

    #[test]
    fn receipt_that_arrives_after_a_takeover_is_void() {
        let (timely, late) = (receipt(1, 1, 0, ":1\r\n"), receipt(2, 1, 0, ":2\r\n"));
        let mut table = holding(&[&timely]);
        take_over(&mut table, SUCCESSOR, 4_000);
        [&timely, &late].into_iter().for_each(|it| table.handle_receipt(it.clone(), PRIMARY, Instant::now()));
        take_over(&mut table, SUCCESSOR, 5_000);
        assert!(has(&table, &timely) && !has(&table, &late));
    }

    #[test]
    fn takeover_before_the_job_or_by_its_primary_voids_nothing() {
        let (mut table, receipt) = (ReceiptTable::default(), receipt(1, 1, 0, ":1\r\n"));
        take_over(&mut table, SUCCESSOR, SENT_MS);
        take_over(&mut table, PRIMARY, 2_000);
        table.handle_receipt(receipt.clone(), PRIMARY, Instant::now());
        assert!(has(&table, &receipt));
    }

    #[test]
    fn returning_primary_honours_only_the_receipts_that_its_successor_had() {
        let (replicated, unsent) = (receipt(1, 1, 0, ":1\r\n"), receipt(2, 1, 0, ":2\r\n"));
        let (mut primary, mut successor) = (holding(&[&replicated, &unsent]), holding(&[&replicated]));
        take_over(&mut successor, SUCCESSOR, 4_000);
        primary.adopt(SUCCESSOR, successor.pass(SUCCESSOR, &SlotSet::all()), true, Instant::now());
        take_over(&mut primary, PRIMARY, 5_000);
        assert!(has(&primary, &replicated) && !has(&primary, &unsent));
    }

    #[test]
    fn claimant_adopts_receipts_only_for_the_writes_that_it_has_copied() {
        let receipt = Receipt { slots: vec![5, 6], ..receipt(1, 1, 0, ":1\r\n") };
        let (mut member, held) = (holding(&[&receipt]), SlotSet::from_iter([5]));
        // The member led while the successor was catching up.
        take_over(&mut member, MEMBER, 4_001);
        for has_its_writes in [false, true] {
            let mut successor = ReceiptTable::default();
            take_over(&mut successor, MEMBER, 4_000);
            successor.adopt(MEMBER, member.pass(MEMBER, &held), has_its_writes, Instant::now());
            take_over(&mut successor, SUCCESSOR, 5_000);
            assert_eq!(
                [5, 6].map(|slot| find(&successor, &receipt, 0, slot).is_some()),
                [has_its_writes, false]
            );
        }
    }

    #[test]
    fn table_is_bounded_in_size_and_in_time() {
        let replies = "x".repeat(64 * 1024);
        let receipts = Vec::from_iter((0..300).map(|lane| receipt(lane, 1, 0, &replies)));
        let mut table = holding(&Vec::from_iter(&receipts));
        assert!(table.bytes <= BYTES_LIMIT && !has(&table, &receipts[0]) && has(&table, &receipts[299]));
        table.expire(Instant::now() + KEPT_FOR);
        assert_eq!((table.bytes, table.lanes.len()), (0, 0));

        (0..=TAKEOVERS_LIMIT as u64).for_each(|at| take_over(&mut table, PRIMARY, 2_000 + at));
        table.handle_receipt(receipts[0].clone(), PRIMARY, Instant::now());
        assert_eq!(table.takeovers.len(), TAKEOVERS_LIMIT);
        assert!(!has(&table, &receipts[0]), "a forgotten takeover may have lacked it");
    }

    #[test]
    fn copies_of_a_receipt_add_up_their_slots() {
        let [one, other] = [5, 6].map(|slot| Receipt { slots: vec![slot], ..receipt(1, 1, 0, ":1\r\n") });
        let table = holding(&[&one, &other]);
        assert_eq!([5, 6, 7].map(|slot| find(&table, &one, 0, slot).is_some()), [true, true, false]);
    }

    #[test]
    fn forgotten_takeover_voids_only_the_receipts_of_earlier_jobs() {
        for (time_ms, is_valid) in [(SENT_MS, true), (SENT_MS + 1, false)] {
            let (mut table, receipt) = (ReceiptTable::default(), receipt(1, 1, 0, ":1\r\n"));
            take_over(&mut table, PRIMARY, time_ms);
            let later = Instant::now() + TAKEOVER_KEPT_FOR;
            table.handle_receipt(receipt.clone(), PRIMARY, later);
            assert!(has(&table, &receipt));
            table.expire(later);
            assert_eq!(has(&table, &receipt), is_valid);
        }
    }
}
