//! Tests what `CLIENT LIST` and `CLIENT INFO` show of a connection, and which clients the `CLIENT` commands reach.

use rumour::Route;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, assert_line, encode, eventually, is_error, line};

/// Returns the fields that follow the client's requests.
fn activity(info: &Reply) -> String {
    let is_shown =
        |field: &&str| ["flags=", "multi=", "watch=", "cmd="].iter().any(|name| field.starts_with(name));
    Vec::from_iter(info.text().split(' ').filter(is_shown)).join(" ")
}

#[test]
fn client_list_follows_each_request() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    for door in nodes.iter() {
        let (mut client, mut other) = (door.client(), door.client());
        let list = format!("CLIENT LIST ID {}", client.say("CLIENT ID").number().unwrap());
        for (request, shown) in [
            ("SET k v", "flags=N multi=-1 watch=0 cmd=set"),
            ("WATCH k l", "flags=N multi=-1 watch=2 cmd=watch"),
            ("MULTI", "flags=x multi=0 watch=2 cmd=multi"),
            ("DEL k", "flags=x multi=1 watch=2 cmd=del"),
            ("EXEC", "flags=N multi=-1 watch=0 cmd=exec"),
            ("GET", "flags=N multi=-1 watch=0 cmd=get"),
            ("BOGUS", "flags=N multi=-1 watch=0 cmd=NULL"),
        ] {
            client.say(request);
            assert_eq!(activity(&other.say(&list)), shown);
        }
        let replies = client.say_all(&["MULTI", "DEL k", "CLIENT INFO", "EXEC", "WATCH k", "CLIENT INFO"]);
        assert_eq!(activity(&replies[3].items()[1]), "flags=x multi=2 watch=0 cmd=exec");
        assert_eq!(activity(&replies[5]), "flags=N multi=-1 watch=1 cmd=client|info");
    }
}

#[test]
fn waiting_client_is_shown_as_blocked_and_can_be_unblocked() {
    let door = Door::open();
    let (mut client, mut other) = (door.client(), door.client());
    let id = client.say("CLIENT ID").number().unwrap();
    for request in [&["blpop", "k", "0"][..], &["wait", "1", "0"], &["waitaof", "0", "1", "0"]] {
        client.send(&encode(request));
        let blocked = format!("flags=b multi=-1 watch=0 cmd={}", request[0]);
        eventually(&blocked, || activity(&other.say(&format!("CLIENT LIST ID {id}"))) == blocked);
        assert_eq!(other.say(&format!("CLIENT UNBLOCK {id} ERROR")), line(":1"));
        assert!(is_error(&client.reply(), "UNBLOCKED"));
    }
}

fn id_of(client: &mut Client) -> i64 {
    client.say("CLIENT ID").number().unwrap()
}

#[test]
fn id_from_another_node_matches_no_client() {
    let doors = [Door::open(), Door::open()];
    let [mut here, mut there] = doors.each_ref().map(Door::client);
    let (id, mut operator) = (id_of(&mut there), doors[0].client());
    assert!((1..1_i64 << 53).contains(&id), "{id}");
    assert_line(&mut operator, &format!("CLIENT TRACKING ON REDIRECT {id}"), "-ERR The client ID");
    assert_eq!(operator.say(&format!("CLIENT KILL ID {id}")), line(":0"));
    assert_eq!(here.say("PING"), line("+PONG"));
}

#[test]
fn client_commands_can_cover_the_cluster() {
    let nodes = Nodes::start_equipped(2, |node| node, |door, _| door.covering_all_clients());
    let (mut operator, mut worker) = (nodes[0].client(), nodes[1].client());
    let (own_id, id) = (id_of(&mut operator), id_of(&mut worker));
    let is_listed = |list: &Reply, id: i64| list.text().contains(&format!("id={id} "));
    let list = operator.say("CLIENT LIST");
    assert!(is_listed(&list, own_id) && is_listed(&list, id), "{list:?}");
    let replies = operator.say_all(&["MULTI", "CLIENT LIST", "EXEC"]);
    assert!(is_listed(&replies[2].items()[0], own_id) && !is_listed(&replies[2].items()[0], id));

    worker.send(&encode(&["WAIT", "5", "0"]));
    operator.wait_reply(&format!("CLIENT UNBLOCK {id} ERROR"), &line(":1"));
    assert!(is_error(&worker.reply(), "UNBLOCKED"));
    assert_eq!(operator.say("CLIENT KILL TYPE pubsub"), line(":0"));
    assert_eq!(operator.say("CLIENT KILL USER default SKIPME no"), line(":2"));
    assert!(operator.is_closed() && worker.is_closed());
}
