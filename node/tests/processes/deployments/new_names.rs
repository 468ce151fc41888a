//! Nodes are replaced together by nodes with new names.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{
    Model, PROMPT_STOP, QUORUM, leave_together, send_sigterm, service, start, wait_complete, wait_success,
};
use crate::admin::{get, wait_readyz};
use crate::support::{Node, PATIENCE, Reply, Spec, wait_value};

/// A younger cluster admits new names without a trial.
const FIRST_MINUTE: Duration = Duration::from_secs(62);

/// Three members, and three connected newcomers that are still on trial.
struct Rollout {
    old: Vec<Node>,
    new: Vec<Node>,
    model: Model,
}

impl Rollout {
    fn begin(settings: fn(Spec) -> Spec) -> Self {
        let specs = service(6, 3, settings);
        let old = start(&specs[..3]);
        let model = Model::fill(&old[0]);
        sleep(FIRST_MINUTE);

        let new = Vec::from_iter(specs[3..].iter().map(Spec::start));
        for node in &new {
            node.wait_status(PATIENCE, |status| {
                let knows_all = status["members"].as_array().is_some_and(|members| members.len() == 6);
                knows_all && status["configuration"]["is_member"] == false
            });
        }
        Self { old, new, model }
    }
}

fn assert_newcomers_take_over(depart: fn(&[Node])) {
    let Rollout { mut old, new, mut model } = Rollout::begin(|spec| spec);
    let began = Instant::now();
    depart(&old);
    wait_success(&mut old);
    assert!(began.elapsed() < PROMPT_STOP, "the handover waited for the trial: {:?}", began.elapsed());

    for node in &new {
        wait_readyz(node, PATIENCE);
        model.change(node);
    }
    model.check(&new);
}

#[test]
#[ignore = "takes over a minute"]
fn release_only_newcomers_take_over_when_all_members_leave() {
    assert_newcomers_take_over(leave_together);
}

#[test]
#[ignore = "takes over a minute"]
fn release_only_newcomers_take_over_when_all_members_stop() {
    assert_newcomers_take_over(send_sigterm);
}

#[test]
#[ignore = "takes two minutes"]
fn release_only_newcomers_stay_unready_until_killed_members_are_forgotten() {
    let Rollout { mut old, new, .. } = Rollout::begin(|spec| spec.with("--rebalance-after", "10s"));
    old.iter_mut().for_each(Node::kill);

    // Outlast the failure detector, and a new name's wait of twice `--rebalance-after`.
    for _ in 0..40 {
        sleep(Duration::from_secs(1));
        for node in &new {
            assert_eq!(get(node, "/readyz").unwrap().0, 503, "{} cannot answer", node.spec.name);
        }
    }
    let (_, reason) = get(&new[0], "/readyz").unwrap();
    assert!(reason.contains("rumour forget"), "{reason}");

    for node in &old {
        let forget = || new[0].run(&["forget", &node.spec.name]);
        wait_value("the member is forgotten", forget, |output| output.status.success());
    }
    for (count, node) in (1..).zip(&new) {
        wait_readyz(node, PATIENCE);
        assert_eq!(node.client_with(QUORUM).say("INCR ready"), Reply::Number(count));
    }
    wait_complete(&new);
}

#[test]
#[ignore = "can take over 20 s"]
fn release_only_three_of_six_stop_together_and_quorums_continue() {
    let mut blue = start(&service(6, 6, |spec| spec));
    let green = blue.split_off(3);
    let mut model = Model::fill(&blue[0]);
    send_sigterm(&blue);
    model.change_until_exit(&green[0], &mut blue);
    model.check(&green);
}
