//! Access tracking. Each record has 16 access bits, whose meaning depends on the eviction policy.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use super::ghosts::Ghosts;
use super::hints::{HINTS_PER_SHARD, HintedReads, Hints};
use super::memory::EvictionPolicy;
use super::newcomers::Newcomers;
use super::shares::ShareIndex;

/// Under LFU, the lowest bits are a small use count. As in CLOCK, it falls whenever a sample passes the record, and
/// records at zero are evicted.
const USES: u16 = 0b111;
/// The lowest count of a settled key that has just been used. Recent use thus counts for more than frequent use.
const USES_AFTER_USE: u16 = 4;
/// The count of a key that has returned soon after its eviction.
const USES_AFTER_RETURN: u16 = 2;
/// The next bit is set while a record is a [newcomer](Newcomers).
const NEWCOMER: u16 = 1 << 3;
/// The remaining bits are the frequency that is reported to clients, on its own scale.
const FREQUENCY_SHIFT: u32 = 4;
/// The frequency that a new key begins with, as in Redis.
const NEW_KEY_FREQUENCY: u16 = 5;
/// Controls how slowly the frequency rises. A frequency of n above the initial one rises with a chance of 1
/// in `LOG_FACTOR * n + 1`.
const LOG_FACTOR: u64 = 2;
/// Average number of eviction samples before the frequency drops by one.
const FREQUENCY_DECAY_SAMPLES: u64 = 48;
/// Accesses to one shard between two ticks, as a multiple of its records. With 256 shards, the store ticks
/// once per `records / 128` accesses.
const USES_PER_TICK: usize = 2;
/// Under LRU, a key is hinted once in this many ticks: an eighth of the time that it may stay unused.
const TICKS_PER_HINT: u16 = 16;
/// Of other reads, one in this many is hinted.
const READS_PER_HINT: u64 = 64;
/// The use count in a hint from a node whose policy counts none.
const OTHER_USES: u16 = 2;
/// The use count in a hint that only keeps a key. An owner that lacks the key does not fetch it.
const ONE_USE: u16 = 1;
/// Resolution of read times, for policies that record them. The counter wraps after 65,535 units, which is
/// more than a week.
const READ_UNIT_MS: u64 = 10_000;

/// Access statistics of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyUse {
    /// A lower bound on the time since the key was last used. The true time is at most 10 s longer, or under
    /// LRU longer by the time that `keys / 128` accesses take. An access more than a week ago, or under LRU
    /// more than `512 * keys` accesses ago, may be mistaken for a more recent one. The value never exceeds
    /// the time since the last change.
    Idle(Duration),
    /// How often the key was used, on a scale that grows with the square root of the count and decays.
    Frequency(u16),
}

/// The LRU clock. It advances with accesses and not with time, so that it orders keys equally well in busy
/// and quiet stores.
pub(in crate::replica::store) struct Ticks {
    latest: AtomicU16,
    /// The start of each tick, in seconds since the Unix epoch.
    began_s: Box<[AtomicU32]>,
}

impl Ticks {
    /// Creates the clock for a policy. It takes 256 KiB if the policy uses ticks.
    pub(in crate::replica::store) fn new(policy: EvictionPolicy) -> Self {
        let ticks = if policy == EvictionPolicy::AllKeysLru { usize::from(u16::MAX) + 1 } else { 0 };
        Self { latest: AtomicU16::new(0), began_s: (0..ticks).map(|_| AtomicU32::new(0)).collect() }
    }

    fn latest(&self) -> u16 {
        self.latest.load(Relaxed)
    }

    fn advance(&self, now_ms: u64) {
        let tick = self.latest.fetch_add(1, Relaxed).wrapping_add(1);
        if let Some(began_s) = self.began_s.get(usize::from(tick)) {
            began_s.store(u32::try_from(now_ms / 1000).unwrap_or(u32::MAX), Relaxed);
        }
    }

