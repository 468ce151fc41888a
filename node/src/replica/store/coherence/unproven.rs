//! Merges the copies and deltas that arrive for a pinned key, until a recall shows whether they are current.

use rumour_crdt::Entry;

use crate::replica::store::apply::{life_ms, receive_aside};

/// What has arrived of a key. It may be stale or incomplete, so no client sees it.
pub(in crate::replica::store) struct Unproven {
    /// The merge of everything except `ended`.
    pub(in crate::replica::store) merged: Entry,
    /// A life of the key that a delta may have followed. It is kept apart while `merged` is a delta, because only a
    /// whole key shows whether the delta's writes have ended with that life.
    pub(in crate::replica::store) ended: Option<Entry>,
}

impl Unproven {
    /// Adds an entry to those that have arrived before it.
    pub(in crate::replica::store) fn with(before: Option<Self>, incoming: Entry, now_ms: u64) -> Self {
        let Some(Self { merged: kept, ended }) = before else {
            return Self { merged: incoming, ended: None };
        };
        let (merged, just_ended) = if may_follow(&incoming, &kept) {
            (incoming, Some(kept))
        } else if may_follow(&kept, &incoming) {
            (kept, Some(incoming))
        } else {
            (join(kept, incoming, now_ms), None)
        };
        let ended = match (ended, just_ended) {
            (Some(one), Some(other)) => Some(join(one, other, now_ms)),
            (one, other) => one.or(other),
        };
        match ended {
            Some(ended) if !merged.is_delta() => Self { merged: join(merged, ended, now_ms), ended: None },
            ended => Self { merged, ended },
        }
    }
}

/// Returns whether `later` is a delta that may belong to a life which began after the end of `earlier`.
fn may_follow(later: &Entry, earlier: &Entry) -> bool {
    later.is_delta()
        && earlier.expiry().at_ms.is_some()
        && earlier.expiry() != later.expiry()
        && earlier.newest() < later.newest()
        && earlier.is_dead(later.newest().time.millis())
}

fn join(mut kept: Entry, mut incoming: Entry, now_ms: u64) -> Entry {
    // A delta of a later epoch would look complete if it were merged into a complete state.
    if kept.stamp() < incoming.stamp() {
        std::mem::swap(&mut kept, &mut incoming);
    }
    let life_ms = life_ms(&kept, &incoming, now_ms);
    receive_aside(&mut kept, &incoming, life_ms);
    kept
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{ActorId, Contents, Data, Fields, Kind, Origin, Stamp};

    use super::*;
    use crate::replica::store::tests::at;

    const AFTERWARDS_MS: u64 = 500;

    fn stamp(actor: u64, ms: u64) -> Stamp {
        Stamp { time: at(ms), actor: ActorId::new(actor), seq: ms }
    }

    /// Adds a member to a set, and returns the set and the delta.
    fn add(present: Option<Entry>, name: &str, stamp: Stamp) -> (Entry, Entry) {
        let (mut set, mut delta) =
            (Entry::grounded(present, Kind::Set, Stamp::ZERO), Contents::delta(Kind::Set));
        let contents = set.contents_mut().expect("it is grounded");
        if let (Data::Set(members), Data::Set(added)) = (contents.data_mut(stamp), delta.data_mut(stamp)) {
            members.put(name.as_bytes(), (), None, Origin { stamp, unbroken_since: 0 }, added);
        }
        let delta = set.with_contents(delta);
        (set, delta)
    }

    /// Returns a set that expires at 200.
    fn old_life() -> Entry {
        let (mut set, _) = add(None, "old", stamp(1, 100));
        assert!(set.set_expiry(Some(200), stamp(1, 101)));
        set
    }

    /// Returns the number of members that remain if the entries arrive at `now_ms`, or `None` for an incomplete key.
    fn members(entries: &[&Entry], now_ms: u64) -> Option<usize> {
        let mut unproven = None;
        for entry in entries {
            let mut entry = Entry::clone(entry);
            entry.expire(now_ms);
            unproven = Some(Unproven::with(unproven, entry, now_ms));
        }
        let set = unproven.map(|it| it.merged).filter(|set| !set.is_delta())?;
        Some(if set.is_dead(AFTERWARDS_MS) { 0 } else { set.members().map_or(0, Fields::len) })
    }

    #[test]
    fn concurrent_new_lives_outlast_the_expiry_of_the_old_one() {
        let (first, _) = add(None, "a", stamp(2, 300));
        let (one, delta) = add(Some(first), "b", stamp(2, 310));
        let (old, (other, _)) = (old_life(), add(None, "c", stamp(3, 320)));
        // The first clock has not reached the expiry.
        for now_ms in [150, AFTERWARDS_MS] {
            assert_eq!(members(&[&old, &one, &other], now_ms), Some(3));
            assert_eq!(members(&[&old, &delta, &other, &one], now_ms), Some(3));
            assert_eq!(members(&[&delta, &old, &old, &one], now_ms), Some(2));
            assert_eq!(members(&[&old, &delta], now_ms), None);
        }
    }

    #[test]
    fn delta_that_missed_the_expiry_ends_with_its_life() {
        let (unlimited, _) = add(None, "old", stamp(1, 100));
        let (whole, delta) = add(Some(unlimited), "late", stamp(2, 300));
        assert_eq!(members(&[&old_life(), &delta, &whole], AFTERWARDS_MS), Some(0));
    }
}
