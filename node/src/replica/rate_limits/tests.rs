use proptest::prelude::*;

use super::*;

const QUOTA: Quota = Quota::per_second(10);
const NOW_MS: u64 = 32_000;

fn key(number: u32) -> KeyId {
    KeyId::of(b"test", QUOTA, &number.to_le_bytes())
}

fn send_all(from: &RateTable, cursor: &mut Cursor, to: &mut RateTable) {
    let batches = std::iter::repeat_with(|| from.next_batch(cursor, NOW_MS));
    batches.take_while(|batch| !batch.is_empty()).for_each(|batch| to.merge(&batch, NOW_MS));
}

fn remaining(table: &mut RateTable, number: u32) -> u64 {
    table.check(key(number), QUOTA, 0, NOW_MS).remaining
}

proptest! {
    #[test]
    fn no_window_exceeds_the_limit_and_retry_times_are_exact(
        requests in prop::collection::vec((0..300_u64, 1..5_u64), 1..200),
    ) {
        let (mut table, mut now_ms, mut allowed) = (RateTable::new(1, 0), NOW_MS, Vec::new());
        for (pause_ms, cost) in requests {
            now_ms += pause_ms;
            if let Some(wait) = table.check(key(0), QUOTA, cost, now_ms).retry_after {
                now_ms += wait.as_millis() as u64;
                prop_assert!(!table.check(key(0), QUOTA, cost, now_ms - 1).is_allowed);
                prop_assert!(table.check(key(0), QUOTA, cost, now_ms).is_allowed);
                prop_assert!(wait.as_millis() <= 1_032);
            }
            allowed.push((now_ms, cost));
            let recent = allowed.iter().filter(|(at_ms, _)| at_ms + 1_000 >= now_ms);
            prop_assert!(recent.map(|(_, cost)| cost).sum::<u64>() <= 10);
        }
    }
}

#[test]
fn request_above_the_limit_is_refused_for_good() {
    let mut table = RateTable::new(1, 0);
    assert_eq!(table.check(key(0), QUOTA, 3, NOW_MS).remaining, 7);
    for cost in [11, u64::MAX] {
        let decision = table.check(key(0), QUOTA, cost, NOW_MS);
        assert_eq!((decision.is_allowed, decision.retry_after, decision.remaining), (false, None, 7));
    }
}

#[test]
fn changes_of_earlier_steps_arrive_although_they_fill_several_batches() {
    let [mut here, mut there] = [1, 2].map(|node| RateTable::new(node, 0));
    let (mut cursor, keys) = (here.cursor(), 0..2 * BATCH_SHARES as u32);
    send_all(&here, &mut cursor, &mut there);
    for now_ms in [NOW_MS - 100, NOW_MS] {
        keys.clone().for_each(|number| _ = here.check(key(number), QUOTA, 1, now_ms));
    }
    send_all(&here, &mut cursor, &mut there);
    assert!(keys.clone().all(|number| remaining(&mut there, number) == 8));

    // A new node gets the counts of a node that it has never met, and gets them only once.
    let mut newcomer = RateTable::new(3, 0);
    (0..2).for_each(|_| send_all(&there, &mut there.cursor(), &mut newcomer));
    assert!(keys.clone().all(|number| remaining(&mut newcomer, number) == 8));
}

#[test]
fn flood_of_keys_stays_within_the_memory_and_spares_keys_at_their_limit() {
    let mut table = RateTable::new(1, 1);
    (0..100).for_each(|number| _ = table.check(key(number), QUOTA, 10, NOW_MS));
    (100..30_000).for_each(|number| _ = table.check(key(number), QUOTA, 1, NOW_MS));
    assert!(table.status().bytes <= BYTES_MIN as u64 && table.status().evicted > 20_000);
    assert!((0..100).all(|number| remaining(&mut table, number) == 0));

    (0..10).for_each(|_| table.sweep(1_000, NOW_MS + 1_032));
    assert_eq!((table.is_empty(), table.status().bytes, table.changed.len()), (true, 0, 0));
}

#[test]
fn counts_from_a_clock_that_was_far_ahead_are_ignored() {
    let mut table = RateTable::new(1, 0);
    assert!(table.check(key(0), QUOTA, 10, NOW_MS + 3_600_000).is_allowed);
    assert_eq!(remaining(&mut table, 0), 10);
}
