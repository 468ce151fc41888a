//! Tests client-side caching: clients cache what they read and are notified when it changes.

use std::num::NonZeroU16;
use std::process::Command;
use std::time::Duration;

use redis_rs::AsyncCommands;
use redis_rs::caching::CacheConfig;
use rumour::NamespaceSettings;
use rumour::cache::Change;
use rumour::placement::Replicas;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, PATIENCE, Reply, Server, bulk, eventually, line, printed_by};

/// Returns a RESP3 client that has enabled tracking with `options`.
pub(crate) fn listening(door: &Door, options: &str) -> Client {
    let mut client = door.client();
    client.say("HELLO 3");
    assert_eq!(client.say(&format!("CLIENT TRACKING ON {options}")), line("+OK"));
    client
}

/// Returns the keys of the next invalidation message. An empty list means all keys.
pub(crate) fn dropped(client: &mut Client) -> Vec<String> {
    let Reply::Many('>', push) = client.reply() else { panic!("no push") };
    assert_eq!(push[0].text(), "invalidate");
    match &push[1] {
        Reply::Many(_, keys) => keys.iter().map(|key| key.text().to_owned()).collect(),
        other => {
            assert_eq!(*other, line("_"));
            Vec::new()
        }
    }
}

#[test]
fn delete_of_an_absent_key_notifies_no_node() {
    let nodes = Nodes::start(2, |node| node);
    let mut listeners = Vec::from_iter(nodes.iter().map(|door| listening(door, "BCAST")));
    let mut writer = nodes[0].client();
    for changes in
        [["DEL absent", "GETDEL absent", "SET key value"], ["DEL absent", "UNLINK other", "DEL key"]]
    {
        writer.say_all(&changes);
        for listener in &mut listeners {
            assert_eq!(dropped(listener), ["key"]);
        }
    }
}

#[test]
fn reader_is_notified_of_the_next_change() {
    let door = Door::open();
    let (mut reader, mut writer) = (listening(&door, ""), door.client());
    writer.say("MSET a 1 b 2 c 3 d 4");
    writer.say("HSET h f v");
    reader.say("MGET a b");
    reader.say("GET missing");
    for (change, key) in [("SET b 9", "b"), ("INCR a", "a"), ("SET missing here", "missing")] {
        writer.say(change);
        writer.say(change);
        assert_eq!(dropped(&mut reader), [key], "{change}");
    }
    reader.say("HGETALL h");
    writer.say("HSET h f w");
    assert_eq!(dropped(&mut reader), ["h"]);
    reader.say("GET c");
    writer.say("PEXPIRE c 2000");
    assert_eq!(dropped(&mut reader), ["c"]);
    reader.say("GET c");
    assert_eq!(dropped(&mut reader), ["c"], "it has ended");
    reader.say("GET d");
    writer.say("RUMOUR.INVALIDATE PREFIX d");
    assert_eq!(dropped(&mut reader), ["d"]);
    writer.say("FLUSHDB");
    assert_eq!(dropped(&mut reader), Vec::<String>::new());
    reader.say("GET a");
    assert_eq!(reader.say("SET a own"), line("+OK"));
    assert_eq!(dropped(&mut reader), ["a"], "also of its own");
    assert_eq!(reader.say("CLIENT TRACKING OFF"), line("+OK"));
    reader.say("GET a");
    writer.say("SET a x");
    assert_eq!(reader.say("PING"), line("+PONG"));
}

#[test]
fn each_expiring_field_sends_one_invalidation() {
    let door = Door::open();
    let (mut broadcast, mut writer) = (listening(&door, "BCAST NOLOOP"), door.client());
    // With NOLOOP only the expiries notify this client.
    broadcast.say("HSET h first 1 second 2 kept 3");
    broadcast.say("HPEXPIRE h 30 FIELDS 1 first");
    assert_eq!(dropped(&mut broadcast), ["h"]);
    assert_eq!(broadcast.say("HLEN h").number(), Some(2));
    broadcast.say("HPEXPIRE h 30 FIELDS 2 second kept");
    assert_eq!(dropped(&mut broadcast), ["h"], "the last fields expire together");
    // Expiry of another key shows that a full pass has not reported the hash again.
    for _ in 0..2 {
        broadcast.say("SET marker v PX 30");
        assert_eq!(dropped(&mut broadcast), ["marker"]);
    }

    // A write that changes nothing removes expired fields before the background pass finds them.
    writer.say("HSET quiet gone 1 kept 2");
    assert_eq!(dropped(&mut broadcast), ["quiet"]);
    broadcast.say("HPEXPIRE quiet 2 FIELDS 1 gone");
    while writer.say("HEXISTS quiet gone").number() == Some(1) {}
    assert_eq!(writer.say("HDEL quiet missing").number(), Some(0));
    assert_eq!(dropped(&mut broadcast), ["quiet"]);
}

