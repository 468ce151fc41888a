//! Tests `SORT` and `SORT_RO`.

use rumour::{Consistency, NamespaceSettings};

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, eventually};

#[track_caller]
fn assert_error(client: &mut Client, request: &str, text: &str) {
    let reply = client.say(request);
    assert!(matches!(&reply, Reply::Line(line) if line.contains(text)), "{request}: {reply:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn scripted_commands_get_the_replies_of_redis() {
    Beside::open().replay(include_str!("support/sort.txt"));
}

#[test]
#[ignore = "needs redis-server"]
fn large_collection_is_sorted_and_stored_as_in_redis() {
    let mut both = Beside::open();
    let members = (0..8_000).map(|member| (member * 7_919 % 10_007).to_string());
    both.ask(&["SADD".to_owned(), "s".to_owned()].into_iter().chain(members).collect::<Vec<_>>());
    both.script(
        "SORT s DESC STORE l\nLRANGE l 0 -1\nSORT_RO l ALPHA GET # GET none*\nSORT l STORE l\nLRANGE l 0 9",
    );
}

#[test]
fn patterns_need_permission_to_read_all_keys() {
    let (_door, mut client) = Door::with_client();
    client.say("RPUSH a 1");
    client.say("SET secret1 x");
    client.say("ACL SETUSER some on nopass ~a* %R~read +@all (~* +get)");
    client.say("ACL SETUSER all on nopass ~a* +@all (%R~* +sort_ro)");
    client.say("AUTH some x");
    assert_error(&mut client, "SORT a BY secret*", "BY option of SORT denied");
    assert_error(&mut client, "SORT_RO a GET secret*", "GET option of SORT denied");
    #[cfg(feature = "scripts")]
    assert_error(&mut client, "EVAL return(redis.call('SORT','a','GET','secret*')) 0", "SORT denied");
    assert_error(&mut client, "SORT a STORE a2 STORE read", "NOPERM");
    assert_eq!(client.say("SORT read BY nosort STORE a2").number(), Some(0));
    client.say("AUTH all x");
    assert_eq!(client.say("SORT_RO a GET secret*").texts(), ["x"]);
    assert_error(&mut client, "SORT a GET secret*", "GET option of SORT denied");
}

#[test]
fn patterns_reach_no_strong_key_quorum_key_or_other_database() {
    let strong = NamespaceSettings::new("strong", "s:").strong();
    let quorum = NamespaceSettings::new("quorum", "q:").read(Consistency::Quorum);
    let door = Door::open_on(|node| node.namespace(strong).namespace(quorum), |_| {});
    let mut client = door.client();
    client.say("RPUSH l 1");
    assert_error(&mut client, "SORT l BY s:*", "strong and ordinary");
    assert_error(&mut client, "SORT l GET q:*", "read consistency");
    client.call(&[&b"RPUSH"[..], b"tails", b"db\xff\x01k"]);
    let reply = client.call(&[&b"SORT"[..], b"tails", b"ALPHA", b"GET", b"\xff*"]);
    assert!(matches!(&reply, Reply::Line(line) if line.contains("reserved")), "{reply:?}");
}

#[test]
fn patterns_in_a_partial_cluster_need_hash_tags() {
    let nodes = Nodes::start(2, |node| node.replicas("1".parse().unwrap()));
    eventually("the slots are divided", || nodes.iter().all(|door| !door.node.engine().serves_all()));
    let mut clients = [nodes[0].client(), nodes[1].client()];
    for client in &mut clients {
        client.say("RUMOUR.ROUTE ALL");
        client.say("SELECT 2");
    }
    clients[0].say("SADD {t}s a b c d e f g h i j k l");
    clients[0].say("MSET {t}w_c -2 {t}w_b -1");
    for client in &mut clients {
        for (route, command) in [("DECISIONS", "SORT_RO"), ("LOCAL", "SORT")] {
            client.say(&format!("RUMOUR.ROUTE {route}"));
            let sorted = client.say(&format!("{command} {{t}}s BY {{t}}w_* LIMIT 0 3"));
            assert_eq!(sorted.texts(), ["c", "b", "a"]);
            assert_error(client, &format!("{command} {{t}}s BY w_*"), "--replicas all");
        }
    }
}
