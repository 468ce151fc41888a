//! Tests of the admin port as a load balancer and Prometheus use it.

use std::net::UdpSocket;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

use serde_json::Value;

use crate::shared::http::request;
use crate::slots::{settled_cluster, wait_settled};
use crate::support::{Node, PATIENCE, Spec, TempDir, cluster, local, wait_for, write_keys};

/// Sends a GET request. Returns the status code and the body.
pub(crate) fn get(node: &Node, path: &str) -> Result<(u16, String), String> {
    request(node.spec.admin(), &format!("GET {path}"), "Host: localhost")
}

#[track_caller]
pub(crate) fn wait_readyz(node: &Node, within: Duration) {
    wait_for(&format!("{} is ready", node.spec.name), within, || match get(node, "/readyz")? {
        (200, _) => Ok(()),
        (_, why) => Err(why),
    });
}

#[test]
fn a_node_is_healthy_at_once_and_ready_once_it_serves() {
    let dir = TempDir::new();
    let silent = UdpSocket::bind(local(0)).expect("a socket");
    let seed = silent.local_addr().expect("its port").port();
    let node = Spec::keyed(&dir, "a").seed(seed).start();
    let healthy = wait_for("the admin door is open", PATIENCE, || get(&node, "/healthz"));
    assert_eq!(healthy.0, 200);
    let (code, body) = get(&node, "/readyz").expect("an answer");
    assert_eq!(code, 503, "{body}");
    assert!(body.contains("joining"), "{body}");
    let ready = |node: &Node, expected: u16| {
        wait_for("the node is ready or not", PATIENCE, || match get(node, "/readyz")? {
            (code, body) if code == expected && !body.contains("joining") => Ok(body),
            other => Err(format!("{other:?}")),
        })
    };
    let body = ready(&node, 503);
    assert!(body.contains("has not joined a cluster") && body.contains("--bootstrap-expect"), "{body}");
    assert!(node.say("SET k v").error().starts_with("LOADING"));
    ready(&Spec::keyed(&dir, "b").start(), 200);
    assert_eq!(get(&node, "/api/v2").expect("an answer").0, 404);
    // Proxies use arbitrary host names, but a browser with such a name may be a victim of DNS rebinding.
    for (line, agent, code) in [
        ("GET /api/v1/status", "proxy", 200),
        ("GET /api/v1/status", "Mozilla/5.0", 403),
        ("GET /", "proxy", 403),
    ] {
        let answer = request(node.spec.admin(), line, &format!("Host: example.com\r\nUser-Agent: {agent}"));
        assert_eq!(answer.expect("an answer").0, code, "{line} by {agent}");
    }
}

#[test]
fn a_ready_node_stays_ready_while_members_join_and_leave() {
    let dir = TempDir::new();
    let nodes = settled_cluster(&dir, 3, |spec| spec.with("--replicas", "2"));
    nodes.iter().for_each(|node| wait_readyz(node, PATIENCE));
    write_keys(nodes[0].addr(), 0..5_000, "x");
    let ((watching, over), watched) = (channel::<()>(), &nodes);
    std::thread::scope(|threads| {
        let watch = threads.spawn(move || {
            while over.try_recv() == Err(TryRecvError::Empty) {
                for node in watched {
                    let (code, body) = get(node, "/readyz").expect("an answer");
                    assert_eq!(code, 200, "{}: {body}", node.spec.name);
                }
            }
        });
        // Moving the sender here also stops the watcher if this closure panics.
        let watching = watching;
        let mut newcomer = Spec::keyed(&dir, "d").with("--replicas", "2").seed(nodes[0].spec.peer()).start();
        wait_readyz(&newcomer, PATIENCE);
        let left = newcomer.run(&["leave"]);
        assert!(left.status.success(), "{left:?}");
        assert_eq!(newcomer.wait_end(PATIENCE).code(), Some(0));
        wait_settled(&nodes);
        drop(watching);
        watch.join().expect("all stayed ready");
    });
}

#[test]
fn metrics_and_members_match_the_status() {
    let nodes = cluster(&TempDir::new(), 2);
    // Retry, because the clock offsets are measured continuously and may change between the two requests.
    wait_for("both say the same", PATIENCE, || {
        let (code, members) = get(&nodes[0], "/api/v1/members")?;
        let mut members: Value = serde_json::from_str(&members).expect("JSON");
        let mut status = nodes[0].status();
        // The figures of a link change with every packet.
        for list in [&mut members, &mut status["members"]] {
            list[1]["link"].take()["sent_packets"].as_u64().ok_or("the peer has no link")?;
        }
        let same = (code, &members) == (200, &status["members"]);
        if same { Ok(()) } else { Err(format!("{code}: {members} and {status}")) }
    });
    write_keys(nodes[0].addr(), 0..100, "x");
    let (code, text) = get(&nodes[0], "/metrics").expect("an answer");
    assert_eq!(code, 200);
    assert!(text.lines().any(|line| line == "rumour_keys 100"), "{text}");
    assert!(text.lines().any(|line| line.starts_with("# TYPE rumour_keys ")), "{text}");
    assert!(text.ends_with("# EOF\n"), "{text}");
}
