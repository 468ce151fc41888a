//! Tests function libraries on one node and across nodes, and killing scripts.

#![cfg(feature = "scripts")]

use std::num::NonZeroU16;

use rumour::placement::Replicas;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, bulk, encode, eventually, is_error, line};

const COUNTING: &str = "#!lua name=counting
local function add(keys, args) return redis.call('incrby', keys[1], args[1]) end
redis.register_function('Add', add)
redis.register_function{function_name = 'peek', callback = function(keys) return redis.call('get', keys[1]) end,
    flags = {'no-writes'}, description = 'reads'}
redis.register_function{function_name = 'cheat', callback = add, flags = {'no-writes'}}
redis.register_function('spin', function() while true do end end)
redis.register_function('late', function() redis.register_function('other', add) end)";

fn load(client: &mut Client, source: &str) -> Reply {
    client.call(&["FUNCTION", "LOAD", "REPLACE", source])
}

fn constant(library: &str, value: u32) -> String {
    format!("#!lua name={library}\nredis.register_function('{library}', function() return {value} end)")
}

#[track_caller]
fn assert_fails(reply: &Reply, part: &str) {
    assert!(
        matches!(reply, Reply::Line(text) if text.starts_with('-') && text.contains(part)),
        "{reply:?} lacks {part:?}"
    );
}

#[test]
fn functions_keep_to_their_flags_and_bad_libraries_change_nothing() {
    let nodes = Nodes::start(1, |node| node);
    let mut client = nodes[0].client();
    assert_eq!(load(&mut client, COUNTING), bulk("counting"));
    assert_eq!(client.say("FCALL add 1 n 2"), line(":2"));
    assert_eq!(client.say("FCALL_RO PEEK 1 n"), bulk("2"));
    for (request, part) in [
        ("FCALL_RO add 1 n 2", "with write flag"),
        ("FCALL cheat 1 n 2", "read-only scripts. script: cheat, on @user_function:2."),
        ("FCALL late 0", "can only be called"),
        ("FCALL absent 0", "Function not found"),
        ("FCALL add x", "Bad number of keys"),
        ("FUNCTION DELETE Counting", "Library not found"),
    ] {
        assert_fails(&client.say(request), part);
    }
    let listed = client.say("FUNCTION LIST WITHCODE");
    for (body, part) in [
        ("x x", "Error compiling function: user_function:2:"),
        ("local x", "No functions registered"),
        ("redis.call('set', 'n', 0)", "while a library is loading"),
        ("redis.register_function('a b', function() end)", "can only contain"),
        (
            "redis.register_function{function_name = 'a', callback = function() end, flags = {'x'}}",
            "unknown flag",
        ),
        ("for _ = 1, 2 do redis.register_function('a', function() end) end", "already exists in the library"),
    ] {
        assert_fails(&load(&mut client, &format!("#!lua name=counting\n{body}")), part);
    }
    assert_fails(&load(&mut client, &constant("ADD", 1)), "Function ADD already exists");
    assert_fails(&client.call(&["FUNCTION", "LOAD", COUNTING]), "Library 'counting' already exists");
    assert_eq!(client.say("FUNCTION LIST WITHCODE"), listed);
    assert_eq!(client.say("FCALL add 1 n 1"), line(":3"));
}

#[test]
fn libraries_reach_every_node_and_survive_a_flush_and_their_loader() {
    let mut nodes = Nodes::start(3, |node| node.replicas(Replicas::Count(NonZeroU16::MIN)));
    for value in 1..=3 {
        assert_eq!(load(&mut nodes[value as usize - 1].client(), &constant("get", value)), bulk("get"));
        for (door, key) in nodes.iter().flat_map(|door| ["a", "b", "c"].map(|key| (door, key))) {
            assert_eq!(door.client().call(&["FCALL", "get", "1", key]), line(&format!(":{value}")));
        }
    }
    assert_eq!(nodes[0].client().say("FLUSHALL"), line("+OK"));
    nodes.add();
    let listed = nodes[2].client().say("FUNCTION LIST WITHCODE");
    nodes.stop(2);
    eventually("the new node has the library", || nodes[2].client().say("FUNCTION LIST WITHCODE") == listed);
    assert_eq!(nodes[2].client().say("FUNCTION DELETE get"), line("+OK"));
    assert!(nodes.iter().all(|door| door.client().say("FUNCTION LIST").items().is_empty()));
}

/// Runs `request` at the second node until `kill` succeeds at `killer`, and returns its reply.
fn run_and_kill(nodes: &Nodes, request: &[&str], killer: &Door, kill: &str) -> Reply {
    let mut client = nodes[1].client();
    assert_eq!(client.say("CONFIG SET lua-time-limit 60000 lua-step-limit 1000000000000"), line("+OK"));
    client.send(&encode(request));
    // Each attempt has its own connection, which must get through while the script holds the lock.
    eventually("it is killed", || {
        killer.client().say_all(&["CLIENT SETINFO LIB-NAME test", kill])[1] == line("+OK")
    });
    client.reply()
}

#[test]
fn script_and_function_are_killed_through_any_node() {
    let nodes = Nodes::start(2, |node| node);
    assert!(is_error(&nodes[0].client().say("SCRIPT KILL"), "NOTBUSY"));
    load(&mut nodes[0].client(), COUNTING);
    // Both run at the first node, which is the primary.
    for (request, killer, kill) in [
        (["EVAL", "while true do pcall(error) end", "0"], 0, "SCRIPT KILL"),
        (["FCALL", "spin", "0"], 1, "FUNCTION KILL"),
    ] {
        assert_fails(&run_and_kill(&nodes, &request, &nodes[killer], kill), "Script killed by user");
    }
    assert_eq!(nodes[1].client().say("FCALL add 1 n 2"), line(":2"));
}
