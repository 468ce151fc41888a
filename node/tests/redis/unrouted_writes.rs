//! Tests flushes and the `RUMOUR.*` writes, most of which no key sends to a primary, in clusters that route everything.

use rumour::placement::Replicas;
use rumour::{Partition, Route};

use crate::support::cluster::Nodes;
use crate::support::{assert_line, eventually, is_error, line};

#[test]
fn routed_reads_see_answered_extension_writes() {
    let nodes = Nodes::start(3, |node| node.route(Route::All));
    let (mut writer, mut reader) = (nodes[1].client(), nodes[2].client());
    for round in 0..50 {
        assert_eq!(writer.say(&format!("RUMOUR.SET k {round} TAGS 1 t")), line("+OK"));
        assert_eq!(reader.say("GET k").text(), round.to_string());
        assert_eq!(writer.say("RUMOUR.INVALIDATE TAG t"), line("+OK"));
        assert_eq!(reader.say("GET k"), line("$-1"), "{round}");
    }
}

/// Starts three nodes that need a majority, and waits until the first is their primary.
fn requiring_majority() -> Nodes {
    let nodes =
        Nodes::start(3, |node| node.route(Route::All).replicas(Replicas::All).partition(Partition::Majority));
    let first = Some(nodes[0].node.status().node);
    eventually("the first node is the primary", || {
        nodes.iter().all(|door| door.node.status().routing.is_some_and(|routing| routing.primary == first))
    });
    nodes
}

#[test]
fn primary_that_still_has_its_lease_confirms_no_flush_alone() {
    let mut nodes = requiring_majority();
    let mut client = nodes[0].client();
    assert_eq!(client.say("SET k v"), line("+OK"));
    nodes.crash(1);
    nodes.crash(1);
    let reply = client.try_call(&["FLUSHDB"]).ok();
    assert!(reply.as_ref().is_none_or(|reply| is_error(reply, "TRYAGAIN")), "{reply:?}");
}

#[test]
fn only_a_majority_flushes_and_accepts_extension_writes() {
    let mut nodes = requiring_majority();
    let mut client = nodes[2].client();
    assert_eq!(client.say("SET k v"), line("+OK"));
    assert_line(&mut client, "SELECT 16", "-ERR");
    assert_line(&mut client, "FLUSHDB", "-ERR");
    assert_eq!(client.say("EXISTS k"), line(":1"), "the primary knows of the failed SELECT");
    assert_eq!(client.say("FLUSHALL"), line("+OK"));
    assert_eq!(nodes[1].client().say("EXISTS k"), line(":0"));
    assert_eq!(client.say("SET k v"), line("+OK"));

    nodes.crash(0);
    nodes.crash(0);
    eventually("the last node is cut off", || nodes[0].node.status().routing.is_some_and(|it| it.is_cut_off));
    let requests = [
        "FLUSHALL",
        "FLUSHDB",
        "DBSIZE",
        "RUMOUR.SET k other",
        "RUMOUR.SET k other TOKEN 00",
        "RUMOUR.INVALIDATE PREFIX k",
        "RUMOUR.RELEASE k TOKEN 00 NOTHING 5",
    ];
    // The node closes its connections once.
    eventually("the requests are refused", || {
        let Ok(replies) = nodes[0].client().try_say_all(&requests) else { return false };
        assert!(replies.iter().all(|reply| is_error(reply, "TRYAGAIN")), "{replies:?}");
        true
    });
    let mut local = nodes[0].client();
    assert_eq!(local.say("RUMOUR.ROUTE local"), line("+OK"));
    assert_eq!(local.say("DBSIZE"), line(":1"), "the refused requests have changed nothing");
    assert_eq!(nodes[0].client().say("RUMOUR.RELEASE k TOKEN 00"), line(":0"), "a token can be given back");
}
