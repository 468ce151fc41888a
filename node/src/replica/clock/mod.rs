//! The node's clock. It mints stamps for local writes, follows the clocks of peers, and detects when the
//! local wall clock is wrong.
//!
//! The current time is steady time plus an offset. [`judge`](NodeClock::judge) keeps the offset aligned with
//! the wall clock as long as the wall clock agrees with the peers. A jump of the wall clock therefore affects
//! neither stamps nor expiry until it has been compared with the peers' clocks. Steady time is never adjusted
//! and, where the system supports it, keeps running while the machine is suspended, so the first stamp after
//! resuming is accurate. If most wall clocks are set back, the current time keeps a *lead* over them.
//!
//! A client can write at one node and delete at another within a millisecond, before replication has connected the
//! two. The counter of a stamp therefore starts from the microseconds that have passed in its millisecond.

mod origin;
mod pauses;
mod skew;

use std::cell::Cell;
use std::cmp;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_utils::CachePadded;
use rumour_crdt::{ActorId, FutureTime, Hlc, Minter, Stamp};
use rumour_transport::{NodeId, PeerInfo};
use tokio::time::Instant;

use crate::base::env::WallClock;
use crate::base::lock_order::{Mutex, rank};
use crate::base::standstill::Standstill;
use crate::base::timeouts::Timeouts;
use crate::cluster::lock_group::client::Moment;
use crate::replica::error::CacheError;
use origin::OriginMarks;
pub(crate) use origin::{RoutedWrites, has_routed_mark};
pub(crate) use pauses::{PAUSE_MS, Pulse, SteadyTime};
pub(crate) use skew::SkewSample;
use skew::{Judgement, Skew};

/// One incarnation's source of stamps. Shared by every task of the node.
pub(crate) struct NodeClock {
    wall: Arc<dyn WallClock>,
    /// The origin of steady time if `wall` has no steady clock.
    began: Instant,
    /// How far steady time was ahead of the `tokio::time` elapsed since `began`, at the last check. It grows
    /// while the machine is suspended.
    suspended_ms: AtomicU64,
    /// The stamp minter. It is padded because every write modifies it, while all tasks read the neighbouring
    /// fields.
    minter: CachePadded<Mutex<Minter>>,
    pub(crate) origins: OriginMarks,
    max_skew_ms: u64,
    pub(crate) timeouts: Timeouts,
    skew: Mutex<Skew, rank::Skew>,
    /// The offset from steady time to the current time.
    offset_ms: AtomicI64,
    /// The greater of `offset_ms` and the offset of the peers' median clock.
    latest_offset_ms: AtomicI64,
    /// The steady time at which stamps and expiry stop following the clock. See [`hold_at`](NodeClock::hold_at).
    held_at_ms: AtomicI64,
    /// The part of both offsets by which the current time is ahead of the wall clocks.
    lead_ms: AtomicU64,
    standing: AtomicU8,
    fault: Mutex<Option<CacheError>>,
    standstill: Arc<Standstill>,
    /// Beats while the node's tasks run.
    task_pulse: Pulse,
    /// Beats while the process runs. It is stopped while the clients have no other node to turn to.
    pub(crate) client_pulse: Arc<Pulse>,
}

/// The clock state until the peers' clocks have been read.
const UNSETTLED: u8 = 0;
const RIGHT: u8 = 1;
const FAULTY: u8 = 2;

/// The maximum time that reading both clocks may take. A slower reading is retried, because the process may
/// have been paused between the two.
const READING_MS_MAX: u64 = 5;
const READINGS_MAX: usize = 3;
/// The range of a stamp's counter for each microsecond. No node mints that fast, so the counter does not run ahead.
const STAMPS_PER_US: u16 = 16;

thread_local! {
    /// This thread's latest reading of [`NodeClock::data_ms`], with its microseconds. It saves each write a second
    /// reading of the clock.
    static LATEST_READING: Cell<Hlc> = const { Cell::new(Hlc::ZERO) };
}

