//! Delivery reports, and the foreign copies that wait for absent owners while tombstones need their room.

use std::sync::Arc;

use super::*;
use crate::base::consistency::Consistency;
use crate::cluster::configuration::ClusterState;
use crate::cluster::placement::Owners;
use crate::cluster::placement::testing::{copies, founded, members};
use crate::cluster::slot::slot_of;
use crate::engine::testing::{engine_at, engines};
use crate::protocols::replication::testing::carry;
use crate::replica::progress::DeliveryRequest;
use crate::replica::progress::evidence::DirectAccess;

/// Returns a writer that owns nothing and two of three owners of a key, and that key. Only the first owner is connected,
/// and has the writer's value.
fn written() -> ([Arc<Replica>; 3], Bytes) {
    let (nodes, configuration) = (engines::<3>(), founded(copies(3), members(2..=5)));
    let owners = Owners::of(&configuration);
    let is_theirs = |key: &Bytes| !owners.now(slot_of(key)).contains(&3);
    let key = (0..).map(|number| Bytes::from(format!("{number}"))).find(is_theirs).expect("one of many");
    let [writer, first, _] = &nodes;
    let cluster_state = first.cluster.lock().cluster_state(&writer.node, writer.incarnation);
    writer
        .cluster
        .lock()
        .met(ClusterState { configuration: Some(configuration), ..cluster_state }, 1_000_000);
    writer.apply_configuration(false);
    writer.engine().set_plain(key.clone(), "v");
    carry(writer, first);
    (nodes, key)
}

fn pressed() -> DeliveryRequest {
    DeliveryRequest {
        clock: Hlc::ZERO,
        left_behind: Vec::new(),
        is_waiting: true,
        is_pressed: true,
        is_overfull: false,
        runs_version: 0,
    }
}

fn without(members: &[u64]) -> DeliveryRequest {
    let left_behind = members.iter().copied().map(ActorId::new).collect();
    DeliveryRequest { left_behind, is_pressed: false, ..pressed() }
}

/// Returns the slots that the writer reports as copied.
fn ask(writer: &Replica, owner: &Replica, request: DeliveryRequest) -> Option<SlotSet> {
    writer.remover().delivery_report(&owner.node, ActorId::new(owner.incarnation), request).copied
}

#[test]
fn copy_stays_and_is_reported_until_a_majority_of_its_owners_has_it() {
    let ([writer, first, second], key) = written();
    assert_eq!(ask(&writer, &first, pressed()), Some(SlotSet::from_iter([slot_of(&key)])));
    writer.foreign_copies().clear_foreign();
    assert!(writer.store.version(&key).is_some(), "one owner may stop without a reported loss");
    carry(&writer, &second);
    assert!(second.store.version(&key).is_some());
    assert_eq!((writer.store.version(&key), ask(&writer, &first, pressed())), (None, None));
}

#[test]
fn copy_goes_before_the_next_report_if_a_link_breaks_after_a_majority_has_it() {
    let ([writer, first, second], key) = written();
    let third = engine_at(4, 1_000_000);
    let queue = writer.fanout.queue(&third.node);
    let link = writer.foreign_copies().link_queue(&queue, third.incarnation);
    carry(&writer, &second);
    ask(&writer, &first, pressed());
    assert!(writer.store.version(&key).is_some(), "a connected owner lacks it");
    writer.remover().unlink_queue(&queue, link);
    assert_eq!((ask(&writer, &first, pressed()), writer.store.version(&key)), (None, None));
}

#[test]
fn copy_stays_for_an_unconnected_owner_until_that_owner_is_left_behind() {
    let ([writer, first, second], key) = written();
    ask(&writer, &first, without(&[5]));
    carry(&writer, &second);
    assert!(writer.store.version(&key).is_some(), "node 4 owns the key, and is still awaited");
    let report =
        writer.remover().delivery_report(&first.node, ActorId::new(first.incarnation), without(&[5]));
    assert_eq!(report.released, Hlc::ZERO, "the owners must keep a tombstone of the key");

    ask(&writer, &first, without(&[4, 5]));
    assert_eq!(writer.store.version(&key), None);
}

#[test]
fn copy_stays_for_an_owner_whose_link_ends_while_another_member_is_left_behind() {
    let ([writer, first, second], key) = written();
    let third = engine_at(4, 1_000_000);
    let queue = writer.fanout.queue(&third.node);
    let link = writer.foreign_copies().link_queue(&queue, third.incarnation);
    writer.foreign_copies().link_queue(&writer.fanout.queue(&second.node), second.incarnation);
    ask(&writer, &first, without(&[5]));
    assert!(writer.remover().is_removing_without_absent());

    writer.remover().unlink_queue(&queue, link);
    carry(&writer, &second);
    assert!(writer.store.version(&key).is_some(), "node 4 may reconnect and answer a read of the key");

    ask(&writer, &first, without(&[4, 5]));
    assert_eq!(writer.store.version(&key), None);
}

#[test]
fn one_owner_is_enough_if_it_has_no_room_for_tombstones() {
    let ([writer, first, _], key) = written();
    let overfull = || DeliveryRequest { is_overfull: true, ..pressed() };
    assert!(ask(&writer, &engine_at(5, 1_000_000), overfull()).is_some(), "this node does not own the key");
    assert_eq!(ask(&writer, &first, overfull()), None);
    assert_eq!(writer.store.version(&key), None);
}

#[test]
fn dead_copy_stays_without_holding_back_the_tombstones_of_owners() {
    let ([writer, first, _], key) = written();
    let deleted = writer.engine().overwrite(&key[..], |key| {
        key.replace();
    });
    assert!(deleted.is_ok());
    carry(&writer, &first);
    assert_eq!((ask(&writer, &first, pressed()), writer.store.tombstones()), (None, 1));
    assert!(
        writer.foreign_copies().is_delivered(&key, Consistency::One)
            && !writer.foreign_copies().is_delivered(&key, Consistency::Quorum)
    );
}

#[test]
fn copy_is_sent_again_to_an_owner_that_has_left_its_writer_behind() {
    let ([writer, first, _], _) = written();
    let left_behind = vec![ActorId::new(writer.incarnation)];
    let resent = [(); 2].map(|()| {
        ask(&writer, &first, DeliveryRequest { left_behind: left_behind.clone(), ..pressed() });
        writer.foreign_copies().clear_foreign();
        let queued = writer.fanout.queued_for(&first.node);
        carry(&writer, &first);
        queued
    });
    assert_eq!(resent, [1, 0]);
}

#[test]
fn idle_writer_is_asked_once_more_after_the_owners_have_changed() {
    let ([node, writer, _], _) = written();
    let (actor, at) = (ActorId::new(writer.incarnation), |ms| Hlc::from_parts(ms, 0));
    let ask_at = |ms| {
        let (request, changes) =
            node.remover().delivery_request(actor, true).expect("a waiting node always asks");
        let report =
            writer.remover().delivery_report(&node.node, ActorId::new(node.incarnation), request.clone());
        node.remover().handle_delivery_report(actor, request, changes, report, at(ms));
    };
    let is_due = || node.remover().delivery_request(actor, false).is_some();
    ask_at(998_999);
    assert!(!is_due());
    node.progress().owners().confirmations.assign(|_| None, at(997_000));
    assert!(is_due());
    ask_at(999_000);
    assert!(!is_due());
}
