use super::*;
use crate::cluster::placement::testing::name;

const LIMIT_MS: u64 = 500;
const HOUR_MS: i64 = 3_600_000;
/// The true time at which steady time is zero.
const BEGIN_MS: i64 = 1_790_000_000_000;

/// Returns a reading, taken at `at_ms` with a round trip of `round_trip_ms`, of a clock that is off by
/// `error_ms`.
fn reading(at_ms: u64, error_ms: i64, round_trip_ms: u64) -> SkewSample {
    let wall_ms = (BEGIN_MS + at_ms as i64 + error_ms) as u64;
    let sent_ms = at_ms - round_trip_ms / 2;
    SkewSample { sent_ms, received_ms: sent_ms + round_trip_ms, wall_ms, lead_ms: Some(0) }
}

/// A settled node whose own clock is `own_ms` off, with peers whose clocks are `errors_ms` off.
fn settled(own_ms: i64, errors_ms: &[i64]) -> Skew {
    let mut skew = Skew::new(LIMIT_MS, BEGIN_MS + own_ms);
    for (peer, error_ms) in errors_ms.iter().enumerate() {
        assert!(skew.read(&name(peer), 1, reading(1_000, *error_ms, 10)));
    }
    skew.settle();
    skew
}

/// Judges often enough for a state change, and returns the last judgement.
fn judge(skew: &mut Skew, own_ms: i64, now_ms: u64) -> Judgement {
    for _ in 1..JUDGEMENTS_NEEDED {
        skew.judge(BEGIN_MS + own_ms, now_ms);
    }
    skew.judge(BEGIN_MS + own_ms, now_ms)
}

fn off(judgement: &Judgement) -> Option<i64> {
    judgement.fault.map(|fault| fault.off_ms)
}

#[test]
fn local_clock_within_the_limit_is_used() {
    let mut skew = settled(450, &[0, 0, 0]);
    let judgement = judge(&mut skew, 450, 2_000);
    assert_eq!(judgement.fault, None);
    assert_eq!(judgement.offset_ms, BEGIN_MS + 450);
    assert_eq!(judgement.median_ms, Some(BEGIN_MS));
}

#[test]
fn faulty_local_clock_is_replaced_by_peer_median() {
    for off_ms in [-HOUR_MS, -700, 700, HOUR_MS] {
        let mut skew = settled(off_ms, &[0, 0, 0]);
        let judgement = skew.judge(BEGIN_MS + off_ms, 2_000);
        assert_eq!(judgement.fault, Some(Off { off_ms, peers: 3 }), "at once after it settled");
        assert_eq!(judgement.offset_ms, BEGIN_MS);
        assert_eq!(judgement.changes, [(None, Some(off_ms))]);
    }
}

#[test]
fn faulty_minority_does_not_fault_a_correct_clock() {
    for errors_ms in
        [&[0, HOUR_MS][..], &[0, 0, -HOUR_MS], &[0, 0, HOUR_MS, HOUR_MS], &[0, 0, HOUR_MS, -HOUR_MS]]
    {
        let mut skew = settled(0, errors_ms);
        let judgement = judge(&mut skew, 0, 2_000);
        assert_eq!((off(&judgement), judgement.offset_ms), (None, BEGIN_MS), "{errors_ms:?}");
        let named = skew.offs(BEGIN_MS, 2_000);
        for (peer, error_ms) in errors_ms.iter().enumerate() {
            let (_, off_ms, faulty) = named[1 + peer].clone();
            assert_eq!((off_ms, faulty), (*error_ms, *error_ms != 0), "{errors_ms:?}");
        }
    }
}

