//! Tests the errors for Redis commands that are not supported.

use crate::support::{Door, Reply, Server};

/// Asserts that each command, or subcommand written as `container|name`, is in the table or has a reason.
fn assert_explained<'a>(names: impl Iterator<Item = &'a str>) {
    let (_door, mut client) = Door::with_client();
    let is_unexplained = |name: &&str| {
        let is_missing = matches!(client.call(&["COMMAND", "INFO", name]).items(), [Reply::Line(_)]);
        is_missing && !client.say(&name.replace('|', " ")).line().contains(" (not supported: ")
    };
    let unexplained: Vec<_> = names.filter(is_unexplained).collect();
    assert!(unexplained.is_empty(), "{}", unexplained.join(" "));
}

#[test]
fn every_listed_command_is_implemented_or_has_a_reason() {
    assert_explained(include_str!("../../src/ports/redis/acl/redis_commands.txt").split_ascii_whitespace());
}

#[test]
#[ignore = "needs redis-server"]
fn every_command_of_a_real_redis_is_implemented_or_has_a_reason() {
    let redis = Server::redis(&[]);
    assert_explained(redis.client().say("COMMAND LIST").items().iter().map(Reply::text));
}

#[test]
fn reason_follows_the_error_of_redis() {
    let (_door, mut client) = Door::with_client();
    assert_eq!(
        client.say("Json.Get k").line(),
        "-ERR unknown command 'Json.Get', with args beginning with: 'k' (not supported: there is no JSON module; \
         store documents as strings or hashes)"
    );
    assert_eq!(
        client.say("client PAUSE 1").line(),
        "-ERR unknown subcommand 'PAUSE'. Try CLIENT HELP. (not supported: failover is automatic and needs no pause)"
    );
    assert_eq!(client.say("JSON").line(), "-ERR unknown command 'JSON', with args beginning with: ");
}

#[test]
#[cfg(feature = "scripts")]
fn script_gets_the_reason_too() {
    let (_door, mut client) = Door::with_client();
    let mut error_of = |words: &str| {
        let script = "return redis.pcall(unpack(ARGV)).err";
        let request = Vec::from_iter(["EVAL", script, "0"].into_iter().chain(words.split(' ')));
        client.call(&request).text().to_owned()
    };
    let unknown = "ERR Unknown Redis command called from script";
    assert_eq!(error_of("NOSUCH k"), unknown);
    for words in ["xackdel k g IDS 1 1-1", "XDELEX k IDS 1 1-1"] {
        let error = error_of(words);
        assert!(error.starts_with(&format!("{unknown} (not supported: use X")), "{error}");
    }
}
