//! Malformed messages are rejected, and the comparison continues afterwards.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rumour_crdt::reconcile::{Initiator, Position};

use super::replicas::{Memory, all_slots, ask, replicas, respond};

/// Corrupts some bytes of a message, and optionally changes its length.
fn damage(message: &mut Vec<u8>, changes: &[(prop::sample::Index, u8)], len: Option<prop::sample::Index>) {
    changes.iter().for_each(|(index, byte)| *index.get_mut(message) ^= byte);
    if let Some(len) = len {
        message.resize(len.index(message.len() * 2), 7);
    }
}

proptest! {
    #![proptest_config(crate::contents_laws::config_with_cases(32))]

    #[test]
    fn any_bytes_are_refused_or_answered(mut bytes in prop::collection::vec(any::<u8>(), 0..200), kind in 0..5_u8) {
        let (ends, _) = replicas(1_000, 100, 5);
        if let Some(first) = bytes.first_mut() {
            *first = kind;
        }
        _ = respond(&ends[0], &all_slots(), &bytes);
        let mut initiator = Initiator::new(all_slots(), 1);
        prop_assert!(initiator.answer(&bytes).is_err());
        for _ in 0..8 {
            if ask(&mut initiator, &ends[0], &mut Vec::new()).is_some() {
                _ = initiator.answer(&bytes);
            }
        }
    }

    /// Corrupted requests are harmless. So are corrupted responses that are rejected, because the request
    /// stays pending.
    #[test]
    fn damage_is_refused_or_does_no_harm(
        differences in 0..2_000_usize,
        changes in prop::collection::vec((any::<prop::sample::Index>(), 1..=u8::MAX), 1..4),
        len: Option<prop::sample::Index>,
        few_slots: bool,
        salt: u64,
    ) {
        let (ends, truth) = replicas(5_000, differences, salt);
        let slots = if few_slots { (0..100).collect() } else { all_slots() };
        let mut initiator = Initiator::new(slots.clone(), salt);
        let (mut found, mut was_misled) = (Vec::new(), false);
        while let Some(request) = ask(&mut initiator, &ends[0], &mut found) {
            let mut damaged = request.clone();
            damage(&mut damaged, &changes, len);
            _ = respond(&ends[1], &slots, &damaged);

            let answer = respond(&ends[1], &slots, &request)?.bytes;
            let mut damaged = answer.clone();
            damage(&mut damaged, &changes, len);
            match initiator.answer(&damaged) {
                Ok(()) => was_misled = true,
                Err(_) => initiator.answer(&answer)?,
            }
        }
        let is_compared = |at: &&Position| slots.contains(&at.slot) && !initiator.to_list().contains(&at.slot);
        let found: BTreeSet<Position> = found.into_iter().collect();
        let expected = truth.iter().filter(is_compared);
        prop_assert!(was_misled || found.iter().filter(is_compared).eq(expected));
    }
}

#[test]
fn unanswered_request_is_retried_with_new_salt() {
    let (ends, truth) = replicas(1_000, 1, 5);
    let mut initiator = Initiator::new(all_slots(), 1);
    let mut found = Vec::new();
    let lost = ask(&mut initiator, &ends[0], &mut found).unwrap();
    while let Some(request) = ask(&mut initiator, &ends[0], &mut found) {
        assert_ne!(request, lost);
        initiator.answer(&respond(&ends[1], &all_slots(), &request).unwrap().bytes).unwrap();
    }
    assert_eq!(found, truth);
}

#[test]
fn errors_describe_the_malformed_message() {
    let empty = Memory::default();
    let refused = |request: &[u8]| respond(&empty, &all_slots(), request).unwrap_err().to_string();
    assert_eq!(refused(&[]), "the peer's message is truncated");
    let request = ask(&mut Initiator::new(all_slots(), 1), &empty, &mut Vec::new()).unwrap();
    assert_eq!(refused(&[&request[..], &[0]].concat()), "the peer's message has trailing bytes");
    let unasked = Initiator::new(all_slots(), 1).answer(&[0]).unwrap_err();
    assert_eq!(unasked.to_string(), "the peer's message is a response without a request");
}