#[test]
fn two_disagreeing_clocks_keep_the_previous_offset() {
    let mut skew = settled(0, &[0]);
    assert_eq!(judge(&mut skew, 0, 1_500).fault, None);
    // This node's clock jumps, and the node keeps its previous offset.
    let judgement = judge(&mut skew, HOUR_MS, 2_000);
    assert_eq!(judgement.fault, Some(Off { off_ms: HOUR_MS, peers: 1 }));
    assert_eq!(judgement.offset_ms, BEGIN_MS);

    // The peer's clock jumps, and this node does not follow it.
    let mut skew = settled(0, &[0]);
    judge(&mut skew, 0, 1_500);
    skew.read(&name(0), 1, reading(2_000, HOUR_MS, 10));
    let judgement = judge(&mut skew, 0, 2_000);
    assert_eq!(off(&judgement), Some(-HOUR_MS));
    assert_eq!(judgement.offset_ms, BEGIN_MS);
}

#[test]
fn new_node_follows_its_only_peer() {
    let mut skew = settled(HOUR_MS, &[0]);
    let judgement = skew.judge(BEGIN_MS + HOUR_MS, 2_000);
    assert_eq!((off(&judgement), judgement.offset_ms), (Some(HOUR_MS), BEGIN_MS));
}

#[test]
fn local_jump_is_detected_without_new_readings() {
    let mut skew = settled(0, &[0, 0]);
    judge(&mut skew, 0, 1_500);
    let first = skew.judge(BEGIN_MS + HOUR_MS, 2_000);
    assert_eq!((off(&first), first.offset_ms), (None, BEGIN_MS), "one judgement alone is no verdict");
    let second = skew.judge(BEGIN_MS + HOUR_MS, 2_250);
    assert_eq!((off(&second), second.offset_ms), (Some(HOUR_MS), BEGIN_MS));
}

#[test]
fn clock_is_in_doubt_until_the_verdict() {
    let mut skew = settled(0, &[0, 0]);
    assert_eq!((judge(&mut skew, 0, 1_500).fault, skew.is_in_doubt()), (None, false));
    // All clocks are adjusted at once, and the readings of the peers predate that.
    assert_eq!((skew.judge(BEGIN_MS + HOUR_MS, 2_000).fault, skew.is_in_doubt()), (None, true));
    for peer in 0..2 {
        skew.read(&name(peer), 1, reading(2_010, HOUR_MS, 10));
    }
    assert_eq!((skew.judge(BEGIN_MS + HOUR_MS, 2_250).fault, skew.is_in_doubt()), (None, false));
    // A confirmed fault is no longer in doubt.
    assert!(judge(&mut skew, 0, 2_500).fault.is_some());
    assert!(!skew.is_in_doubt());
}

#[test]
fn single_outlier_does_not_fault_the_local_clock() {
    let mut skew = settled(0, &[0, 0]);
    assert_eq!(skew.judge(BEGIN_MS, 1_500).fault, None);
    for round in 0..20 {
        let own_ms = if round % 2 == 0 { 5_000 } else { 0 };
        let judgement = skew.judge(BEGIN_MS + own_ms, 2_000 + round * 250);
        assert_eq!((off(&judgement), judgement.offset_ms), (None, BEGIN_MS));
    }
}

#[test]
fn fault_clears_only_well_within_the_limit() {
    let mut skew = settled(2_000, &[0, 0]);
    assert_eq!(off(&skew.judge(BEGIN_MS + 2_000, 2_000)), Some(2_000));
    assert_eq!(off(&judge(&mut skew, 480, 2_500)), Some(480));
    let judgement = judge(&mut skew, 100, 3_000);
    assert_eq!((off(&judgement), judgement.offset_ms), (None, BEGIN_MS + 100));
    assert_eq!(judgement.changes, [(None, None)]);
}

#[test]
fn slow_or_uncertain_readings_cause_no_fault() {
    let mut skew = Skew::new(LIMIT_MS, BEGIN_MS);
    assert!(!skew.read(&name(0), 1, reading(5_000, HOUR_MS, 1_002)));
    assert!(!skew.read(
        &name(0),
        1,
        SkewSample { sent_ms: 0, received_ms: 0, wall_ms: u64::MAX, lead_ms: None }
    ));
    assert!(!skew.knows(&name(0), 1));
    // The clock appears 800 ms off, but only about 400 ms are certain.
    assert!(skew.read(&name(0), 1, reading(5_000, 800, 800)));
    skew.settle();
    assert_eq!(judge(&mut skew, 0, 5_500).fault, None);
    // A fast round trip removes the uncertainty.
    assert!(skew.read(&name(0), 1, reading(6_000, 800, 10)));
    assert_eq!(off(&judge(&mut skew, 0, 6_500)), Some(-800));
}

