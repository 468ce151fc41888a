//! Which slots the store holds, in a form that any thread can read without a lock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};

use crate::cluster::slot::{SLOTS, slot_of};
use crate::cluster::slot_set::SlotSet;

/// The store's role in each slot. A new store holds and serves all slots.
pub(crate) struct HeldSlots {
    /// Slots that this node holds.
    pub(super) held: AtomicSlotSet,
    /// The held slots that this node holds completely.
    pub(super) served: AtomicSlotSet,
    /// The slots that this node has given up, and whose keys it keeps until it has compared them with an owner's.
    former: AtomicSlotSet,
    has_former: AtomicBool,
    /// Whether slots are prepared that this node does not hold yet.
    pub(super) is_gaining: AtomicBool,
    /// The slots whose dead records stay, because other nodes keep foreign copies in them.
    pub(super) copied: AtomicSlotSet,
    /// The slots in which this node has discarded no write to a key that it may not evict.
    pub(super) complete: AtomicSlotSet,
}

impl HeldSlots {
    pub(super) fn new() -> Self {
        Self {
            held: AtomicSlotSet::all(),
            served: AtomicSlotSet::all(),
            former: AtomicSlotSet::none(),
            has_former: AtomicBool::new(false),
            is_gaining: AtomicBool::new(false),
            copied: AtomicSlotSet::none(),
            complete: AtomicSlotSet::all(),
        }
    }

    /// Sets the slots that this node holds at least partially, and those that it serves because it holds them
    /// completely.
    pub(crate) fn hold(&self, holds: &SlotSet, serves: &SlotSet) {
        self.held.replace(holds);
        self.served.replace(serves);
        self.is_gaining.store(false, SeqCst);
    }

    /// Sets the former slots. Their keys are not released, so that an absent key still counts as removed.
    pub(crate) fn set_former(&self, slots: &SlotSet) {
        self.former.replace(slots);
        self.has_former.store(!slots.is_empty(), SeqCst);
    }

    /// Sets the slots in which other nodes keep foreign copies. Their dead records are removed only by force.
    pub(crate) fn set_copied(&self, slots: &SlotSet) {
        self.copied.replace(slots);
    }

    /// Returns whether there is any former slot. This check is cheap.
    pub(crate) fn has_former_slots(&self) -> bool {
        self.has_former.load(SeqCst)
    }

    /// Returns the number of former slots.
    pub(crate) fn count_former_slots(&self) -> usize {
        self.former.words.iter().map(|word| word.load(Relaxed).count_ones() as usize).sum()
    }

    pub(crate) fn is_former(&self, slot: usize) -> bool {
        self.former.contains(slot)
    }

    /// Returns whether this node holds a key's slot completely.
    pub(crate) fn serves(&self, key: &[u8]) -> bool {
        self.served.is_all() || self.served.contains(usize::from(slot_of(key)))
    }

    /// Returns whether this node holds a slot completely.
    pub(crate) fn serves_slot(&self, slot: usize) -> bool {
        self.served.contains(slot)
    }

    /// Returns whether this node serves every slot. This check is cheap.
    pub(crate) fn serves_all(&self) -> bool {
        self.served.is_all()
    }

    /// Returns whether this node holds every slot. This check is cheap.
    pub(crate) fn holds_all(&self) -> bool {
        self.held.is_all()
    }

    /// Whether a key is in a slot that this node does not hold.
    pub(crate) fn is_foreign(&self, key: &[u8]) -> bool {
        !self.held.is_all() && !self.held.contains(usize::from(slot_of(key)))
    }

    pub(crate) fn is_foreign_slot(&self, slot: u16) -> bool {
        !self.held.contains(usize::from(slot))
    }
}

/// A set of slots that any thread can read while another thread replaces it.
pub(super) struct AtomicSlotSet {
    words: Box<[AtomicU64]>,
    all: AtomicBool,
}

impl AtomicSlotSet {
    fn all() -> Self {
        let words = (0..SLOTS / 64).map(|_| AtomicU64::new(u64::MAX)).collect();
        Self { words, all: AtomicBool::new(true) }
    }

    fn none() -> Self {
        let marked = Self::all();
        marked.replace(&SlotSet::none());
        marked
    }

    fn replace(&self, slots: &SlotSet) {
        // Clear the flag first, so that no unmarked slot appears marked while the words change.
        self.all.store(false, SeqCst);
        for (word, new) in self.words.iter().zip(slots.words()) {
            word.store(*new, SeqCst);
        }
        self.all.store(slots.is_all(), SeqCst);
    }

    pub(super) fn remove(&self, slot: usize) {
        self.all.store(false, SeqCst);
        self.words[slot / 64].fetch_and(!(1 << (slot % 64)), SeqCst);
    }

    pub(super) fn is_all(&self) -> bool {
        self.all.load(SeqCst)
    }

    pub(super) fn contains(&self, slot: usize) -> bool {
        self.is_all() || self.words[slot / 64].load(SeqCst) >> (slot % 64) & 1 == 1
    }
}
