//! Handovers after a partition, and after a change of the owners.

use super::*;
use crate::cluster::placement::Replicas;
use crate::cluster::placement::testing::{copies, founded, members};

#[test]
fn successor_stops_waiting_for_a_slow_session_sooner_in_a_cache_that_evicts() {
    for (evicts, patience_ms) in [(false, 5_000), (true, 1_000)] {
        let mut net = Net::three(Partition::Continue);
        (net.evicts, net.syncs_stall) = (evicts, true);
        net.isolate(0);
        net.run(patience_ms);
        assert_eq!(net.leaders(), [0]);
        net.run(500);
        assert_eq!(net.leaders(), [0, 1]);
    }
}

#[test]
fn primary_that_returns_from_the_smaller_side_syncs_before_it_leads_again() {
    let mut net = Net::three(Partition::Continue);
    net.owners = Some(Arc::new(Owners::of(&founded(Replicas::All, members(0..3)))));
    net.isolate(0);
    net.run(1_000);
    net.syncs_stall = true;
    (1..3).for_each(|other| net.link(0, other));
    net.run(10_000);
    assert_eq!(net.leaders(), [1]);
    net.syncs_stall = false;
    net.run(1_000);
    assert_eq!(net.leaders(), [0]);
}

#[test]
fn each_owner_leads_its_slots_once_the_cluster_has_outgrown_one_primary() {
    let mut net = Net::three(Partition::Continue);
    let owners = Arc::new(Owners::of(&founded(copies(1), members(0..3))));
    net.owners = Some(owners.clone());
    net.run(1_000);
    let slot = owners.slots_of(2).iter().next().expect("it has a third of them");
    assert_eq!(net.nodes[0].choose(slot), Choice::Other(&name(2)));
    for node in &net.nodes {
        assert_eq!(*node.leads(), owners.slots_of(node.incarnation));
        assert_eq!((node.primary_of_all(), node.outgrown_ms()), (None, Some(1_000 - TICK_MS)));
        assert!(node.is_needed() && !node.needs_majority() && !node.needs_relay(slot));
    }
}