#[test]
fn fastest_reading_is_used_until_contradicted() {
    let mut skew = Skew::new(LIMIT_MS, BEGIN_MS);
    skew.settle();
    skew.read(&name(0), 1, reading(1_000, 3, 4));
    for at in 2..20 {
        skew.read(&name(0), 1, reading(at * 1_000, 150, 400));
    }
    assert_eq!(skew.judge(BEGIN_MS, 20_000).median_ms, Some(BEGIN_MS + 150), "eight readings are kept");
    skew.read(&name(0), 1, reading(20_000, 3, 4));
    assert_eq!(skew.judge(BEGIN_MS, 20_000).median_ms, Some(BEGIN_MS + 3));
    skew.read(&name(0), 1, reading(21_000, 2_000, 400));
    assert_eq!(
        skew.judge(BEGIN_MS, 21_000).median_ms,
        Some(BEGIN_MS + 2_000),
        "what it contradicts is dropped"
    );
}

#[test]
fn unsettled_or_lone_node_trusts_its_own_clock() {
    let mut skew = Skew::new(LIMIT_MS, BEGIN_MS);
    skew.read(&name(0), 1, reading(1_000, HOUR_MS, 10));
    assert_eq!(
        judge(&mut skew, 0, 1_000),
        Judgement { offset_ms: BEGIN_MS, changes: vec![], ..Judgement::default() }
    );
    skew.forget(&name(0));
    skew.settle();
    assert_eq!(judge(&mut skew, HOUR_MS, 2_000).offset_ms, BEGIN_MS + HOUR_MS);
}

#[test]
fn readings_expire_and_reset_for_new_incarnations() {
    let mut skew = settled(HOUR_MS, &[0, 0]);
    assert!(skew.judge(BEGIN_MS + HOUR_MS, 2_000).fault.is_some());
    assert!(skew.knows(&name(0), 1) && !skew.knows(&name(0), 2));
    skew.read(&name(0), 2, reading(2_000, 0, 10));
    assert!(!skew.knows(&name(0), 1));
    let judgement = skew.judge(BEGIN_MS + HOUR_MS, 3_000 + SAMPLE_TTL_MS);
    assert_eq!((judgement.fault, judgement.median_ms), (None, None));
    assert_eq!(judgement.offset_ms, BEGIN_MS + HOUR_MS);
}

#[test]
fn number_of_tracked_peers_is_limited() {
    let mut skew = Skew::new(LIMIT_MS, BEGIN_MS);
    for peer in 0..PEERS_LIMIT {
        assert!(skew.read(&name(peer), 1, reading(1_000, 0, 10)));
    }
    assert!(!skew.read(&name(PEERS_LIMIT), 1, reading(1_000, 0, 10)));
    assert!(skew.read(&name(0), 1, reading(1_000, 0, 10)));
}

#[test]
fn former_members_outvote_the_current_ones_only_if_those_are_too_few() {
    let peers = [1, 2, 3, 4, 5].map(name);
    for (current, is_faulty) in [(2, false), (1, true)] {
        let mut skew = Skew::new(500, 0);
        // All clocks were set forward after the last readings of the former members.
        for (index, peer) in peers.iter().enumerate() {
            let wall_ms = if index < current { 2_000 } else { 0 };
            assert!(skew.read(peer, 1, SkewSample { sent_ms: 0, received_ms: 0, wall_ms, lead_ms: None }));
        }
        skew.settle();
        skew.forget_former(|peer| peers[..current].contains(peer));
        assert_eq!(skew.judge(2_000, 0).fault.is_some(), is_faulty);
    }
}
