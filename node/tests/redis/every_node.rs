//! Tests the commands that cluster clients send to every node.

#![cfg(feature = "scripts")]

use rumour::Route;
use rumour::snapshot::SnapshotSettings;
use tempfile::TempDir;

use crate::shared::embedded::new_key;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, assert_line, bulk, encode, eventually, is_error};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
const LOAD: [&str; 3] = ["FUNCTION", "LOAD", LIBRARY];
const EXISTS: &str = "ERR Library 'lib' already exists";

type Delivery = fn(&mut [Client], &[u8]) -> Vec<Reply>;

fn at_once(clients: &mut [Client], request: &[u8]) -> Vec<Reply> {
    for client in &mut *clients {
        client.send(request);
    }
    clients.iter_mut().map(Client::reply).collect()
}

fn in_sequence(clients: &mut [Client], request: &[u8]) -> Vec<Reply> {
    clients.chunks_mut(1).flat_map(|client| at_once(client, request)).collect()
}

#[track_caller]
fn assert_all_succeed(replies: &[Reply]) {
    assert!(replies.iter().all(|reply| !is_error(reply, "") && *reply == replies[0]), "{replies:?}");
}

#[test]
fn change_of_a_library_succeeds_once_at_each_node() {
    for route in [Route::Local, Route::All] {
        let nodes = Nodes::start(3, move |node| node.route(route));
        let mut clients = Vec::from_iter(nodes.iter().map(Door::client));
        assert_eq!(clients[1].call(&LOAD), bulk("lib"));
        let other_source = LIBRARY.replace('1', "2");
        assert!(is_error(&clients[2].call(&["FUNCTION", "LOAD", &other_source]), EXISTS));
        let dump = clients[0].value(&["FUNCTION", "DUMP"]).bytes();
        assert_line(&mut clients[0], "FUNCTION DELETE lib", "+OK");

        let load = (encode(&LOAD), EXISTS);
        let restore = (encode(&[&b"FUNCTION"[..], b"RESTORE", &dump]), EXISTS);
        let delete = (encode(&["FUNCTION", "DELETE", "lib"]), "ERR Library not found");
        for deliver in [in_sequence as Delivery, at_once] {
            for (request, error) in [&load, &delete, &restore, &delete] {
                assert_all_succeed(&deliver(&mut clients, request));
                let repeated = deliver(&mut clients, request);
                assert!(repeated.iter().all(|reply| is_error(reply, error)), "{repeated:?}");
            }
        }
    }
}

#[test]
fn library_from_a_snapshot_cannot_be_loaded_again() {
    let folder = TempDir::new().unwrap();
    let key = new_key();
    let door = Door::with_snapshots(folder.path(), &key);
    assert_eq!(door.client().call(&LOAD), bulk("lib"));
    assert_line(&mut door.client(), "SAVE", "+OK");
    door.stop();
    let door = Door::with_snapshots(folder.path(), &key);
    assert!(is_error(&door.client().call(&LOAD), EXISTS));
}

#[test]
fn users_of_a_cluster_change_only_through_their_file() {
    let nodes = Nodes::start(2, |node| node);
    for request in ["ACL SETUSER app on nopass", "ACL DELUSER app"] {
        assert!(nodes[1].client().say(request).line().contains("--redis-users-file"));
    }
    assert_eq!(nodes[1].client().say("ACL USERS").texts(), ["default"]);
}

#[test]
fn administrative_commands_succeed_at_every_node() {
    let folder = TempDir::new().unwrap();
    let location = folder.path().to_str().unwrap().to_owned();
    let nodes = Nodes::start(3, move |node| node.snapshots(SnapshotSettings::new(&location).unwrap()));
    let mut clients = Vec::from_iter(nodes.iter().map(Door::client));
    for deliver in [in_sequence as Delivery, at_once] {
        for request in [
            "SCRIPT LOAD return",
            "SCRIPT FLUSH",
            "FUNCTION FLUSH",
            "FLUSHDB",
            "FLUSHALL",
            "CONFIG SET notify-keyspace-events Ex",
            "CONFIG RESETSTAT",
            "SLOWLOG RESET",
            "SAVE",
        ] {
            assert_all_succeed(&deliver(&mut clients, format!("{request}\r\n").as_bytes()));
        }
    }

    let is_saving =
        |client: &mut Client| client.say("INFO persistence").text().contains("rdb_bgsave_in_progress:1");
    for _ in 0..2 {
        eventually("no snapshot is being taken", || !clients.iter_mut().any(is_saving));
        assert_line(&mut clients[0], "BGSAVE", "+Background");
        // A round is too short for the pauses of `eventually`.
        while is_saving(&mut clients[0]) && !is_saving(&mut clients[1]) {}
        assert_all_succeed(&in_sequence(&mut clients[1..], b"BGSAVE\r\n"));
    }
    eventually("a repetition at one node is refused", || {
        is_error(&clients[0].say_all(&["BGSAVE", "BGSAVE"])[1], "ERR Background save already")
    });
}