#[test]
fn hash_with_expiring_fields_stays_cached_until_one_expires() {
    let door = Door::open();
    let (mut reader, mut writer) = (listening(&door, ""), door.client());
    writer.say("HSET h short 1 long 2");
    writer.say("HEXPIRE h 1000 FIELDS 1 long");
    reader.say("HGETALL h");
    assert_eq!(reader.say("PING"), line("+PONG"), "nothing has changed yet");
    let mut changes = door.node.cache().changes("h");
    writer.say("HPEXPIRE h 2000 FIELDS 1 short");
    door.runtime.block_on(async {
        for cause in ["HPEXPIRE", "the expiry"] {
            let change = tokio::time::timeout(PATIENCE, changes.next()).await;
            assert_eq!(change, Ok(Change::Key("h".into())), "{cause}");
        }
    });
}

#[test]
fn broadcast_reports_every_kind_of_removal() {
    let door = Door::open();
    let (mut broadcast, mut writer) = (listening(&door, "BCAST NOLOOP"), door.client());
    for database in [0, 5] {
        for client in [&mut broadcast, &mut writer] {
            client.say(&format!("SELECT {database}"));
        }
        for removal in ["RUMOUR.INVALIDATE TAG t", "RUMOUR.INVALIDATE PREFIX k", "FLUSHDB"] {
            broadcast.say("RUMOUR.SET k v TAGS 1 t");
            writer.say(removal);
            let keys = dropped(&mut broadcast);
            assert!(keys == ["k"] || keys.is_empty() && removal == "FLUSHDB", "{removal}: {keys:?}");
        }
    }
}

#[test]
fn key_that_changes_twice_in_a_transaction_is_reported_once() {
    let door = Door::open();
    let mut client = listening(&door, "BCAST");
    for request in ["MULTI", "SET a 1", "SET a 2", "EXEC"] {
        client.say(request);
    }
    assert_eq!(dropped(&mut client), ["a"]);
}

#[test]
fn tracking_options_select_the_reported_keys() {
    let door = Door::open();
    let mut writer = door.client();
    let (mut broad, mut some) = (listening(&door, "BCAST PREFIX user: NOLOOP"), listening(&door, "OPTIN"));
    assert_eq!(broad.say("SET user:1 own"), line("+OK"));
    writer.say("MSET user:2 x other y user:3 z");
    let mut heard = dropped(&mut broad);
    while heard.len() < 2 {
        heard.extend(dropped(&mut broad));
    }
    heard.sort_unstable();
    assert_eq!(heard, ["user:2", "user:3"]);
    some.say("GET user:1");
    some.say("CLIENT CACHING YES");
    some.say("GET user:2");
    writer.say("DEL user:1 user:2");
    assert_eq!(dropped(&mut some), ["user:2"]);
    // With RESP2, invalidations are redirected to another connection.
    let (mut told, mut reader) = (door.client(), door.client());
    let id = told.say("CLIENT ID").number().unwrap();
    assert_eq!(told.say("SUBSCRIBE __redis__:invalidate").items().len(), 3);
    assert_eq!(told.say("SUBSCRIBE news").items().len(), 3);
    assert_eq!(reader.say(&format!("CLIENT TRACKING ON REDIRECT {id}")), line("+OK"));
    reader.say("GET user:3");
    writer.say("SET user:3 new");
    let message = told.reply();
    assert_eq!((message.items()[0].text(), message.items()[2].items()[0].text()), ("message", "user:3"));
    assert_eq!(reader.say("CLIENT GETREDIR").number(), Some(id));
    drop(told);
    eventually("the other one is gone", || door.client().say("CLIENT LIST").text().lines().count() < 6);
    assert!(format!("{:?}", reader.say("CLIENT TRACKINGINFO")).contains("broken_redirect"));
    reader.say("HELLO 3");
    reader.say("GET user:3");
    writer.say("SET user:3 newer");
    let broken = reader.reply();
    assert_eq!((broken.items()[0].text(), broken.items()[1].number()), ("tracking-redir-broken", Some(id)));
    assert_eq!(reader.say("PING"), line("+PONG"), "once");
}

#[test]
fn redirection_breaks_with_the_reply_to_quit() {
    assert_quit_breaks_redirection(Door::open().addr);
}

