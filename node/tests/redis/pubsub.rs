//! Tests publish/subscribe and keyspace notifications, beside a real Redis and across nodes.

use std::io::Read;
use std::thread;

use rumour::Route;

use crate::support::beside::Beside;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, Server, encode, eventually, exchange, is_error, line};

fn subscriber(door: &Door, request: &str) -> Client {
    let mut client = door.client();
    assert_eq!(client.say(request).items()[2], line(":1"));
    client
}

/// Returns the channel and the payload of the next message.
fn message(client: &mut Client) -> (String, String) {
    let reply = client.reply();
    let [.., channel, payload] = reply.items() else { panic!("no message: {reply:?}") };
    (channel.text().to_owned(), payload.text().to_owned())
}

/// Returns the messages that arrive before the one on the channel `end`.
fn messages_until_end(client: &mut Client) -> Vec<(String, String)> {
    std::iter::repeat_with(|| message(client)).take_while(|(channel, _)| channel != "end").collect()
}

#[test]
fn subscription_is_confirmed_to_a_client_that_declines_replies() {
    let door = Door::open();
    let replies = exchange(door.addr, b"CLIENT REPLY OFF\r\nPING\r\nSUBSCRIBE a\r\nPING\r\nQUIT\r\n");
    assert_eq!(String::from_utf8_lossy(&replies), "*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n");
}

#[test]
#[ignore = "needs valkey-server"]
fn release_only_valkey_sends_the_same_pushes_to_a_client_that_declines_replies() {
    let nodes = Nodes::start(2, |node| node);
    let sessions = [
        "CLIENT REPLY OFF|PING|SUBSCRIBE a b|PING|UNSUBSCRIBE b a|UNSUBSCRIBE|SUBSCRIBE|RESET",
        "CLIENT REPLY OFF|PSUBSCRIBE p*|SSUBSCRIBE s|PUNSUBSCRIBE|SUNSUBSCRIBE|CLIENT REPLY ON",
        "CLIENT REPLY OFF|MULTI|PING|SUBSCRIBE a|EXEC|PING",
        "CLIENT REPLY OFF|MONITOR|PING",
        "CLIENT REPLY SKIP|SUBSCRIBE a b|PING",
        "CLIENT REPLY SKIP|PING|SUBSCRIBE a|PING",
        "CLIENT REPLY SKIP|PUBLISH a m|UNSUBSCRIBE|SUBSCRIBE a|PING",
    ];
    assert_same_bytes(&nodes[1], &Server::like_redis("valkey-server", &[]), &sessions);
}

#[test]
#[ignore = "needs redis-server"]
fn subscriptions_are_confirmed_as_in_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let sessions = [
        "UNSUBSCRIBE|PUNSUBSCRIBE|SUNSUBSCRIBE|UNSUBSCRIBE a b|SUBSCRIBE|PSUBSCRIBE|PUBLISH a|PING",
        "SUBSCRIBE a b a|PSUBSCRIBE p*|SSUBSCRIBE s|GET k|PING|PING x|UNSUBSCRIBE a|UNSUBSCRIBE|GET k|PUNSUBSCRIBE",
        "SSUBSCRIBE s|PUBSUB NUMPAT|SUNSUBSCRIBE s t|GET k|SELECT 2|SSUBSCRIBE s|RESET|SPUBLISH s m",
        "MULTI|SUBSCRIBE a|PUBLISH b m|EXEC|UNSUBSCRIBE|PUBSUB|PUBSUB BOGUS|PUBSUB NUMSUB|PUBSUB CHANNELS a b",
    ];
    assert_same_bytes(&door, &redis, &sessions);
}

/// Sends each session, whose requests are separated by `|`, to both servers in both protocols.
fn assert_same_bytes(door: &Door, redis: &Server, sessions: &[&str]) {
    for (session, greeting) in sessions.iter().flat_map(|it| [(it, "HELLO 2"), (it, "HELLO 3")]) {
        let requests = format!("{greeting}\r\nECHO start\r\n{}\r\nQUIT\r\n", session.replace('|', "\r\n"));
        let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
            let replies = exchange(addr, requests.as_bytes()).escape_ascii().to_string();
            replies.split_once("start").unwrap().1.to_owned()
        });
        assert_eq!(ours, theirs, "{greeting} {session}");
    }
}

#[test]
fn subscriptions_end_with_the_reply_to_quit() {
    let door = Door::open();
    let (mut listener, mut publisher) = (subscriber(&door, "SUBSCRIBE news"), door.client());
    assert_eq!(listener.say("QUIT"), line("+OK"));
    assert_eq!(publisher.say("PUBLISH news m"), line(":0"));
}

