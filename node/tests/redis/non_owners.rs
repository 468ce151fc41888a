//! Tests that permissions, `WATCH` and tracking work through a node that does not own the keys.

use rumour::placement::Replicas;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, assert_line, bulk, eventually, is_error, line};
use crate::tracking::listening;

fn check_sort_patterns(non_owner: &Door, owner: &Door, tag: &str) {
    owner.client().say_all(&[format!("SADD {tag}set 1"), format!("SET {tag}secret1 7")]);
    let mut client = non_owner.client();
    assert_eq!(client.say(&format!("SORT_RO {tag}set GET {tag}secret*")).texts(), ["7"]);

    assert_line(&mut client, "AUTH restricted any", "+OK");
    assert_eq!(client.say(&format!("SORT_RO {tag}set")).texts(), ["1"]);
    for option in ["BY", "GET"] {
        let request = format!("SORT_RO {tag}set {option} {tag}secret*");
        assert_line(&mut client, &request, &format!("-ERR {option} option of SORT denied"));
        let replies = client.say_all(&["MULTI", request.as_str(), "EXEC"]);
        assert!(is_error(&replies[2], "EXECABORT"), "{replies:?}");
    }
}

fn check_watch(non_owner: &Door, owner: &Door, key: &str) {
    let watch = format!("WATCH {key}");
    let increment = format!("INCR {key}");
    let transaction = ["MULTI", increment.as_str(), "EXEC"];
    let mut client = non_owner.client();
    for writer in [owner, non_owner] {
        assert_line(&mut client, &watch, "+OK");
        assert_line(&mut writer.client(), &increment, ":");
        assert_eq!(client.say_all(&transaction)[2], line("*-1"));
    }

    assert_line(&mut client, &watch, "+OK");
    assert_eq!(client.say_all(&transaction)[2].items(), [line(":3")]);
}

/// Sends a request. Returns its reply, and the payloads of the invalidations that precede it.
fn say_tracked(client: &mut Client, request: &str) -> (Reply, Vec<Reply>) {
    let mut invalidations = Vec::new();
    let mut reply = client.say(request);
    while let Reply::Many('>', push) = &reply {
        invalidations.push(push[1].clone());
        reply = client.reply();
    }
    (reply, invalidations)
}

fn check_tracking(non_owner: &Door, owner: &Door, key: &str) {
    let mut writer = owner.client();
    let padding = "x".repeat(200_000);
    assert_eq!(writer.call(&["HSET", key, "count", "0", "padding", padding.as_str()]), line(":2"));
    let read = format!("HGET {key} count");
    let mut reader = listening(non_owner, "");

    // The node invalidates all keys when it subscribes to its peer, so an attempt may be repeated.
    eventually("the hash is invalidated only when it changes", || {
        let count = writer.say(&read);
        for _ in 0..3 {
            let (reply, invalidations) = say_tracked(&mut reader, &read);
            assert_eq!(reply, count);
            if !invalidations.is_empty() {
                return false;
            }
            assert_line(&mut writer, &format!("INCR {key}unrelated"), ":");
        }

        assert_line(&mut writer, &format!("HINCRBY {key} count 1"), ":");
        reader.reply().items() == [bulk("invalidate"), Reply::Many('*', vec![bulk(key)])]
    });
}

#[test]
fn permissions_watch_and_tracking_work_through_a_non_owner() {
    // With one owner per key, no check depends on the delay of replication.
    let nodes = Nodes::start_equipped(
        2,
        |node| node.replicas(Replicas::Count(1.try_into().unwrap())),
        |door, _| crate::support::with_users(door, "user restricted on nopass ~*set +@all"),
    );
    eventually("each slot is served only by its owner", || {
        let mut slots = nodes.iter().map(|door| door.node.status().slots);
        slots.all(|slots| slots.served == slots.owned && slots.owned > 0 && !slots.moving)
    });
    let non_owner = &nodes[0];
    let owner = &nodes[1];
    let mut tags = (0..10_000).map(|number| format!("{{{number}}}"));
    let tag = tags.find(|tag| !non_owner.node.engine().holds(tag.as_bytes())).unwrap();

    check_sort_patterns(non_owner, owner, &tag);
    check_watch(non_owner, owner, &format!("{tag}watched"));
    check_tracking(non_owner, owner, &format!("{tag}hash"));
}
