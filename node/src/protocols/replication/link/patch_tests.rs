//! Tests that small changes of large values travel as patches.

use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::UNPATCHED_BYTES;

use super::testing::{Wire, carry};
use crate::engine::testing::engines;
use crate::engine::{Condition, SetOptions};
use crate::protocols::replication::LARGE_ENTRY_BYTES;
use crate::replica::Replica;

const KEY: &[u8] = b"large";
const LARGE_BYTES: usize = 100_000;
const PATCH_BYTES_MAX: usize = 300;

/// Connects two nodes, and gives both the same value.
fn share<'a>(from: &'a Arc<Replica>, to: &'a Replica, bytes: usize) -> Wire<'a> {
    let mut wire = Wire::connect(from, to);
    from.engine().set_plain(KEY, vec![7; bytes]);
    wire.carry();
    wire
}

fn touch(replica: &Arc<Replica>) {
    assert_eq!(replica.engine().expire_at(KEY, Some(2_000_000)), Ok(true));
}

#[test]
fn change_of_an_expiry_does_not_send_the_value() {
    for bytes in [UNPATCHED_BYTES + 1, LARGE_BYTES] {
        let [a, b] = engines();
        let mut wire = share(&a, &b, bytes);
        for at_ms in [Some(2_000_000), None] {
            assert_eq!(a.engine().expire_at(KEY, at_ms), Ok(true));
            assert!(wire.carry().0 < PATCH_BYTES_MAX);
            assert_eq!(a.export(), b.export());
        }
    }
}

#[test]
fn update_of_the_end_of_a_value_sends_only_that_end() {
    let [a, b] = engines();
    let mut wire = share(&a, &b, LARGE_BYTES);
    for (byte, end, is_patch) in [(7, "longer", true), (7, "short", true), (8, "short", false)] {
        let mut value = vec![byte; LARGE_BYTES];
        value.extend(end.bytes());
        let options = SetOptions { condition: Condition::IfPresent, ..SetOptions::default() };
        assert_eq!(a.engine().set(KEY, value.into(), options), Ok(true));
        assert_eq!(wire.carry().0 < PATCH_BYTES_MAX, is_patch);
        assert_eq!(a.export(), b.export());
    }
}

#[cfg(feature = "redis")]
#[test]
fn pipeline_of_edits_is_one_patch_which_a_whole_key_may_overtake() {
    for is_set_first in [false, true] {
        let [a, b] = engines();
        let mut wire = share(&a, &b, LARGE_BYTES);
        let here = a.engine();
        let mut bytes_max = 3_000 * 25;
        if is_set_first {
            here.set_plain(KEY, vec![8; LARGE_BYTES]);
            bytes_max += LARGE_BYTES;
        }
        // These need two frames.
        for at in LARGE_BYTES..LARGE_BYTES + 3_000 {
            let written = at..at + 1;
            here.write(KEY, |key| key.change_value(1, &[written], |value| value.extend([1]))).unwrap();
        }
        touch(&a);
        assert!(wire.carry().0 < bytes_max);
        assert_eq!(a.export(), b.export());
    }
}

#[tokio::test(start_paused = true)]
async fn patch_that_has_waited_is_sent_over_a_new_link() {
    let [a, b] = engines();
    share(&a, &b, LARGE_BYTES);
    touch(&a);
    tokio::time::advance(Duration::from_secs(5)).await;
    assert!(carry(&a, &b).0 < PATCH_BYTES_MAX);
    assert_eq!(a.export(), b.export());
}

#[test]
fn peer_without_the_base_receives_the_value_once() {
    let [a, b] = engines();
    let here = a.engine();
    // A larger value would be left to the fill, because the peer is new.
    let bytes = LARGE_ENTRY_BYTES - 1_000;
    here.set_plain(KEY, vec![7; bytes]);
    let mut wire = Wire::connect(&a, &b);
    for at_ms in 2_000_000..2_005_000 {
        assert_eq!(here.expire_at(KEY, Some(at_ms)), Ok(true));
    }
    assert!(wire.carry().0 < 2 * bytes);
    assert_eq!(a.export(), b.export());
}

#[test]
fn new_peer_applies_the_patches_that_have_overtaken_another_owners_copy() {
    let [writer, source, new] = engines();
    share(&writer, &source, LARGE_BYTES);
    let mut log = Wire::connect(&writer, &new);
    let mut value = vec![7; LARGE_BYTES];
    let mut edit = || {
        value.push(1);
        let options = SetOptions { condition: Condition::IfPresent, ..SetOptions::default() };
        assert_eq!(writer.engine().set(KEY, value.clone().into(), options), Ok(true));
        assert!(log.carry().0 < PATCH_BYTES_MAX);
    };
    (0..3).for_each(|_| edit());

    let mut copy = Wire::connect(&source, &new);
    assert!(source.fanout.enqueue_for(&new.node, &KEY.into(), None));
    copy.carry();
    assert_eq!(writer.export(), new.export());
    edit();
    assert_eq!(writer.export(), new.export());
}

#[test]
fn unit_waits_for_the_base_of_its_patch() {
    let [a, b] = engines();
    let here = a.engine();
    let there = b.engine();
    here.set_plain(KEY, vec![7; LARGE_BYTES]);
    let mut wire = Wire::connect(&a, &b);
    a.fanout.finish_repair(&b.node);
    a.as_unit(|| {
        touch(&a);
        here.set_plain("other", "v");
    });
    let mut sent = 0;
    while let Some((bytes, _)) = wire.step() {
        sent += bytes;
        assert_eq!(there.exists(KEY), there.exists(b"other"));
    }
    assert!(sent < 2 * LARGE_BYTES);
    assert_eq!(a.export(), b.export());
}

#[cfg(feature = "redis")]
#[test]
fn receiver_edits_its_value_without_a_copy_unless_a_reader_holds_it() {
    let [a, b] = engines();
    let mut wire = share(&a, &b, LARGE_BYTES);
    let received = || b.engine().read(KEY, |view| view?.text()).expect("it has arrived");
    let mut append = |offset: usize| {
        let written = offset..offset + 1;
        let appended = a.engine().write(KEY, |key| {
            key.change_value(1, std::slice::from_ref(&written), |value| value.extend_from_slice(b"x"));
        });
        assert_eq!(appended, Ok(()));
        assert!(wire.carry().0 < PATCH_BYTES_MAX);
        assert_eq!(a.export(), b.export());
    };
    // The first edits give the value a buffer of its own, with room to grow.
    append(LARGE_BYTES);
    append(LARGE_BYTES + 1);
    let buffer = received().as_ptr().addr();
    append(LARGE_BYTES + 2);
    let held = received();
    assert_eq!(held.as_ptr().addr(), buffer);
    append(LARGE_BYTES + 3);
    assert_ne!(received().as_ptr().addr(), buffer);
    assert_eq!(held.len(), LARGE_BYTES + 3);
}
