//! Tests of seeds whose addresses change, and of the reports about seeds that cannot be reached.

use std::net::UdpSocket;
use std::thread::sleep;
use std::time::Duration;

use crate::admin::get;
use crate::support::{Names, Node, PATIENCE, Spec, TempDir, free_ports, keygen, local, wait_for, wait_value};

#[test]
fn seed_name_is_resolved_again_until_it_yields_peers() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    names.lead_to(&["127.0.0.1"]);
    let together = |name: &str| Spec::keyed(&dir, name).with("--bootstrap-expect", "2");
    let first = together("a");
    let port = first.peer();
    let first = names.start(&first.with("--seed", &format!("peers.test:{port}")));
    first.wait_status(PATIENCE, |status| status["seeds"][0]["reached"] == true);
    // The second node's only seed is dead, so it cannot find the first node by itself.
    let second =
        together("b").replacing("--listen", &format!("127.0.0.2:{port}")).seed(free_ports(1)).start();
    names.lead_to(&["127.0.0.1", "127.0.0.9", "127.0.0.2"]);
    for node in [&first, &second] {
        node.wait_members(&["a healthy", "b healthy"], PATIENCE);
        node.wait_member(PATIENCE);
    }
}

/// A resolver takes 5 s to pass over a silent first name server, at every lookup.
#[test]
fn slow_answer_of_a_name_server_is_used() {
    let dir = TempDir::new();
    let names = Names::slow(&dir);
    let first = Spec::keyed(&dir, "a").serve();
    let second =
        names.start(&Spec::keyed(&dir, "b").with("--seed", &format!("peers.test:{}", first.spec.peer())));
    second.wait_members(&["a healthy", "b healthy"], PATIENCE);
    assert!(!second.log().contains("not serving"), "{}", second.log());
}

#[test]
fn advertised_name_is_followed_to_its_new_address() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    names.lead_to(&["127.0.0.2"]);
    let first = Spec::keyed(&dir, "a").serve();
    let spec = Spec::keyed(&dir, "b").seed(first.spec.peer());
    let port = spec.peer();
    let spec = spec.replacing("--listen", &format!("0.0.0.0:{port}"));
    let _second = names.start(&spec.with("--advertise", &format!("b.test:{port}")));
    for ip in ["127.0.0.2", "127.0.0.3"] {
        names.lead_to(&[ip]);
        first.wait_status(PATIENCE, |status| status["members"][1]["addr"] == format!("{ip}:{port}"));
    }
}

#[test]
fn new_nodes_found_no_cluster_while_a_name_server_may_name_theirs() {
    let dir = TempDir::new();
    let names = Names::slow(&dir);
    let first = Spec::keyed(&dir, "a").serve();
    let name = format!("peers.test:{}", first.spec.peer());
    let joining = |node| Spec::keyed(&dir, node).with("--bootstrap-expect", "2").with("--seed", &name);
    let second = names.start(&joining("b"));
    let third = names.start(&joining("c").seed(second.spec.peer()));
    for node in [&second, &third] {
        node.wait_members(&["a healthy", "b healthy", "c healthy"], PATIENCE);
        assert!(!node.log().contains("founded separately"), "{}", node.log());
    }
}

/// Starts two new nodes, of which only `informed` has a seed in a running cluster. That seed's name resolves late.
fn assert_late_address_is_tried_before_founding(informed: &str, other: &str) {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    let first = Spec::keyed(&dir, "a").serve();
    let joining = |node| Spec::keyed(&dir, node).with("--bootstrap-expect", "2");
    let informed =
        names.start(&joining(informed).with("--seed", &format!("peers.test:{}", first.spec.peer())));
    let other = joining(other).seed(informed.spec.peer()).start();
    informed.wait_log("cannot find a seed");

    // A quick answer from the first node would hide a founding that begins too early.
    first.signal("STOP");
    names.lead_to(&["127.0.0.1"]);
    informed.wait_status(PATIENCE, |status| status["seeds"][0]["error"].is_null());
    sleep(Duration::from_millis(400));
    first.signal("CONT");

    for node in [&informed, &other] {
        node.wait_members(&["a healthy", "b healthy", "c healthy"], PATIENCE);
        assert!(!node.log().contains("founded separately"), "{}", node.log());
    }
}

#[test]
fn a_candidate_tries_a_late_address_before_it_founds_a_cluster() {
    assert_late_address_is_tried_before_founding("b", "c");
}

#[test]
fn a_voter_tries_a_late_address_before_it_consents_to_a_founding() {
    assert_late_address_is_tried_before_founding("c", "b");
}

#[test]
fn operator_founds_a_cluster_without_the_seed_that_a_name_cannot_find() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    names.lead_to(&[]);
    let node = names.start(&Spec::keyed(&dir, "a").with("--seed", "peers.test:7400"));
    node.wait_status(PATIENCE, |status| {
        status["warnings"].to_string().contains("rumour forget peers.test:7400")
    });
    assert!(node.say("SET k v").error().starts_with("LOADING"));

    assert!(node.run(&["forget", "peers.test:7400"]).status.success());

    node.wait_ready(PATIENCE);
    node.wait_member(PATIENCE);
}

#[test]
fn a_node_stops_in_time_although_no_name_server_answers() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    let mut node = names.start(&Spec::keyed(&dir, "a").with("--seed", "peers.test:7400"));
    wait_for("its admin door is open", PATIENCE, || node.try_status());
    assert_eq!(node.terminate(), Some(0));
}

/// Waits until the log and `/readyz` both name `cause`, and returns their texts.
fn wait_cause(node: &Node, cause: &str) -> String {
    let ask = || get(node, "/readyz").map_or_default(|(_, body)| body);
    let body = wait_value("/readyz names the cause", ask, |body| body.contains(cause));
    node.wait_log(cause);
    body + &node.log()
}

#[test]
fn blocked_udp_is_named_although_the_node_is_its_own_seed() {
    let silent = UdpSocket::bind(local(0)).unwrap();
    let spec = Spec::keyed(&TempDir::new(), "a").with("--bootstrap-expect", "2");
    let own = spec.peer();
    let node = spec.seed(own).seed(silent.local_addr().unwrap().port()).start();
    wait_cause(&node, "UDP is not blocked");
}

#[test]
fn wrong_cluster_name_or_key_is_named_once_and_not_blamed_on_udp() {
    let dir = TempDir::new();
    let seed = Spec::keyed(&dir, "a").serve();
    for (spec, cause) in [
        (Spec::keyed(&dir, "b").with("--cluster", "other"), "another cluster name"),
        (Spec::new(&dir, "c", &keygen(&dir, "other.key")), "check the cluster key"),
    ] {
        let node = spec.seed(seed.spec.peer()).start();
        node.wait_log("not serving");
        let said = wait_cause(&node, cause);
        assert!(!said.contains("UDP is not blocked") && !said.contains("upgrade"), "{said}");
        assert_eq!(said.matches("cannot connect to a peer").count(), 1, "{said}");
    }
}

#[test]
fn unknown_host_name_is_named() {
    let dir = TempDir::new();
    let names = Names::new(&dir);
    names.lead_to(&[]);
    let node = names.start(&Spec::keyed(&dir, "a").with("--seed", "peers.test:7400"));
    let said = wait_cause(&node, "cannot be resolved");
    assert!(said.contains("cannot connect to peers.test:7400"), "{said}");
}