    /// How long ago a tick ended; zero for the latest.
    fn ended_ago_ms(&self, tick: u16, now_ms: u64) -> u64 {
        if tick == self.latest() {
            return 0;
        }
        let next = self.began_s.get(usize::from(tick.wrapping_add(1)));
        next.map_or(0, |began_s| now_ms.saturating_sub(u64::from(began_s.load(Relaxed)) * 1000))
    }
}

/// One shard's access tracking. It has its own random generator, whose output affects nothing that other
/// nodes see.
pub(in crate::replica::store) struct Usage {
    policy: EvictionPolicy,
    /// The LRU clock, shared by all shards.
    ticks: Arc<Ticks>,
    uses_to_tick: usize,
    /// The newcomer queue, for LFU.
    newcomers: Newcomers,
    pub(in crate::replica::store) ghosts: Ghosts,
    pub(in crate::replica::store) shares: ShareIndex,
    pub(in crate::replica::store) hints: Arc<Hints>,
    /// Reads to report to other owners: slot, hash and use count.
    pub(in crate::replica::store) hinted: Vec<(u8, u64, u8)>,
    random: u64,
}

impl Usage {
    pub(in crate::replica::store) fn new(
        policy: EvictionPolicy,
        ticks: Arc<Ticks>,
        newcomers: Newcomers,
        hints: Arc<Hints>,
        seed: u64,
    ) -> Self {
        Self {
            policy,
            ticks,
            uses_to_tick: 0,
            newcomers,
            ghosts: Ghosts::default(),
            shares: ShareIndex::default(),
            hints,
            hinted: Vec::new(),
            random: seed | 1,
        }
    }

    /// Returns the access bits of a record of `bytes` that was just created, or has returned after an eviction.
    /// `records` is the shard's record count. Creation counts as an access, or all records created since the
    /// last read would look equally old.
    pub(in crate::replica::store) fn created(
        &mut self,
        slot: usize,
        hash: u64,
        bytes: usize,
        records: usize,
        now_ms: u64,
    ) -> u16 {
        match self.policy {
            EvictionPolicy::AllKeysLru => self.used(0, true, records, now_ms),
            EvictionPolicy::AllKeysLfu if self.newcomers.is_idle() => NEW_KEY_FREQUENCY << FREQUENCY_SHIFT,
            EvictionPolicy::AllKeysLfu => {
                let ghost = self.ghosts.take(hash);
                if ghost.is_some_and(|ghost| self.newcomers.probation().handle_return(ghost)) {
                    return NEW_KEY_FREQUENCY << FREQUENCY_SHIFT | USES_AFTER_RETURN;
                }
                self.newcomers.push(slot, hash, bytes);
                NEW_KEY_FREQUENCY << FREQUENCY_SHIFT | NEWCOMER
            }
            EvictionPolicy::NoEviction | EvictionPolicy::VolatileTtl => 0,
        }
    }

    /// Returns a record's access bits after one more read, or write if `changed`. `records` is the shard's
    /// record count.
    pub(in crate::replica::store) fn used(
        &mut self,
        access: u16,
        changed: bool,
        records: usize,
        now_ms: u64,
    ) -> u16 {
        match self.policy {
            EvictionPolicy::AllKeysLru => {
                match self.uses_to_tick.checked_sub(1) {
                    Some(left) => self.uses_to_tick = left,
                    None => {
                        self.uses_to_tick = records * USES_PER_TICK;
                        self.ticks.advance(now_ms);
                    }
                }
                self.ticks.latest()
            }
            EvictionPolicy::AllKeysLfu => {
                let frequency = access >> FREQUENCY_SHIFT;
                let above = u64::from(frequency.saturating_sub(NEW_KEY_FREQUENCY));
                let rises = frequency < u16::MAX >> FREQUENCY_SHIFT && self.chance(above * LOG_FACTOR + 1);
                let least = if access & NEWCOMER == 0 { USES_AFTER_USE } else { 1 };
                let uses = ((access & USES) + 1).clamp(least, USES);
                (access & !USES | uses) + (u16::from(rises) << FREQUENCY_SHIFT)
            }
            // The time of the last change is known anyway.
            EvictionPolicy::NoEviction | EvictionPolicy::VolatileTtl if changed => 0,
            EvictionPolicy::NoEviction | EvictionPolicy::VolatileTtl => read_at(now_ms),
        }
    }

