use super::*;
use crate::engine::Engine;
use crate::engine::testing::engine_at;
use crate::replica::report::status::{ConfigurationStatus, Figures};

fn configuration(members: Vec<NodeId>) -> ConfigurationStatus {
    ConfigurationStatus {
        number: 1,
        generation: 1,
        founded_ms: 1,
        replicas: "all".to_owned(),
        members,
        is_member: true,
        caught_up: true,
    }
}

#[tokio::test]
async fn only_a_minority_may_fail_if_routed_commands_need_a_majority() {
    let nodes: [NodeId; 3] = ["x", "y", "z"].map(|name| name.parse().unwrap());
    let mut status = Engine::offline(engine_at(1, 1_000_000)).status();
    status.routing = Some(RoutingStatus { needs_majority: true, ..RoutingStatus::default() });
    status.configuration = Some(configuration(nodes.to_vec()));
    let verdict = |down: usize, not_ready: Option<NotReady>| {
        // The status lists none of the three as running, so those that are retained count as stopped.
        let mut gone = members(&status, &History::default(), |_| MemberPlace::default());
        gone.retain(|(_, member)| nodes[..down].contains(&member.node));
        let copies_min = 3 - down as u64;
        let slots = Coverage { complete: 0, short: 0, ownerless: 0, copies_min, moving: false };
        judge(&status, not_ready, None, &gone, slots, Margins::default(), None)
    };
    assert_eq!([0, 1].map(|down| verdict(down, None).may_fail), [1, 0]);
    let minority = verdict(2, Some(NotReady::NoMajority));
    assert_eq!(minority.health, Health::Unavailable);
    assert!(minority.cause.unwrap().starts_with("x and y are unreachable, so "));
    assert!(minority.action.unwrap().ends_with("`rumour forget x`, `rumour forget y`."));
}

#[tokio::test]
async fn broken_link_of_a_worker_degrades_the_verdict_of_a_server() {
    let mut status = Engine::offline(engine_at(1, 1_000_000)).status();
    let worker = serde_json::json!({
        "node": "worker", "addr": "", "state": "healthy", "incarnation": "", "queued": 0, "clock_fault": false,
        "weight": 0, "zone": "", "slots": 0,
    });
    status.members = vec![serde_json::from_value(worker).unwrap()];
    status.configuration = Some(configuration(vec![status.node.clone()]));
    let verdict = |warnings| {
        let mut history = History::default();
        history.add(0, [("worker".parse().unwrap(), Figures { warnings, ..Figures::default() })].into());
        let mut members = members(&status, &history, |_| MemberPlace::default());
        members.retain(|(_, member)| member.node != status.node);
        let slots = Coverage { complete: 0, short: 0, ownerless: 0, copies_min: 1, moving: false };
        judge(&status, None, None, &members, slots, Margins::default(), None)
    };
    assert_eq!(verdict(Vec::new()).health, Health::Healthy);
    let warned = verdict(vec![broken_link()]);
    assert_eq!(warned.health, Health::Degraded);
    assert_eq!(warned.cause.unwrap(), "worker is not connected to some running nodes");
}

#[tokio::test]
async fn node_that_cannot_answer_is_unavailable_and_names_the_cause() {
    let nodes: Vec<NodeId> = vec!["far".parse().unwrap()];
    let mut status = Engine::offline(engine_at(1, 1_000_000)).status();
    status.routing = Some(RoutingStatus { waiting_for: nodes.clone(), ..RoutingStatus::default() });
    let slots = Coverage { complete: 0, short: 0, ownerless: 0, copies_min: 3, moving: false };
    let verdict = |not_ready| judge(&status, not_ready, None, &[], slots, Margins::default(), None);
    for not_ready in [None, Some(NotReady::CatchingUp), Some(NotReady::NoPrimary { nodes })] {
        let outage = verdict(not_ready);
        assert_eq!(outage.health, Health::Unavailable);
        assert!(outage.cause.unwrap().ends_with("waiting for far"));
    }

    let waiting = verdict(Some(NotReady::SilentSeeds { seeds: vec!["[::1]:7470".to_owned()] }));
    assert_eq!(waiting.health, Health::Unavailable);
    assert!(waiting.action.unwrap().contains("`rumour forget '[::1]:7470'`"));
}

#[tokio::test]
async fn member_that_may_be_cut_off_is_not_to_be_restarted() {
    let mut status = Engine::offline(engine_at(1, 1_000_000)).status();
    status.configuration = Some(configuration(vec!["far".parse().unwrap()]));
    let mut gone = members(&status, &History::default(), |_| MemberPlace::default());
    gone.retain(|(_, member)| member.node != status.node);
    let slots = Coverage { complete: 0, short: 0, ownerless: 0, copies_min: 1, moving: false };
    let action = judge(&status, None, None, &gone, slots, Margins::default(), None).action.unwrap();
    assert!(action.starts_with("If far is running, fix the network and restart nothing."), "{action}");
    assert!(action.ends_with("`rumour forget far`."), "{action}");
}
