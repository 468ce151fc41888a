//! Marks the stamps of routed writes, so that any replica can tell them from the primary's other writes.
//!
//! The time of a routed write is odd, and that of any other write even. This holds only for nodes that can begin a reign.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rumour_crdt::{Hlc, Minter, Stamp};

thread_local! {
    static IS_ROUTED: Cell<bool> = const { Cell::new(false) };
}

/// Makes this thread's writes count as routed. It cannot be held across an `await` of a task.
pub(crate) struct RoutedWrites {
    was_routed: bool,
    _thread: PhantomData<*const ()>,
}

impl RoutedWrites {
    pub(crate) fn begin() -> Self {
        Self { was_routed: IS_ROUTED.replace(true), _thread: PhantomData }
    }
}

impl Drop for RoutedWrites {
    fn drop(&mut self) {
        IS_ROUTED.set(self.was_routed);
    }
}

#[derive(Default)]
pub(crate) struct OriginMarks {
    is_enabled: AtomicBool,
    /// Without a required majority, a successor may lack answered writes, so none is marked as routed.
    needs_majority: AtomicBool,
}

impl OriginMarks {
    /// Must be called before the node's first write.
    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Relaxed)
    }

    pub(crate) fn set_needs_majority(&self, needs_majority: bool) {
        self.needs_majority.store(needs_majority, Relaxed);
    }

    /// Like [`Minter::mint_from`], and marks the stamp.
    pub(super) fn mint(&self, minter: &mut Minter, wall: Hlc, above: Option<Stamp>) -> Stamp {
        let latest = minter.clock().now().max(above.map_or(Hlc::ZERO, |stamp| stamp.time));
        let earliest = wall.bits().max(latest.bits().saturating_add(1));
        let mark = u64::from(IS_ROUTED.get() && self.needs_majority.load(Relaxed));
        let time = earliest.saturating_add((earliest ^ mark) & 1);
        minter.mint_from(Hlc::from_bits(time), None)
    }
}

/// Returns whether a stamp belongs to a routed write, provided that its writer marks its stamps.
pub(crate) fn has_routed_mark(stamp: Stamp) -> bool {
    stamp.time.bits() & 1 == 1
}

#[cfg(test)]
mod tests {
    use rumour_crdt::ActorId;

    use super::*;

    #[test]
    fn stamps_rise_and_only_routed_writes_under_a_majority_are_marked() {
        let marks = OriginMarks::default();
        let mut minter = Minter::new(ActorId::new(1));
        let mut last = Stamp::ZERO;
        for step in 0..64_u64 {
            let is_routed = step % 3 == 1;
            let needs_majority = step > 8;
            marks.set_needs_majority(needs_majority);
            let _routed = is_routed.then(RoutedWrites::begin);
            let above = Stamp { time: Hlc::from_bits(step / 7 * 21), ..Stamp::ZERO };
            let stamp = marks.mint(&mut minter, Hlc::from_bits(step / 5 * 15), Some(above));
            assert!(stamp.time > last.time.max(above.time));
            assert_eq!(has_routed_mark(stamp), is_routed && needs_majority);
            last = stamp;
        }
    }
}
