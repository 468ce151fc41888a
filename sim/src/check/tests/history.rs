//! Violates the rules for the fate of contributions, and tests the limits of their exceptions.

use std::collections::BTreeSet;

use rumour::internals::Removal;
use rumour_crdt::Entry;

use super::{NOW_MS, assert_breaks, at, set, stamp, value};
use crate::check::{Checked, ContributionHistory, Failures};

const KEPT: &str = "an acknowledged write is kept";
const STAYS_REMOVED: &str = "removed data stays removed";

/// Returns the history of a key to which the node `writer` made these writes in sequence.
fn history(writes: &[&Entry]) -> ContributionHistory {
    let (mut history, mut before) = (ContributionHistory::default(), None);
    for write in writes {
        assert_eq!(history.mint(at("writer"), before.replace(*write), write), Ok(()));
    }
    history
}

/// Checks the final state of a key. Only the node `other` is still running if there was a crash.
fn outcome(history: &ContributionHistory, entry: Option<&Entry>, has_crash: bool) -> Checked {
    let (running, writers) = (&["other".to_owned()], &BTreeSet::new());
    history.check_outcome(entry, NOW_MS, Failures { running, writers, has_crash, is_dropped: false })
}

#[test]
fn a_delete_beats_only_the_puts_that_started_before_it() {
    let deleted = Entry::tombstone(stamp(6, 1, 1), None);
    let (earlier, later) = (set(None, b"a", stamp(5, 2, 1)), set(None, b"b", stamp(7, 2, 2)));
    let mut history = history(&[&deleted]);
    assert_eq!(history.mint(at("other"), None, &earlier), Ok(()));
    assert_eq!(outcome(&history, None, false), Ok(()));
    let checked = outcome(&history, Some(&earlier), false);
    assert_breaks(checked, "a write replaces everything that started before it");
    assert_eq!(history.merge(at("writer"), Some(&deleted), &earlier, &deleted), Ok(()));
    assert_eq!(history.mint(at("other"), None, &later), Ok(()));
    assert_breaks(outcome(&history, None, false), KEPT);
    assert_breaks(history.merge(at("writer"), Some(&deleted), &later, &deleted), KEPT);
}

#[test]
fn an_expiry_ends_only_the_life_that_began_before_it() {
    let mut ended = set(None, b"a", stamp(5, 1, 1));
    let first = ended.clone();
    assert!(ended.set_expiry(Some(100), stamp(6, 1, 2)));
    let (continued, fresh) = (set(Some(&first), b"b", stamp(200, 2, 1)), set(None, b"c", stamp(300, 3, 1)));
    let mut history = history(&[&first, &ended]);
    assert_eq!(history.mint(at("other"), Some(&first), &continued), Ok(()));
    assert_eq!(history.mint(at("third"), None, &fresh), Ok(()));
    for (incoming, expected) in [(continued, Ok(())), (fresh, Err(KEPT))] {
        let mut hidden = ended.clone();
        let _ = hidden.merge(&incoming);
        let checked = history.merge(at("writer"), Some(&ended), &incoming, &hidden);
        assert_eq!(checked.map_err(|broken| broken.rule), expected);
    }
}

#[test]
fn a_new_life_ends_a_later_put_only_in_a_state_that_has_expired() {
    let first = set(None, b"a", stamp(5, 1, 1));
    let mut ended = first.clone();
    assert!(ended.set_expiry(Some(100), stamp(6, 1, 2)));
    let (late, fresh) = (set(Some(&ended), b"b", stamp(105, 1, 3)), set(None, b"c", stamp(200, 2, 1)));
    let (mut renewed, mut merged) = (late.clone(), late.clone());
    assert!(renewed.set_expiry(None, stamp(106, 1, 4)));
    let _ = merged.receive(&fresh, NOW_MS);
    let mut history = history(&[&first, &ended, &late, &renewed]);
    assert_eq!(history.mint(at("other"), None, &fresh), Ok(()));
    assert_breaks(history.merge(at("writer"), Some(&renewed), &fresh, &merged), KEPT);
    assert_eq!(history.merge(at("third"), Some(&late), &fresh, &merged), Ok(()));
}

#[test]
fn deleted_data_returns_only_if_every_witness_crashed() {
    let added = set(None, b"a", stamp(5, 1, 1));
    let deleted = Entry::tombstone(stamp(6, 1, 2), Some(&added));
    let mut history = history(&[&added, &deleted]);
    assert_eq!(history.remove(at("writer"), &deleted, Removal::Forced), Ok(()));
    assert_breaks(history.merge(at("writer"), None, &added, &added), STAYS_REMOVED);
    assert_eq!(history.merge(at("other"), None, &added, &added), Ok(()));
    assert_breaks(outcome(&history, Some(&added), false), STAYS_REMOVED);
    assert_eq!(outcome(&history, Some(&added), true), Ok(()));
    assert_eq!(history.remove(at("writer"), &deleted, Removal::Collected), Ok(()));
    assert_breaks(history.merge(at("other"), None, &added, &added), STAYS_REMOVED);
}

