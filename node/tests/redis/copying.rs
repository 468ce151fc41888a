//! Every way of copying or renaming a key keeps its tags and expiry.

use rumour::NamespaceSettings;

use crate::support::{Client, Door, Reply};

/// Returns each copy or rename command to run in database `from`, with the database and name of its target.
fn ways(from: u8) -> Vec<(String, u8, &'static str)> {
    let local =
        ["COPY k new", "RENAME k new", "RENAMENX k new"].map(|command| (command.to_owned(), from, "new"));
    let across = [0, 4, 15].into_iter().filter(|to| *to != from).flat_map(|to| {
        [(format!("MOVE k {to}"), to, "k"), (format!("COPY k new DB {to} REPLACE"), to, "new")]
    });
    local.into_iter().chain(across).collect()
}

fn say_in(client: &mut Client, database: u8, request: &str) -> Reply {
    client.say(&format!("SELECT {database}"));
    let reply = client.say(request);
    assert!(!matches!(&reply, Reply::Line(line) if line.starts_with('-')), "{request}: {reply:?}");
    reply
}

#[test]
fn tags_belong_to_the_database_of_the_copy() {
    let door = Door::open();
    let client = &mut door.client();
    for (from, count) in [(0, 1), (0, 16), (4, 1), (4, 7), (4, 8), (4, 15), (4, 16)] {
        let tags = (0..count).map(|tag| format!("t{tag}")).collect::<Vec<_>>().join(" ");
        for (command, to, name) in ways(from) {
            let case = format!("{command} in database {from} with {count} tags");
            say_in(client, from, &format!("RUMOUR.SET k v TAGS {count} {tags}"));
            say_in(client, from, &command);
            let has = say_in(client, to, &format!("RUMOUR.TAGS {name} {tags} other"));
            let has: Vec<_> = has.items().iter().filter_map(Reply::number).collect();
            assert_eq!(has, [vec![1; count], vec![0]].concat(), "{case}");
            assert_eq!(say_in(client, to, &format!("RUMOUR.TAGS {name}")).items().len(), count, "{case}");
            let exists = format!("EXISTS {name}");
            if to != from {
                say_in(client, from, "RUMOUR.INVALIDATE TAG t0");
                assert_eq!(say_in(client, to, &exists).number(), Some(1), "{case}");
            }
            say_in(client, to, "RUMOUR.INVALIDATE TAG t0");
            assert_eq!(say_in(client, to, &exists).number(), Some(0), "{case}");
        }
    }
}

#[test]
fn tags_follow_a_key_through_several_databases_and_the_rust_api() {
    let door = Door::open();
    let (client, cache, engine) = (&mut door.client(), door.node.cache(), door.node.engine());
    say_in(client, 2, "RUMOUR.SET k 1 TAGS 1 t");
    for (database, request) in [(2, "MOVE k 3"), (3, "INCR k"), (3, "MOVE k 7"), (7, "MOVE k 0")] {
        say_in(client, database, request);
    }
    engine.restore(b"copy", &engine.value_copy(b"k").unwrap()).unwrap();
    assert_eq!(say_in(client, 0, "EXISTS k copy").number(), Some(2));
    door.runtime.block_on(async { cache.invalidate_tag("t").await }).unwrap();
    assert_eq!(say_in(client, 0, "EXISTS k copy").number(), Some(0));
}

#[test]
fn moved_value_keeps_its_dependencies() {
    let users = NamespaceSettings::new("users", "user:").cascade();
    let door = Door::open_on(|node| node.namespace(users), |_| {});
    let client = &mut door.client();
    say_in(client, 0, "RUMOUR.SET k v DEPENDS 1 user:1");
    say_in(client, 0, "MOVE k 4");
    say_in(client, 4, "SET user:1 unrelated");
    assert_eq!(say_in(client, 4, "EXISTS k").number(), Some(1));
    say_in(client, 0, "SET user:1 changed");
    assert_eq!(say_in(client, 4, "EXISTS k").number(), Some(0));
}

#[test]
fn every_type_keeps_its_expiry_or_its_persistence() {
    const KEY_END: i64 = 4_000_000_000_000;
    const FIELD_END: i64 = 3_900_000_000_000;
    let door = Door::open();
    let client = &mut door.client();
    // The default time-to-live of a namespace must not undo PERSIST.
    say_in(client, 0, "RUMOUR.NAMESPACE SET sources k ttl 5m");
    say_in(client, 0, "RUMOUR.NAMESPACE SET targets new ttl 5m");
    for create in ["SET k v", "INCR k", "SADD k m", "ZADD k 1 m", "HSET k f v kept v"] {
        for (expire, end) in [(format!("PEXPIREAT k {KEY_END}"), KEY_END), ("PERSIST k".to_owned(), -1)] {
            for (command, to, name) in ways(4) {
                let (case, is_hash) = (format!("{create}, {expire}, {command}"), create.starts_with('H'));
                for request in ["DEL k", create, &expire] {
                    say_in(client, 4, request);
                }
                if is_hash {
                    say_in(client, 4, &format!("HPEXPIREAT k {FIELD_END} FIELDS 1 f"));
                }
                say_in(client, 4, &command);
                assert_eq!(say_in(client, to, &format!("PEXPIRETIME {name}")).number(), Some(end), "{case}");
                if is_hash {
                    let ends = say_in(client, to, &format!("HPEXPIRETIME {name} FIELDS 2 f kept"));
                    let ends: Vec<_> = ends.items().iter().filter_map(Reply::number).collect();
                    assert_eq!(ends, [FIELD_END, -1], "{case}");
                }
                say_in(client, to, &format!("DEL {name}"));
            }
        }
    }
    say_in(client, 0, "SET plain v");
    say_in(client, 0, "RENAME plain new");
    assert!(
        say_in(client, 0, "TTL new").number() > Some(0),
        "a key that enters the namespace gets its default"
    );
}
