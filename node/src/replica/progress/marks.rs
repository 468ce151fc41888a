//! Finds points in this node's writes before which every write is in the peers' queues.

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::replica::progress::open_writes::{EarlierWrites, OpenWrites};

/// A point in a node's writes: a time, and the sequence number of the last write that had begun by then.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub(crate) at: Hlc,
    pub(crate) seq: u64,
}

/// The latest settled mark, and the next one, which waits for the writes and transfers that began before it.
#[derive(Debug, Default)]
pub(crate) struct Marks {
    settled: Mark,
    next: Option<(Mark, Instant, EarlierWrites)>,
}

impl Marks {
    /// Returns the latest settled mark. `clock`, `minted` and `now` must be read in this order. `oldest_transfer` returns the start of
    /// the oldest running transfer, and is called after the open writes were checked, because they begin transfers.
    pub(crate) fn settle(
        &mut self,
        now: Instant,
        clock: Hlc,
        minted: u64,
        writes: &OpenWrites,
        oldest_transfer: impl Fn() -> Option<Instant>,
    ) -> Mark {
        let latest = (Mark { at: clock, seq: minted }, now, writes.earlier());
        for (mark, taken, earlier) in self.next.take().into_iter().chain([latest]) {
            if !writes.have_ended(earlier) || oldest_transfer().is_some_and(|began| began <= taken) {
                self.next = Some((mark, taken, earlier));
                break;
            }
            self.settled = self.settled.max(mark);
        }
        self.settled
    }

    pub(crate) fn settled(&self) -> Mark {
        self.settled
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn mark_waits_only_for_the_writes_and_transfers_that_began_before_it() {
        let (mut marks, writes, start) = (Marks::default(), OpenWrites::default(), Instant::now());
        let at = |second: u64| start + Duration::from_secs(second);
        let mut settle = |seq: u64, transfer: Option<u64>| {
            marks.settle(at(seq), Hlc::from_parts(seq, 0), seq, &writes, || transfer.map(at)).seq
        };
        assert_eq!(settle(1, None), 1);
        let open = writes.begin();
        assert_eq!([settle(2, None), settle(3, None)], [1, 1]);
        drop(open);
        assert_eq!(
            [settle(5, Some(4)), settle(7, Some(4)), settle(8, Some(6)), settle(9, None)],
            [2, 2, 5, 9]
        );
    }
}
