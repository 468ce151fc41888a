//! Tests updates that an owner executes for the clients of another node.

use std::num::NonZeroU16;

use rumour::placement::Replicas;

use crate::support::cluster::Nodes;
use crate::support::{Reply, assert_line, eventually, line};
use crate::tracking::{dropped, listening};

/// Starts two nodes with one owner per key. Also returns a key of the second node, which keeps its slot when text is
/// appended.
fn two_nodes() -> (Nodes, String) {
    let nodes = Nodes::start_equipped(
        2,
        |node| node.replicas(Replicas::Count(NonZeroU16::MIN)),
        |door, _| crate::support::with_users(door, "user limited on nopass +@all ~*open"),
    );
    eventually("each owns a half", || {
        let mut slots = nodes.iter().map(|door| door.node.status().slots);
        slots.all(|slots| slots.served == slots.owned && slots.served < 16_384 && !slots.moving)
    });
    let mut keys = (0..).map(|number| format!("{{{number}}}"));
    let key = keys.find(|key| !nodes[0].node.engine().holds(key.as_bytes())).unwrap();
    (nodes, key)
}

#[test]
fn pipeline_of_local_and_foreign_keys_is_answered_in_order() {
    let (nodes, _) = two_nodes();
    let (mut client, long) = (nodes[0].client(), "x".repeat(70_000));
    for database in [0, 3] {
        client.say(&format!("SELECT {database}"));
        let (mut pipeline, mut expected) = (String::new(), Vec::new());
        for key in 0..20 {
            client.call(&["SET", &format!("long{key}"), &long]);
            pipeline += &format!("INCR n{key}\r\nSET n{key} 7\r\nINCR n{key}\r\nDECRBY n{key} 3\r\n");
            // The owner leaves the long reply out, so it must not delete the key either.
            pipeline += &format!("GET long{key}\r\nDEL long{key}\r\nEXISTS long{key}\r\n");
            expected.extend([":1", "+OK", ":8", ":5"].map(line));
            expected.extend([Reply::Text('$', long.clone()), line(":1"), line(":0")]);
        }
        client.send(pipeline.as_bytes());
        assert!(expected.iter().all(|expected| client.reply() == *expected));
    }
}

#[test]
fn receiver_checks_permissions_and_reports_the_command() {
    let (nodes, key) = two_nodes();
    let (mut client, mut monitor) = (nodes[0].client(), nodes[0].client());
    assert_eq!(client.say("AUTH limited any"), line("+OK"));
    assert_eq!(monitor.say("MONITOR"), line("+OK"));
    client.send(format!("INCR {key}open\r\nINCR {key}closed\r\nSADD {key}open a\r\n").as_bytes());
    let replies = [(); 3].map(|()| format!("{:?}", client.reply()));
    assert!(replies[0].contains(":1") && replies[1].contains("NOPERM"), "{replies:?}");
    assert!(replies[2].contains("WRONGTYPE"), "{replies:?}");
    assert!(format!("{:?}", monitor.reply()).contains("open"));
    assert_eq!(nodes[1].client().say(&format!("EXISTS {key}closed")), line(":0"));
    let stats = |node: usize| nodes[node].client().say("INFO commandstats").text().to_owned();
    assert!(stats(0).contains("cmdstat_incr:calls=1,") && !stats(1).contains("cmdstat_incr"));
    assert_line(&mut client, "WAIT 1 0", ":1");
}

#[test]
fn tracking_client_is_notified_of_its_own_update_unless_it_has_chosen_noloop() {
    let (nodes, key) = two_nodes();
    let mut client = listening(&nodes[0], "");
    assert!(dropped(&mut client).is_empty(), "the subscription begins");
    assert_eq!(client.say(&format!("GET {key}")), line("_"));
    assert_eq!(client.say(&format!("INCR {key}")), line(":1"));
    assert_eq!(dropped(&mut client), [key.as_str()]);
    let mut quiet = listening(&nodes[0], "NOLOOP");
    assert_eq!(quiet.say(&format!("GET {key}quiet")), line("_"));
    assert_eq!(quiet.say(&format!("INCR {key}quiet")), line(":1"));
    assert_eq!(quiet.say("PING"), line("+PONG"));
}