    /// Queues a hint for a client's read, if its key's other owners need one. The read has changed the record's access
    /// bits from `access` to `used`.
    pub(in crate::replica::store) fn hint_read(
        &mut self,
        slot: usize,
        hash: u64,
        access: u16,
        used: u16,
        is_foreign: bool,
    ) {
        if self.hinted.len() >= HINTS_PER_SHARD {
            return;
        }
        let reads = self.hints.reads();
        let is_news = match self.policy {
            EvictionPolicy::AllKeysLfu => access & USES < USES,
            EvictionPolicy::AllKeysLru => used / TICKS_PER_HINT != access / TICKS_PER_HINT,
            EvictionPolicy::NoEviction | EvictionPolicy::VolatileTtl => used != access,
        };
        let uses = match reads {
            // A foreign copy lasts for one request, so its access bits say nothing.
            _ if is_foreign => ONE_USE,
            HintedReads::None | HintedReads::Foreign => return,
            // Also hint a sample of other reads, because a key may age faster under another owner's policy.
            _ if is_news || self.chance(READS_PER_HINT) => {
                if self.policy == EvictionPolicy::AllKeysLfu {
                    used & USES
                } else {
                    OTHER_USES
                }
            }
            HintedReads::All => ONE_USE,
            HintedReads::News => return,
        } as u8;
        // One busy key must not fill the buffer.
        match self.hinted.iter_mut().find(|(_, queued, _)| *queued == hash) {
            Some((.., queued_uses)) => *queued_uses = uses.max(*queued_uses),
            None => self.hinted.push((slot as u8, hash, uses)),
        }
        self.hints.are_waiting.store(true, Relaxed);
    }

    /// Returns a record's access bits after another owner has reported a read and its own count of `uses`.
    pub(in crate::replica::store) fn hinted(
        &mut self,
        access: u16,
        uses: u16,
        records: usize,
        now_ms: u64,
    ) -> u16 {
        let used = self.used(access, false, records, now_ms);
        if self.policy == EvictionPolicy::AllKeysLfu {
            used & !USES | (used & USES).max(uses & USES)
        } else {
            used
        }
    }

    /// Remembers an evicted key. `records` is the shard's record count.
    pub(in crate::replica::store) fn evicted(&mut self, hash: u64, records: usize) {
        if self.policy == EvictionPolicy::AllKeysLfu {
            self.ghosts.insert(hash, self.newcomers.handle_eviction(hash), records);
        }
    }

    /// Remembers that another owner has reported a read of an absent key.
    pub(in crate::replica::store) fn note_read_elsewhere(&mut self, hash: u64, records: usize) {
        if self.policy == EvictionPolicy::AllKeysLfu {
            self.ghosts.insert(hash, self.newcomers.probation().ghost_in_use(), records);
        }
    }

    /// Remembers that an absent key has changed at another owner.
    pub(in crate::replica::store) fn note_changed_elsewhere(&mut self, hash: u64, records: usize) {
        self.ghosts.insert(hash, self.newcomers.probation().ghost_in_use(), records);
        self.ghosts.mark_held_elsewhere(hash);
    }

    /// Bytes of heap that count towards the limit.
    pub(in crate::replica::store) fn bytes(&self) -> usize {
        self.newcomers.bytes() + self.ghosts.bytes() + self.shares.bytes()
    }

    /// Returns the access statistics of a record that was last changed at `changed_ms`.
    pub(in crate::replica::store) fn key_use(&self, access: u16, changed_ms: u64, now_ms: u64) -> KeyUse {
        let unchanged_ms = now_ms.saturating_sub(changed_ms);
        let idle_ms = match self.policy {
            EvictionPolicy::AllKeysLfu => return KeyUse::Frequency(access >> FREQUENCY_SHIFT),
            EvictionPolicy::AllKeysLru => self.ticks.ended_ago_ms(access, now_ms),
            EvictionPolicy::NoEviction | EvictionPolicy::VolatileTtl if access == 0 => unchanged_ms,
            EvictionPolicy::NoEviction | EvictionPolicy::VolatileTtl => read_ago_ms(access, now_ms),
        };
        KeyUse::Idle(Duration::from_millis(idle_ms.min(unchanged_ms)))
    }

