//! Decides how long a cut waits for the logs that complete relayed writes.
//!
//! A read or repair may bring part of a unit before its writer's log does. So that steady reads cannot prevent a cut,
//! newer writes may stay ahead of a log that has shown no unit. The node asks that writer afterwards, and cuts again
//! if its latest unit had not arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rumour_crdt::{ActorId, Hlc};
use tokio::time::Instant;

use crate::base::timeouts::STALL_TIMEOUT;

const STALL_LIMIT: Duration = STALL_TIMEOUT.saturating_mul(3);

/// The wait for one cut. It covers all writes that were relayed before it began, and later ones if their writer sends
/// units. Otherwise steady quorum reads of plain keys would prevent every cut.
#[derive(Default)]
pub(crate) struct LogWait {
    /// For each writer, the first relayed time that was seen, and the time up to which its log has approached it.
    first: BTreeMap<ActorId, (Hlc, Hlc)>,
    /// Replication stops listing a writer whose log is slow, so these are remembered here.
    unit_writers: BTreeSet<ActorId>,
    /// The writers whose relayed writes were last seen ahead of their logs, and the times that those logs had reached.
    overtaken: BTreeMap<ActorId, Hlc>,
    /// The end of the unit that each writer's log lacked at an earlier cut.
    lacked_units: BTreeMap<ActorId, Hlc>,
    stalled_since: Option<Instant>,
}

impl LogWait {
    /// Records the state of a writer's log, and returns whether the cut must wait for it.
    pub(crate) fn awaits(&mut self, writer: ActorId, relayed: Hlc, merged: Hlc, sends_units: bool) -> bool {
        self.unit_writers.extend(sends_units.then_some(writer));
        if merged < relayed {
            self.overtaken.insert(writer, merged);
        } else {
            self.overtaken.remove(&writer);
        }
        if relayed == Hlc::ZERO {
            return false;
        }

        let (first, reached) = self.first.entry(writer).or_insert((relayed, merged));
        if merged.min(*first) > *reached {
            *reached = merged;
            self.stalled_since = None;
        }
        merged < if self.unit_writers.contains(&writer) { relayed } else { *first }
    }

    /// Returns whether the cut must wait for `writer`, whose changes a relayed counter or collection may contain. The log
    /// of an idle writer may never reach the time `relayed`, so the cut waits only for a unit that it is known to lack.
    /// Call [`awaits`](Self::awaits) first.
    pub(crate) fn awaits_unknown(&mut self, writer: ActorId, relayed: Hlc, merged: Hlc) -> bool {
        if merged < relayed {
            self.overtaken.insert(writer, merged);
        }
        self.lacked_units.get(&writer).is_some_and(|unit| merged < relayed.min(*unit))
    }

    /// Returns whether the cut may show writes that the log of `writer` has not delivered.
    pub(crate) fn is_overtaken(&self, writer: ActorId) -> bool {
        self.overtaken.contains_key(&writer)
    }

    /// Returns whether an overtaken log lacked its writer's latest unit. The next cut then waits for that log.
    pub(crate) fn lacks_unit(&mut self, writer: ActorId, latest_unit: Hlc) -> bool {
        let is_lacking = self.overtaken.remove(&writer).is_some_and(|merged| merged < latest_unit);
        if is_lacking {
            self.unit_writers.insert(writer);
            self.lacked_units.insert(writer, latest_unit);
        }
        is_lacking
    }

    /// Returns whether to give up. Only progress towards the first relayed writes counts, which bounds the wait.
    pub(crate) fn has_stalled(&mut self, now: Instant) -> bool {
        now - *self.stalled_since.get_or_insert(now) >= STALL_LIMIT
    }
}