#[test]
#[ignore = "needs valkey-server"]
fn release_only_valkey_breaks_a_redirection_with_the_reply_to_quit() {
    assert_quit_breaks_redirection(Server::like_redis("valkey-server", &[]).addr);
}

fn assert_quit_breaks_redirection(addr: std::net::SocketAddr) {
    let [mut target, mut reader, mut writer] = [addr; 3].map(Client::connect);
    let id = target.say("CLIENT ID").number().unwrap();
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id}");
    reader.say_all(&["HELLO 3", &redirect, "MGET a b"]);
    // The target's socket stays open.
    assert_eq!(target.say("QUIT"), line("+OK"));
    assert_eq!(reader.say("PING"), line("+PONG"));
    writer.say("MSET a 1 b 2");
    let broken = Reply::Many('>', vec![bulk("tracking-redir-broken"), line(&format!(":{id}"))]);
    assert_eq!(reader.reply(), broken);
    assert_eq!(reader.reply(), broken);
    assert_eq!(reader.say("PING"), line("+PONG"));
    assert!(writer.say(&redirect).line().starts_with("-ERR"));
}

#[test]
fn each_lost_invalidation_reports_the_broken_redirection_at_once() {
    let door = Door::open();
    let (mut target, mut writer) = (door.client(), door.client());
    let id = target.say("CLIENT ID").number().unwrap();
    let mut reader = listening(&door, &format!("REDIRECT {id}"));
    reader.say("MGET a b");
    writer.say(&format!("CLIENT KILL ID {id}"));
    assert!(writer.say("CLIENT LIST").text().contains("flags=tR"));
    for key in ["a", "b"] {
        writer.say(&format!("SET {key} v"));
        assert_eq!(reader.reply().items()[0].text(), "tracking-redir-broken");
    }
}

#[test]
fn redis_rs_client_cache_follows_changes() {
    let door = Door::open();
    let mut writer = door.client();
    writer.say("SET user:1 ada");
    door.runtime.block_on(async {
        let client = redis_rs::Client::open(format!("redis://{}/?protocol=resp3", door.addr)).unwrap();
        let config = redis_rs::AsyncConnectionConfig::new().set_cache_config(CacheConfig::new());
        let mut connection = client.get_multiplexed_async_connection_with_config(&config).await.unwrap();
        for _ in 0..10 {
            let value: String = connection.get("user:1").await.unwrap();
            assert_eq!(value, "ada");
        }
        let counted = connection.get_cache_statistics().unwrap();
        assert_eq!((counted.hit, counted.miss), (9, 1));
        writer.say("SET user:1 bob");
        while connection.get::<_, String>("user:1").await.unwrap() != "bob" {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(connection.get_cache_statistics().unwrap().invalidate, 1);
    });
}

#[test]
#[ignore = "needs python3 with redis-py"]
fn redis_py_client_cache_follows_remote_changes() {
    let nodes = Nodes::start(2, |node| node);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/redis/support/cached.py");
    let ports = nodes.iter().map(|door| door.addr.port().to_string());
    assert_eq!(printed_by(Command::new("python3").arg(script).args(ports)), "seen\n");
}

#[test]
fn remote_changes_invalidate_and_owner_failure_flushes_all() {
    let mut nodes = Nodes::start(2, |node| node.replicas(Replicas::Count(NonZeroU16::MIN)));
    eventually("both own some keys", || (4_000..16_000).contains(&nodes[1].node.status().slots.served));
    let (mut reader, mut writer) = (listening(&nodes[0], ""), nodes[1].client());
    let mut bystander = nodes[0].client();
    assert!(dropped(&mut reader).is_empty(), "the subscription begins");
    for key in (0..20).map(|n| format!("k{n}")) {
        assert_eq!(reader.say(&format!("GET {key}")), line("_"));
        writer.say(&format!("SET {key} v"));
        assert_eq!(dropped(&mut reader), [key.as_str()]);
        assert_eq!(reader.say(&format!("GET {key}")).text(), "v");
        assert_eq!(bystander.say(&format!("GET {key}")).text(), "v");
        assert_eq!(reader.say("PING"), line("+PONG"), "the copy stays, whoever else reads it");
    }
    nodes.crash(1);
    assert!(dropped(&mut reader).is_empty());
}

#[test]
fn fetch_reply_without_stored_value_is_invalidated_immediately() {
    let users = NamespaceSettings::new("users", "user:").load_within(Duration::from_secs(5));
    let door = Door::open_on(|node| node.namespace(users), |_| {});
    let mut reader = listening(&door, "");
    assert_eq!(reader.say("RUMOUR.FETCH user:1").items()[1].text(), "load");
    assert_eq!(dropped(&mut reader), ["user:1"]);
}