    /// Returns a record's access bits after a sample has passed it.
    pub(in crate::replica::store) fn looked_at(&mut self, access: u16) -> u16 {
        let falls = self.policy == EvictionPolicy::AllKeysLfu && access & USES > 0;
        self.with_aged_frequency(access) - u16::from(falls)
    }

    /// Like [`looked_at`](Self::looked_at), but leaves the use count alone.
    pub(in crate::replica::store) fn with_aged_frequency(&mut self, access: u16) -> u16 {
        let falls = self.policy == EvictionPolicy::AllKeysLfu
            && access >> FREQUENCY_SHIFT > 0
            && self.chance(FREQUENCY_DECAY_SAMPLES);
        access - (u16::from(falls) << FREQUENCY_SHIFT)
    }

    /// Returns the newcomer queue, which only LFU uses.
    pub(in crate::replica::store) fn newcomers(&self) -> &Newcomers {
        &self.newcomers
    }

    pub(in crate::replica::store) fn newcomers_mut(&mut self) -> &mut Newcomers {
        &mut self.newcomers
    }

    /// Returns a record's eviction rank: lower ranks are evicted first, and `None` is never chosen by
    /// sampling. `ends_at_ms` returns when its value expires.
    pub(in crate::replica::store) fn rank(
        &self,
        access: u16,
        ends_at_ms: impl FnOnce() -> Option<u64>,
    ) -> Option<u64> {
        match self.policy {
            EvictionPolicy::NoEviction => None,
            EvictionPolicy::AllKeysLru => {
                Some(u64::from(u16::MAX - self.ticks.latest().wrapping_sub(access)))
            }
            EvictionPolicy::AllKeysLfu => (access & NEWCOMER == 0).then_some((access & USES).into()),
            EvictionPolicy::VolatileTtl => ends_at_ms(),
        }
    }

    /// Returns true once in `of` calls on average. A xorshift generator is enough, because only the eviction
    /// order depends on it.
    fn chance(&mut self, of: u64) -> bool {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random.is_multiple_of(of)
    }
}

/// Returns a newcomer's access bits after its probation, and whether it was used since it arrived. Returns `None` for
/// other records. Several uses count as one, because those of a new key often belong to one request.
pub(in crate::replica::store) fn settled(access: u16) -> Option<(u16, bool)> {
    let was_used = access & USES > 0;
    let uses = if was_used { USES_AFTER_USE } else { 0 };
    (access & NEWCOMER != 0).then_some((access & !(NEWCOMER | USES) | uses, was_used))
}

/// Returns whether a record was used since it arrived, or may have been: only LFU counts uses.
pub(in crate::replica::store) fn may_have_been_used(policy: EvictionPolicy, access: u16) -> bool {
    policy != EvictionPolicy::AllKeysLfu || access >> FREQUENCY_SHIFT > NEW_KEY_FREQUENCY
}

/// Number of distinct read times. Zero is reserved, and means that the record was not read since its last
/// change.
const READ_TIME_VALUES: u64 = u16::MAX as u64;

fn read_at(now_ms: u64) -> u16 {
    u16::try_from(now_ms / READ_UNIT_MS % READ_TIME_VALUES + 1).unwrap_or(u16::MAX)
}

/// Returns the time since the end of the interval that `access` encodes.
fn read_ago_ms(access: u16, now_ms: u64) -> u64 {
    let behind = (u64::from(read_at(now_ms)) + READ_TIME_VALUES - u64::from(access)) % READ_TIME_VALUES;
    (behind * READ_UNIT_MS + now_ms % READ_UNIT_MS).saturating_sub(READ_UNIT_MS)
}

#[cfg(test)]
mod tests;