#[test]
fn a_concurrent_write_outlives_a_forced_tombstone_only_if_no_owner_saw_it_lose() {
    let written = value("one", None, stamp(5, 2, 1));
    let deleted = Entry::tombstone(stamp(6, 1, 1), None);
    let mut history = history(&[&deleted]);
    assert_eq!(history.mint(at("other"), None, &written), Ok(()));
    assert_eq!(history.merge(at("third"), Some(&written), &deleted, &deleted), Ok(()));
    assert_eq!(history.remove(at("writer"), &deleted, Removal::Forced), Ok(()));
    assert_breaks(outcome(&history, Some(&written), false), STAYS_REMOVED);
    assert_eq!(history.remove(at("third"), &deleted, Removal::Released), Ok(()));
    assert_eq!(outcome(&history, Some(&written), false), Ok(()));

    let observed = Entry::tombstone(stamp(7, 2, 2), Some(&written));
    assert_eq!(history.mint(at("other"), Some(&written), &observed), Ok(()));
    assert_eq!(history.remove(at("other"), &observed, Removal::Released), Ok(()));
    assert_breaks(outcome(&history, Some(&written), false), STAYS_REMOVED);
}

#[test]
fn a_renewal_revives_data_only_on_a_node_that_forced_it_out_without_knowing_of_the_renewal() {
    let added = set(None, b"a", stamp(5, 1, 1));
    let (mut short, mut renewed) = (added.clone(), added.clone());
    assert!(short.set_expiry(Some(100), stamp(6, 1, 2)));
    assert!(renewed.set_expiry(Some(9_000), stamp(7, 2, 1)));
    let mut history = history(&[&added, &short]);
    assert_eq!(history.mint(at("other"), Some(&added), &renewed), Ok(()));
    let deleted = Entry::tombstone(stamp(8, 2, 2), Some(&renewed));
    assert_eq!(history.mint(at("other"), Some(&renewed), &deleted), Ok(()));
    assert_eq!(history.remove(at("writer"), &short, Removal::Forced), Ok(()));
    assert_eq!(history.merge(at("writer"), None, &renewed, &renewed), Ok(()));
    assert_breaks(history.merge(at("other"), None, &renewed, &renewed), STAYS_REMOVED);
    assert_eq!(
        history.mint(at("third"), Some(&short), &Entry::tombstone(stamp(9, 3, 1), Some(&short))),
        Ok(())
    );
    assert_breaks(history.merge(at("third"), None, &renewed, &renewed), STAYS_REMOVED);
    assert_breaks(outcome(&history, Some(&renewed), false), STAYS_REMOVED);
}

#[test]
fn an_earlier_expiry_wins_only_if_the_record_of_the_later_one_went_without_its_writer() {
    let added = set(None, b"a", stamp(5, 1, 1));
    let [mut first, mut earlier, mut later] = [added.clone(), added.clone(), added.clone()];
    assert!(first.set_expiry(Some(100), stamp(6, 1, 2)));
    assert!(earlier.set_expiry(Some(9_000), stamp(7, 2, 1)));
    assert!(later.set_expiry(Some(100), stamp(8, 1, 3)));
    let broken = Err("the latest expiry wins");
    for (removed, why, expected) in [
        (&later, Removal::Forced, Ok(())),
        (&later, Removal::Collected, broken),
        (&first, Removal::Forced, broken),
    ] {
        let mut history = history(&[&added, &first, &later]);
        assert_eq!(history.mint(at("other"), Some(&added), &earlier), Ok(()));
        assert_eq!(history.remove(at("writer"), removed, why), Ok(()));
        assert_eq!(history.merge(at("writer"), None, &earlier, &earlier), Ok(()));
        assert_eq!(outcome(&history, Some(&earlier), false).map_err(|broken| broken.rule), expected);
    }
}

#[test]
fn only_removed_data_may_be_taken_for_removed() {
    let one = value("one", None, stamp(5, 1, 1));
    let mut history = history(&[&one]);
    let checked = history.fence(at("other"), &one, &one.invalidated(), false);
    assert_breaks(checked, "only removed data is taken for removed");
    assert_eq!(history.mint(at("writer"), Some(&one), &Entry::tombstone(stamp(6, 1, 2), Some(&one))), Ok(()));
    assert_eq!(history.fence(at("other"), &one, &one.invalidated(), false), Ok(()));
}

#[test]
fn a_merge_holds_only_what_clients_wrote_and_the_node_received() {
    let one = set(None, b"a", stamp(5, 1, 1));
    let two = set(Some(&one), b"b", stamp(6, 1, 2));
    let checked = history(&[&one]).merge(at("other"), None, &two, &two);
    assert_breaks(checked, "every element was written by a client");
    assert_breaks(history(&[&one, &two]).merge(at("other"), None, &one, &two), "a merge adds nothing");
}