/// A clock has become faulty or has recovered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClockChange {
    /// The node whose clock changed. `None` is this node.
    pub(crate) node: Option<NodeId>,
    /// The offset from its peers' median if the clock became faulty. `None` if it recovered.
    pub(crate) fault_ms: Option<i64>,
}

/// A clock's offset from the median of its peers' clocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClockOffset {
    /// The node that the clock belongs to. `None` is this node.
    pub(crate) node: Option<NodeId>,
    /// The offset, positive if the clock is ahead.
    pub(crate) off_ms: i64,
    pub(crate) faulty: bool,
}

impl NodeClock {
    pub(crate) fn new(
        wall: Arc<dyn WallClock>,
        actor: ActorId,
        max_skew_ms: u64,
        standstill: Arc<Standstill>,
    ) -> Self {
        let began = Instant::now();
        // A millisecond may end between the readings of the two clocks.
        let mut offsets =
            [(); READINGS_MAX].map(|()| signed(wall.now_ms()) - signed(steady_ms(&*wall, began)));
        offsets.sort_unstable();
        let offset_ms = offsets[READINGS_MAX / 2];
        Self {
            suspended_ms: AtomicU64::new(steady_ms(&*wall, began)),
            wall,
            began,
            minter: CachePadded::new(Mutex::new(Minter::new(actor))),
            origins: OriginMarks::default(),
            max_skew_ms,
            timeouts: Timeouts::new(Duration::from_millis(max_skew_ms)),
            skew: Mutex::new(Skew::new(max_skew_ms, offset_ms)),
            offset_ms: AtomicI64::new(offset_ms),
            latest_offset_ms: AtomicI64::new(offset_ms),
            held_at_ms: AtomicI64::new(i64::MAX),
            lead_ms: AtomicU64::new(0),
            standing: AtomicU8::new(UNSETTLED),
            fault: Mutex::new(None),
            standstill,
            task_pulse: Pulse::default(),
            client_pulse: Arc::default(),
        }
    }

    /// Returns how far a stamp may be ahead of the current time.
    pub(crate) fn max_skew(&self) -> Duration {
        Duration::from_millis(self.max_skew_ms)
    }

