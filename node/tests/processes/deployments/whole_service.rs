//! All nodes stop, together or in turn.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{
    Model, PROMPT_STOP, leave_together, own_folder, send_sigterm, service, shared_folder, start, wait_success,
};
use crate::support::{Reply, Spec};

fn stop_five_nodes_two_seconds_apart(settings: fn(Spec) -> Spec) {
    let specs = service(5, 5, settings);
    let mut nodes = start(&specs);
    let mut model = Model::fill(&nodes[0]);
    for node in &nodes[..4] {
        node.signal("TERM");
        for _ in 0..10 {
            sleep(Duration::from_millis(200));
            model.change(&nodes[4]);
        }
    }
    nodes[4].signal("TERM");
    wait_success(&mut nodes);
    model.check(&start(&specs));
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_staggered_stop_saves_the_last_writes_in_a_shared_folder() {
    stop_five_nodes_two_seconds_apart(shared_folder);
}

#[test]
#[ignore = "too slow for the gate"]
fn release_only_staggered_stop_saves_the_last_writes_in_separate_folders() {
    stop_five_nodes_two_seconds_apart(own_folder);
}

#[test]
fn all_nodes_leave_without_waiting_for_a_successor() {
    let mut nodes = start(&service(3, 3, |spec| spec));
    Model::fill(&nodes[0]);
    let began = Instant::now();
    leave_together(&nodes);
    wait_success(&mut nodes);
    assert!(began.elapsed() < PROMPT_STOP, "{:?}", began.elapsed());
}

#[test]
fn last_node_exits_with_0_after_saving_everything() {
    let specs = service(3, 3, shared_folder);
    let mut nodes = start(&specs);
    let model = Model::fill(&nodes[0]);
    send_sigterm(&nodes[..2]);
    wait_success(&mut nodes[..2]);
    assert_eq!(nodes[2].say("SET last write"), Reply::ok());
    assert_eq!(nodes[2].terminate(), Some(0));

    let restarted = start(&specs);
    model.check(&restarted[..1]);
    assert_eq!(restarted[0].say("GET last"), Reply::bulk("write"));
}
