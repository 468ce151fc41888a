//! A table in PostgreSQL behind the Redis port, by settings alone.

use std::time::Duration;

use crate::postgres::Postgres;
use crate::support::{PATIENCE, Reply, Spec, TempDir, cluster_with, keygen, wait_for};

/// A table of users, and the settings for it with these further lines.
fn users(settings: &str) -> (TempDir, Postgres) {
    let (dir, database) = (TempDir::new(), Postgres::start());
    database.sql("CREATE TABLE users (id bigint PRIMARY KEY, name varchar(8), stamp bytea); INSERT INTO users VALUES (1, 'ada'), (2, 'bob')");
    let source = format!(
        "namespace = 'users'\nurl = '{}'\ntable = 'users'\nkey_column = 'id'\nvalue_column = 'name'",
        database.url()
    );
    dir.write(
        "rumour.toml",
        &format!("[[namespaces]]\nname = 'users'\nprefix = 'user:'\n[[sources]]\n{source}\n{settings}"),
    );
    (dir, database)
}

fn alone(dir: &TempDir) -> Spec {
    Spec::new(dir, "a", &keygen(dir, "cluster.key"))
}

fn names(database: &Postgres) -> String {
    database.sql("SELECT string_agg(name, ' ' ORDER BY id) FROM users").trim().to_owned()
}

#[track_caller]
fn await_names(database: &Postgres, expected: &str) {
    wait_for(expected, PATIENCE, || {
        Some(names(database)).filter(|names| names != expected).map_or(Ok(()), Err)
    });
}

#[track_caller]
fn assert_fails(reply: &Reply, with: &str) {
    assert!(matches!(reply, Reply::Error(error) if error.contains(with)), "{reply:?}");
}

#[test]
fn reads_and_writes_go_through_to_the_table() {
    let (dir, database) = users("write = 'through'");
    let node = alone(&dir).serve();
    let mut client = node.client();
    assert_eq!(client.say("GET user:1"), Reply::bulk("ada"));
    assert_eq!(
        client.say("MGET user:2 user:3 user:x other"),
        Reply::Many(vec![Reply::bulk("bob"), Reply::Nil, Reply::Nil, Reply::Nil])
    );
    assert_eq!(client.say("SET user:3 eve EX 1000"), Reply::ok());
    assert!(matches!(client.say("TTL user:3"), Reply::Number(900..=1000)));
    assert_eq!(client.say("DEL user:2"), Reply::Number(1));
    assert_fails(&client.say("SET user:1 far-too-long"), "too long");
    for refused in ["APPEND user:1 x", "SET user:1 x NX", "MSET other 1 user:1 x", "RENAME user:3 other"] {
        assert_fails(&client.say(refused), "only be set");
    }
    assert_fails(&client.say("RUMOUR.NAMESPACE DEL users"), "has a source");
    assert_eq!(client.say("FLUSHALL"), Reply::ok());
    assert_eq!(names(&database), "ada eve");
    assert_eq!(client.say("GET user:1"), Reply::bulk("ada"));

    database.stop();
    assert_eq!(client.say("GET user:1"), Reply::bulk("ada"));
    assert_fails(&client.say("SET user:3 lost"), "TRYAGAIN");
    database.resume();
    assert_eq!(client.say("GET user:3"), Reply::bulk("eve"));
}

/// With `RUMOUR_TEST_EFFORT=60` the database is away for a minute.
#[test]
fn writes_wait_for_a_database_that_is_away_and_outlive_their_node() {
    let away =
        Duration::from_secs(std::env::var("RUMOUR_TEST_EFFORT").map_or(1, |effort| effort.parse().unwrap()));
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\nqueue_limit = 4");
    let mut nodes = cluster_with(&dir, 3, |spec| spec);
    let mut client = nodes[0].client();
    database.stop();
    assert_eq!(client.say("MSET user:1 first user:3 eve user:4 far-too-long"), Reply::ok());
    client.say("DEL user:2");
    assert_fails(&client.say("SET user:5 more"), "TRYAGAIN");
    assert_eq!(client.say("SET user:1 Ada"), Reply::ok());
    assert_eq!(client.say("FLUSHALL"), Reply::ok());
    assert_eq!(client.say("DBSIZE"), Reply::Number(0));
    assert_eq!(client.say("WAIT 2 25000"), Reply::Number(2));
    nodes[0].kill();
    std::thread::sleep(away);
    assert_eq!(
        nodes[1].client().say("MGET user:1 user:2"),
        Reply::Many(vec![Reply::bulk("Ada"), Reply::Nil])
    );
    assert_eq!(nodes[1].status()["sources"]["users"]["queued"], 4);
    database.resume();
    await_names(&database, "Ada eve");
    wait_for("the value that is too long is given up", PATIENCE, || {
        match nodes[1].client().say("GET user:4") {
            Reply::Nil if nodes.iter().any(|node| node.log().contains("given up")) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

#[test]
fn a_node_that_stops_writes_what_waits_or_says_so_and_its_snapshot_keeps_it() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\ndelay = '1h'");
    let mut node = alone(&dir).with("--snapshots", "saved").serve();
    assert_eq!(node.client().say("SET user:3 eve"), Reply::ok());
    database.stop();
    node.signal("TERM");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(1));
    assert!(node.log().contains("1 keys that their sources lack"));
    database.resume();
    node = node.spec.serve();
    node.signal("TERM");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(0));
    assert_eq!(names(&database), "ada bob eve");

    let settings = std::fs::read_to_string(dir.path().join("rumour.toml")).unwrap();
    for (right, wrong, said) in [
        ("stamp_column", "#", "stamp"),
        ("table = 'users'", "table = 'userz'", "userz"),
        ("namespace = 'users'", "namespace = 'x'", "no such namespace"),
    ] {
        dir.write("rumour.toml", &settings.replace(right, wrong));
        assert!(node.spec.fails(2).contains(said), "{wrong}");
    }
}