    /// Returns the raw wall clock time, which may be wrong, in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.wall.now_ms()
    }

    /// Returns the current time in milliseconds since the Unix epoch, which is the basis for expiry. It
    /// follows the wall clock, or the peers' clocks while the wall clock is faulty, with the [lead](Self::lead_ms).
    pub(crate) fn now_ms(&self) -> u64 {
        self.at_offset(&self.offset_ms)
    }

    /// Returns how far the current time is ahead of the wall clocks, because they were set back. The times that clients
    /// give or get as dates differ by this much from those in the store.
    pub(crate) fn lead_ms(&self) -> u64 {
        self.lead_ms.load(Ordering::Acquire)
    }

    /// Returns the raw wall clock time, and this node's vote for the lead over it.
    pub(crate) fn vote(&self) -> (u64, Option<i64>) {
        let skew = self.skew.lock();
        let (wall_offset_ms, now_ms) = self.wall_offset();
        (now_ms.saturating_add_signed(wall_offset_ms), skew.vote(wall_offset_ms, now_ms))
    }

    /// Returns the time at which data is read and written: the current time, unless it is [held](Self::hold_at).
    #[inline]
    pub(crate) fn data_ms(&self) -> u64 {
        let steady_us = self.wall.steady_us().unwrap_or_else(|| elapsed_ms(self.began).saturating_mul(1_000));
        let now_ms = (steady_us / 1_000).saturating_add_signed(self.offset_ms.load(Ordering::Acquire));
        LATEST_READING.set(Hlc::from_parts(now_ms, (steady_us % 1_000) as u16 * STAMPS_PER_US));
        self.held(now_ms)
    }

    /// Returns the time up to which keys expire: the current time, the start of a running script or
    /// transaction, or 0 until the peers' clocks have been read.
    pub(crate) fn due_ms(&self) -> u64 {
        if self.standing.load(Ordering::Acquire) == UNSETTLED {
            0
        } else {
            self.standstill.limit(self.data_ms())
        }
    }

    /// Returns a new stamp that is later than `above` and every stamp that this node has minted or observed.
    pub(crate) fn mint(&self, above: Option<Stamp>) -> Stamp {
        self.mint_within(self.data_ms(), above)
    }

    /// Like `mint`, for a caller that has just read the current time.
    pub(crate) fn mint_at(&self, now_ms: u64, above: Option<Stamp>) -> Stamp {
        // A script passes the time of its start, which may be seconds ago.
        if self.standstill.is_active() {
            self.mint(above)
        } else {
            self.mint_within(self.held(now_ms), above)
        }
    }

    #[inline]
    fn mint_within(&self, now_ms: u64, above: Option<Stamp>) -> Stamp {
        let reading = LATEST_READING.get();
        let counter = match reading.millis().cmp(&now_ms) {
            cmp::Ordering::Equal => reading.counter(),
            // The thread has read a precise clock again, after that millisecond had ended.
            cmp::Ordering::Greater if reading.counter() > 0 => 1_000 * STAMPS_PER_US,
            _ => 0,
        };
        let wall = Hlc::from_parts(now_ms, counter);
        let mut minter = self.minter.lock();
        if self.origins.is_enabled() {
            self.origins.mint(&mut minter, wall, above)
        } else {
            minter.mint_from(wall, above)
        }
    }

    /// Stops stamps and expiry at the steady time at which a primary's lease ends. A command that resumes after a
    /// pause then acts as if it had run before every command of the successor.
    pub(crate) fn hold_at(&self, steady_ms: Option<u64>) {
        self.held_at_ms.store(steady_ms.map_or(i64::MAX, signed), Ordering::Release);
    }

    #[inline]
    fn held(&self, now_ms: u64) -> u64 {
        let offset_ms = self.offset_ms.load(Ordering::Acquire);
        now_ms.min(self.held_at_ms.load(Ordering::Acquire).saturating_add(offset_ms).max(0) as u64)
    }

    /// Returns a stamp that is earlier than any write that any node makes from now on, as far as the clock
    /// offsets are known.
    pub(crate) fn mint_lower_bound(&self) -> Stamp {
        let behind_ms = self.skew.lock().behind_ms(self.steady_ms());
        self.minter.lock().mint_back(self.held(self.now_ms().saturating_sub(behind_ms)))
    }

    /// Returns the time for an outgoing message, which is no earlier than any stamp that this node has
    /// minted. A wall clock that may be wrong does not advance it.
    pub(crate) fn send_time(&self) -> Hlc {
        let mut minter = self.minter.lock();
        if self.standing.load(Ordering::Acquire) == RIGHT {
            minter.clock_mut().tick(self.data_ms())
        } else {
            minter.clock().now()
        }
    }

    /// Returns the sequence number of the latest stamp that this node has minted.
    pub(crate) fn minted(&self) -> u64 {
        self.minter.lock().minted()
    }

    /// Returns whether this node has neither minted a stamp nor loaded a snapshot.
    pub(crate) fn is_pristine(&self) -> bool {
        self.minted() == 0 && self.skew.lock().snapshot_ms == 0
    }

    /// Returns the latest time that this node has minted, sent or observed.
    pub(crate) fn latest(&self) -> Hlc {
        self.minter.lock().clock().now()
    }

    /// Advances this clock past a time received from a peer.
    ///
    /// # Errors
    /// Fails, without advancing, if `remote` is more than the allowed skew ahead of both this node's clock
    /// and the peers' median.
    pub(crate) fn observe(&self, remote: Hlc) -> Result<(), FutureTime> {
        let latest_ms = self.at_offset(&self.latest_offset_ms);
        self.minter.lock().clock_mut().observe(remote, latest_ms, self.max_skew_ms)
    }

    /// Advances this clock past the time of a snapshot, however far ahead it is. Writes are refused until
    /// most nodes continue from that time.
    pub(crate) fn resume_after(&self, time: Hlc) {
        self.skew.lock().snapshot_ms = time.millis();
        // This cannot fail, because the time is checked against itself.
        let _ = self.minter.lock().clock_mut().observe(time, time.millis(), 0);
    }

    /// Advances this clock past both stamps of an entry. Fails if a stamp is too far ahead.
    pub(crate) fn observe_entry(&self, entry: &rumour_crdt::Entry) -> Result<(), FutureTime> {
        self.observe(entry.newest().time)
    }

    /// Checks that stamps may be minted for client writes.
    ///
    /// # Errors
    /// [`CacheError::ClockFault`] and [`CacheError::StampsAhead`].
    #[inline]
    pub(crate) fn check(&self) -> Result<(), CacheError> {
        if self.standing.load(Ordering::Acquire) == FAULTY { self.fail_with_fault() } else { Ok(()) }
    }

    #[cold]
    #[inline(never)]
    fn fail_with_fault(&self) -> Result<(), CacheError> {
        self.fault.lock().clone().map_or(Ok(()), Err)
    }

    /// Returns the steady time in milliseconds, which is the time base for readings of peers' clocks.
    pub(crate) fn steady_ms(&self) -> u64 {
        steady_ms(&*self.wall, self.began)
    }

    /// Reads the clocks by which the holder of a lock counts its lease.
    pub(crate) fn moment(&self) -> Moment {
        match self.wall.steady_ms() {
            Some(steady_ms) => Moment { steady_ms, wall_ms: 0 },
            None => Moment { steady_ms: elapsed_ms(self.began), wall_ms: self.wall_ms() },
        }
    }

    /// Records a reading of a peer's clock. Returns whether it was usable.
    pub(crate) fn read(&self, peer: &PeerInfo, reading: SkewSample) -> bool {
        self.skew.lock().read(&peer.node, peer.incarnation, reading)
    }

    /// Returns whether there is a reading of this peer's clock.
    pub(crate) fn knows(&self, peer: &PeerInfo) -> bool {
        self.skew.lock().knows(&peer.node, peer.incarnation)
    }

    /// Forgets the clock of a peer that has left.
    pub(crate) fn forget(&self, peer: &NodeId) {
        self.skew.lock().forget(peer);
    }

    /// Forgets the clocks of former members. See [`Skew::forget_former`].
    pub(crate) fn forget_former(&self, current: &BTreeSet<NodeId>) {
        self.skew.lock().forget_former(|peer| current.contains(peer));
    }

    /// Starts judging the local clock against the peers'. Call it once the clocks of all reachable peers have
    /// been read.
    pub(crate) fn settle(&self) -> Vec<ClockChange> {
        self.skew.lock().settle();
        // Setting `RIGHT` before the first verdict is safe, because the node does not serve writes yet.
        let _ = self.standing.compare_exchange(UNSETTLED, RIGHT, Ordering::AcqRel, Ordering::Acquire);
        self.judge()
    }

    /// Compares the wall clock with the peers' clocks and selects which to follow. Call it several times a
    /// second.
    pub(crate) fn judge(&self) -> Vec<ClockChange> {
        let mut skew = self.skew.lock();
        let (wall_offset_ms, now_ms) = self.wall_offset();
        skew.is_established |= self.minted() > 0;
        let Judgement { offset_ms, lead_ms, median_ms, fault, changes } = skew.judge(wall_offset_ms, now_ms);
        let latest_ms = median_ms.map_or(offset_ms, |median_ms| median_ms.max(offset_ms));
        self.offset_ms.store(offset_ms + signed(lead_ms), Ordering::Release);
        self.latest_offset_ms.store(latest_ms + signed(lead_ms), Ordering::Release);
        self.lead_ms.store(lead_ms, Ordering::Release);
        if self.standing.load(Ordering::Acquire) != UNSETTLED {
            let limit_ms = self.max_skew_ms;
            let fault = match fault {
                Some(off) => Some(CacheError::ClockFault { off_ms: off.off_ms, peers: off.peers, limit_ms }),
                // Skip the `stamps_ahead` check without peers, because no other node could refuse the stamps.
                None => self
                    .behind_snapshot(skew.snapshot_ms)
                    .or_else(|| median_ms.and_then(|_| self.stamps_ahead())),
            };
            let standing = if fault.is_some() { FAULTY } else { RIGHT };
            *self.fault.lock() = fault;
            self.standing.store(standing, Ordering::Release);
        }
        drop(skew);
        changes.into_iter().map(|(node, fault_ms)| ClockChange { node, fault_ms }).collect()
    }

    /// Returns whether the next judgement may change a clock's state, so that the peers' clocks should be
    /// read again. Also returns `true` if the machine was suspended since the last call, because the time
    /// after resuming may come from a clock with one-second resolution.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let suspended_ms = self.steady_ms().saturating_sub(elapsed_ms(self.began));
        let before_ms = self.suspended_ms.swap(suspended_ms, Ordering::Relaxed);
        suspended_ms > before_ms + READING_MS_MAX || self.skew.lock().is_in_doubt()
    }

    /// Returns the clock offsets of this node and its peers. Empty while no peer's clock is known.
    pub(crate) fn offs(&self) -> Vec<ClockOffset> {
        let skew = self.skew.lock();
        let (wall_offset_ms, now_ms) = self.wall_offset();
        let offs = skew.offs(wall_offset_ms, now_ms);
        offs.into_iter().map(|(node, off_ms, faulty)| ClockOffset { node, off_ms, faulty }).collect()
    }

    fn behind_snapshot(&self, snapshot_ms: u64) -> Option<CacheError> {
        let behind_ms = snapshot_ms.saturating_sub(self.now_ms());
        (behind_ms > self.max_skew_ms).then_some(CacheError::BehindSnapshot { behind_ms })
    }

    /// Returns an error if the next stamp would be so far ahead that peers would refuse it.
    fn stamps_ahead(&self) -> Option<CacheError> {
        let latest_ms = self.at_offset(&self.latest_offset_ms);
        let ahead_ms = self.minter.lock().clock().now().millis().saturating_sub(latest_ms);
        (ahead_ms > self.max_skew_ms)
            .then_some(CacheError::StampsAhead { ahead_ms, limit_ms: self.max_skew_ms })
    }

    /// Returns the offset from steady time to the wall clock, and the steady time of the reading.
    ///
    /// The clocks are read one after the other and in whole milliseconds, so readings of the same offset
    /// differ. The offset in use is kept while it fits the reading, and is otherwise replaced by a low
    /// estimate. The current time therefore steps back only if the wall clock does.
    fn wall_offset(&self) -> (i64, u64) {
        let current_ms = self.offset_ms.load(Ordering::Acquire) - signed(self.lead_ms());
        let mut reading = (0, 0);
        for _ in 0..READINGS_MAX {
            let before_ms = self.steady_ms();
            let wall_ms = self.wall.now_ms();
            let after_ms = self.steady_ms();
            let low_ms = signed(wall_ms) - signed(after_ms);
            let high_ms = signed(wall_ms) - signed(before_ms);
            let fits = (low_ms.saturating_sub(1)..=high_ms.saturating_add(1)).contains(&current_ms);
            reading = (if fits { current_ms } else { low_ms }, before_ms);
            if after_ms - before_ms <= READING_MS_MAX {
                break;
            }
        }
        reading
    }

    fn at_offset(&self, offset_ms: &AtomicI64) -> u64 {
        self.steady_ms().saturating_add_signed(offset_ms.load(Ordering::Acquire))
    }
}

fn steady_ms(wall: &dyn WallClock, began: Instant) -> u64 {
    wall.steady_ms().unwrap_or_else(|| elapsed_ms(began))
}

fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