#[test]
#[ignore = "needs redis-server"]
fn messages_and_counts_are_those_of_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    for protocol in ["HELLO 2", "HELLO 3"] {
        let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
            let [mut listener, mut publisher] = [addr; 2].map(Client::connect);
            listener.say(protocol);
            publisher.say(protocol);
            let subscribed = ["SUBSCRIBE news", "PSUBSCRIBE n[e]*", "SSUBSCRIBE news"].map(|it| listener.say(it));
            let requests = "PUBLISH news 1|PUBLISH next 2|PUBLISH none 3|SELECT 1|SPUBLISH news 4|MULTI|PUBLISH next 5|\
                EXEC|PUBSUB CHANNELS|PUBSUB CHANNELS x*|PUBSUB NUMSUB news none news|PUBSUB NUMPAT|\
                PUBSUB SHARDCHANNELS n*|PUBSUB SHARDNUMSUB news";
            let replies = Vec::from_iter(requests.split('|').map(|request| publisher.say(request)));
            let messages = [(); 5].map(|()| listener.reply());
            assert_eq!(listener.say("RESET"), line("+RESET"));
            (subscribed, replies, messages)
        });
        assert_eq!(ours, theirs);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn keyspace_notifications_are_those_of_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let mut connections = [door.addr, redis.addr].map(|addr| {
        let [mut listener, mut writer] = [addr; 2].map(Client::connect);
        listener.say("PSUBSCRIBE *");
        assert_eq!(writer.say("CONFIG SET notify-keyspace-events KEA"), line("+OK"));
        (listener, writer)
    });
    let mut differences = Vec::new();
    for request in include_str!("support/notifications.txt").lines() {
        let [ours, theirs] = connections.each_mut().map(|(listener, writer)| {
            writer.send(format!("{request}\r\n").as_bytes());
            writer.reply();
            writer.say("PUBLISH end x");
            messages_until_end(listener)
        });
        differences
            .extend((ours != theirs).then(|| format!("{request}\n  ours   {ours:?}\n  theirs {theirs:?}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
#[ignore = "needs redis-server"]
fn the_notification_setting_reads_back_as_in_redis() {
    let values = ["KEA", "Ex", "AKE", "g$lshzxetdK", "Elg", "Km", "''", "Kw"];
    let set =
        |value| format!("CONFIG SET notify-keyspace-events {value}\nCONFIG GET notify-keyspace-events\n");
    Beside::open().replay(&values.map(set).concat());
}

#[test]
fn subscribers_at_all_nodes_get_every_message_once_and_in_one_order() {
    const MESSAGES: usize = 200;
    let nodes = Nodes::start(3, |node| node.route(Route::Decisions));
    let mut listeners = Vec::from_iter(nodes.iter().map(|door| subscriber(door, "PSUBSCRIBE *")));
    thread::scope(|scope| {
        for (index, mut client) in nodes.iter().map(Door::client).enumerate() {
            scope.spawn(move || {
                let requests =
                    (0..MESSAGES).flat_map(|at| encode(&["PUBLISH", "c", &format!("{index}:{at}")]));
                client.send(&Vec::from_iter(requests));
                (0..MESSAGES).for_each(|_| assert_eq!(client.reply(), line(":3")));
            });
        }
    });
    nodes[2].client().say("PUBLISH end x");
    let seen = Vec::from_iter(listeners.iter_mut().map(messages_until_end));
    assert!(seen.iter().all(|messages| *messages == seen[0]));
    for index in 0..3 {
        let own = seen[0]
            .iter()
            .filter_map(|(_, payload)| payload.strip_prefix(&format!("{index}:"))?.parse().ok());
        assert_eq!(Vec::<usize>::from_iter(own), Vec::from_iter(0..MESSAGES));
    }
}

#[test]
fn a_subscriber_reads_what_was_written_before_and_with_a_message() {
    let nodes = Nodes::start(3, |node| node);
    let (mut listener, mut reader) = (subscriber(&nodes[2], "SUBSCRIBE c"), nodes[2].client());
    let mut writer = nodes[1].client();
    for round in 0..50 {
        let pipeline =
            format!("SET a {round}\r\nMULTI\r\nPUBLISH c m\r\nSET b {round}\r\nPUBLISH d m\r\nEXEC\r\n");
        writer.send(pipeline.as_bytes());
        message(&mut listener);
        let values = reader.say("MGET a b");
        assert!(values.items().iter().all(|value| value.text() == round.to_string()), "{round}: {values:?}");
        let executed = [(); 6].map(|()| writer.reply());
        assert_eq!(executed[5].items(), [line(":1"), line("+OK"), line(":0")]);
    }
}

#[test]
fn pubsub_counts_the_subscribers_of_all_nodes() {
    let nodes = Nodes::start(3, |node| node);
    let requests = [(0, "SUBSCRIBE a"), (1, "SUBSCRIBE a"), (2, "PSUBSCRIBE a*"), (0, "PSUBSCRIBE a*")];
    let listeners = requests.map(|(node, request)| subscriber(&nodes[node], request));
    let mut client = nodes[2].client();
    assert_eq!(client.say("PUBSUB NUMSUB a").items()[1], line(":2"));
    assert_eq!(client.say("PUBSUB NUMPAT"), line(":1"));
    assert_eq!(client.say("PUBSUB CHANNELS").items().len(), 1);
    assert_eq!(client.say("PUBLISH a m"), line(":4"));
    drop(listeners);
    eventually("the subscriptions have ended", || client.say("PUBLISH a m") == line(":0"));
}

#[test]
fn a_slow_subscriber_is_disconnected_and_delays_nobody() {
    let door = Door::open();
    let (mut slow, mut fast) = (subscriber(&door, "SUBSCRIBE c"), subscriber(&door, "SUBSCRIBE c"));
    let (mut publisher, payload) = (door.client(), "x".repeat(1 << 20));
    assert_eq!(
        publisher.call(&["CONFIG", "SET", "client-output-buffer-limit", "pubsub 8mb 0 0"]),
        line("+OK")
    );
    for _ in 0..32 {
        publisher.call(&["PUBLISH", "c", &payload]);
        assert_eq!(message(&mut fast).1.len(), payload.len());
    }
    eventually("the slow subscriber is gone", || publisher.say("PUBSUB NUMSUB c").items()[1] == line(":1"));
    assert!(slow.stream.read_to_end(&mut Vec::new()).map_or(true, |bytes| bytes < 32 << 20));
}

#[test]
fn burst_of_large_messages_reaches_subscribers_at_every_node_and_a_monitor() {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    let mut listeners = Vec::from_iter(nodes.iter().map(|door| subscriber(door, "SUBSCRIBE c")));
    let (mut publisher, mut monitor, payload) = (nodes[1].client(), nodes[1].client(), "x".repeat(1_000_000));
    monitor.say("MONITOR");
    publisher.say("MULTI");
    (0..12).for_each(|_| assert_eq!(publisher.call(&["PUBLISH", "c", &payload]), line("+QUEUED")));
    assert_eq!(publisher.say("EXEC").items().len(), 12);
    for listener in &mut listeners {
        (0..12).for_each(|_| assert_eq!(message(listener).1.len(), payload.len()));
    }
    let is_whole = |reply: &Reply| matches!(reply, Reply::Line(line) if line.len() > payload.len());
    assert_eq!((0..14).map(|_| monitor.reply()).filter(is_whole).count(), 12);
}

#[test]
fn an_expiry_is_reported_once_and_the_setting_reaches_all_nodes() {
    let mut nodes = Nodes::start(2, |node| node);
    assert_eq!(nodes[1].client().say("CONFIG SET notify-keyspace-events Exg"), line("+OK"));
    nodes.add();
    let mut client = nodes[2].client();
    eventually("a new node has the setting", || {
        client.say("CONFIG GET notify-keyspace-events").items()[1].text() == "gxE"
    });
    let mut listener = subscriber(&nodes[1], "PSUBSCRIBE *");
    client.say("SET session v PX 300");
    assert_eq!(message(&mut listener), ("__keyevent@0__:expire".into(), "session".into()));
    assert_eq!(message(&mut listener), ("__keyevent@0__:expired".into(), "session".into()));
    eventually("all nodes have expired the key", || {
        nodes.iter().all(|it| it.client().say("DBSIZE") == line(":0"))
    });
    for door in nodes.iter() {
        door.client().say("PUBLISH flush x");
    }
    client.say("PUBLISH end x");
    assert!(messages_until_end(&mut listener).iter().all(|(channel, _)| channel == "flush"));
}

#[test]
fn an_expiry_is_reported_before_the_write_that_replaces_the_value() {
    let door = Door::open();
    let mut client = door.client();
    client.say("CONFIG SET notify-keyspace-events K$x");
    let mut listener = subscriber(&door, "PSUBSCRIBE *");
    for round in 0..20 {
        client.say(&format!("SET {round} old PX 5"));
        thread::sleep(std::time::Duration::from_millis(7));
        client.say(&format!("SET {round} new"));
        assert_eq!([(); 3].map(|()| message(&mut listener).1), ["set", "expired", "set"]);
    }
}

/// The command takes longer than its values live.
#[test]
fn a_write_is_reported_before_the_expiry_of_its_value() {
    const KEYS: usize = 500;
    let door = Door::open();
    let mut client = door.client();
    client.say("CONFIG SET notify-keyspace-events K$x");
    let mut listener = subscriber(&door, "PSUBSCRIBE *");
    let pairs = Vec::from_iter((0..KEYS).map(|key| format!("{key} value"))).join(" ");
    assert_eq!(client.say(&format!("MSETEX {KEYS} {pairs} PX 1")), line(":1"));
    for event in ["set", "expired"] {
        for _ in 0..KEYS {
            assert_eq!(message(&mut listener).1, event);
        }
    }
}

/// Receives the next `count` messages, and returns their payloads as sorted numbers.
fn numbers(listener: &mut Client, count: usize) -> Vec<usize> {
    let mut numbers = Vec::from_iter((0..count).map(|_| message(listener).1.parse().unwrap()));
    numbers.sort_unstable();
    numbers
}

/// Waits until every node has the messages that were published so far, and then those that node 0 added meanwhile.
fn await_broadcasts(nodes: &Nodes) {
    let mut listeners = Vec::from_iter(nodes.iter().map(|door| subscriber(door, "SUBSCRIBE end")));
    for door in nodes.iter().rev() {
        door.client().say("PUBLISH end x");
        for listener in &mut listeners {
            assert_eq!(message(listener).0, "end");
        }
    }
}

#[test]
fn no_expiry_is_lost_by_a_local_write_or_a_crash_of_the_primary() {
    let mut nodes = Nodes::start(3, |node| node);
    let mut client = nodes[1].client();
    client.say("CONFIG SET notify-keyspace-events Ex");
    let mut listener = subscriber(&nodes[2], "SUBSCRIBE __keyevent@0__:expired");
    for key in 0..10 {
        client.say(&format!("SET {key} old PX 1"));
        if key % 2 == 0 {
            eventually("the key has expired", || client.say(&format!("SET {key} new NX")) == line("+OK"));
        }
    }
    assert_eq!(numbers(&mut listener, 10), Vec::from_iter(0..10));
    // The primary may be repeating another node's report. A crash that cuts off a message disconnects subscribers.
    await_broadcasts(&nodes);
    nodes.crash(0);
    for key in 10..20 {
        client.say(&format!("SET {key} old PX {}", 10 * key));
    }
    assert_eq!(numbers(&mut listener, 10), Vec::from_iter(10..20));
}

#[test]
fn a_subscriber_of_expiries_is_disconnected_when_keys_lose_their_last_owner() {
    let one = rumour::placement::Replicas::Count(std::num::NonZeroU16::MIN);
    let mut nodes = Nodes::start(2, move |node| node.replicas(one));
    nodes[0].client().say("CONFIG SET notify-keyspace-events Ex");
    let mut listener = subscriber(&nodes[0], "PSUBSCRIBE __keyevent@*");
    let mut other = subscriber(&nodes[0], "SUBSCRIBE news");
    nodes.crash(1);
    // A routed command finds out sooner than gossip that its primary is gone.
    for key in 0..16 {
        nodes[0].client().send(format!("LPOP {key}\r\n").as_bytes());
    }
    assert!(listener.is_closed());
    assert_eq!(other.say("PING").items()[0].text(), "pong");
}

#[test]
fn the_expiry_of_a_key_on_disk_is_reported() {
    let folder = tempfile::TempDir::new().unwrap();
    let disk = rumour::disk::DiskSettings::new(folder.path(), 64_000_000);
    let door = Door::open_on(
        |node| node.max_memory(400_000).eviction(rumour::EvictionPolicy::AllKeysLru).disk(disk),
        |_| {},
    );
    let (mut client, value) = (door.client(), "v".repeat(10_000));
    client.say("CONFIG SET notify-keyspace-events Ex");
    let mut listener = subscriber(&door, "SUBSCRIBE __keyevent@0__:expired");
    for key in 0..80 {
        assert_eq!(client.say(&format!("SET {key} {value} PX 1000")), line("+OK"));
    }
    assert_eq!(numbers(&mut listener, 80), Vec::from_iter(0..80));
}

#[test]
fn channel_permissions_apply_and_end_subscriptions() {
    let door = Door::open();
    let (mut admin, mut client) = (door.client(), door.client());
    admin.say("ACL SETUSER u on nopass +@all resetchannels &news.*");
    client.say("AUTH u x");
    for denied in ["PUBLISH other m", "SPUBLISH other m", "SUBSCRIBE news.a other", "PSUBSCRIBE news.a*"] {
        assert!(is_error(&client.say(denied), "NOPERM"), "{denied}");
    }
    assert!(matches!(client.say("PSUBSCRIBE news.*"), Reply::Many(..)));
    admin.say("ACL SETUSER u resetchannels");
    admin.say("PUBLISH news.a secret");
    assert!(client.is_closed());
}
