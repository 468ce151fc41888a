//! Compares `ACL` with a real Redis, and tests the introspection commands.

use crate::support::{Client, Door, Reply, Server};

/// Sends `request` and returns its error code, or `done`. Error messages differ between Redis versions.
fn outcome(client: &mut Client, request: &str) -> String {
    let reply = format!("{:?}", client.say(request));
    reply.strip_prefix("Line(\"-").and_then(|error| error.split(' ').next()).unwrap_or("done").to_owned()
}

#[test]
#[ignore = "needs redis-server"]
fn acl_permissions_match_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let users = [
        "~a* +@all -@dangerous",
        "%R~a* %W~b* +@all -@admin",
        "%W~a* %R~b* +@read +@write -set +select|0",
        "allkeys -@all +client -client|id +get +@set",
        "~* +@all -@write (~b* +set +del) (%R~a* %W~b* +copy)",
        "~* &__redis__:* +@fast -@string -eval +xinfo|stream -@scripting",
    ];
    let requests = "GET a|GET b|SET a 1|SET b 1|SET b 1 GET|MSET a 1 b 1|MGET a b|DEL a|DEL b|EXISTS a|EXISTS b|EXISTS c|STRLEN b|TYPE b|TTL b|\
        INCR a|INCR b|APPEND b 1|GETDEL b|GETEX a|EXPIRE b 100|COPY a b|COPY b a|RENAME a b|SADD bs 1|SCARD bs|SISMEMBER bs 1|SMEMBERS bs|SPOP bs|\
        SREM bs 1|SMOVE as bs 1|SUNIONSTORE bs as|SUNIONSTORE as bs|ZADD bz 1 m|ZINCRBY bz 1 m|ZCARD bz|ZSCORE bz m|ZPOPMIN bz|HSET bh f 1|HLEN bh|\
        HEXISTS bh f|HGET bh f|HINCRBY bh f 1|OBJECT ENCODING b|MEMORY USAGE b|TOUCH b|WATCH b|UNWATCH|SELECT 1|GET a|GET c|SELECT 0|CLIENT ID|\
        CLIENT GETNAME|KEYS *|INFO|CONFIG GET port|PING|ACL WHOAMI|ACL USERS|DBSIZE|MULTI|GET c|EXEC";
    let mut differences = Vec::new();
    for (number, rules) in users.iter().enumerate() {
        let mut both = [door.client(), redis.client()];
        for client in &mut both {
            for request in [
                "FLUSHALL".to_owned(),
                format!("ACL SETUSER u{number} on >p {rules}"),
                format!("AUTH u{number} p"),
            ] {
                assert_eq!(outcome(client, &request), "done", "{request}");
            }
        }
        for request in requests.split('|') {
            let [ours, theirs] = both.each_mut().map(|client| outcome(client, request));
            differences.extend((ours != theirs).then(|| format!("{rules}: {request}: {ours}, not {theirs}")));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
#[ignore = "needs redis-server"]
fn rules_are_refused_and_listed_as_in_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let mut both = [door.client(), redis.client()];
    let requests = "ACL SETUSER a on >p ~k* %R~r &c +get|ACL SETUSER a off +flushal|ACL SETUSER a -@nothing|ACL SETUSER a <q|ACL SETUSER a #00|\
        ACL SETUSER a allkeys ~x|ACL SETUSER a %X~k|ACL SETUSER a -config;sett|ACL SETUSER a password|ACL GETUSER a|ACL GETUSER b|ACL LIST|ACL USERS|\
        ACL DELUSER default|ACL DELUSER b|ACL CAT|ACL CAT nothing|ACL GENPASS 0|AUTH a q|AUTH p|CLIENT KILL 127.0.0.1:1|CLIENT KILL ID 0|\
        CLIENT KILL USER b|CLIENT KILL TYPE pubsub|CLIENT KILL ID|CONFIG SET nothing 1|CONFIG SET maxclients x|MEMORY USAGE none|LATENCY LATEST";
    for request in requests.split('|').map(|request| request.replace(';', "|")) {
        let [ours, theirs] = both.each_mut().map(|client| client.say(&request));
        assert_eq!(ours, theirs, "{request}");
    }
}

#[test]
fn acl_changes_apply_immediately_and_removed_clients_disconnect() {
    let door = Door::open();
    let (mut operator, mut app, mut idle) = (door.client(), door.client(), door.client());
    operator.say("ACL SETUSER app on >p ~app:* +@all");
    app.say("AUTH app p");
    assert_eq!(
        ["PREFIX app:1", "PREFIX ap", "TAG t"]
            .map(|what| outcome(&mut app, &format!("RUMOUR.INVALIDATE {what}"))),
        ["done", "NOPERM", "NOPERM"]
    );
    app.say("MULTI");
    app.say("SET app:1 v");
    operator.say("ACL SETUSER app -set");
    assert!(format!("{:?}", app.say("EXEC")).contains("NOPERM"));
    assert_eq!(operator.say("EXISTS app:1").number(), Some(0));
    assert_eq!(operator.say("ACL LOG 1").items()[0].items()[7].text(), "set");
    operator.say("ACL DELUSER app");
    assert!(app.is_closed());
    let id = idle.say("CLIENT ID").number().unwrap();
    assert_eq!(operator.say(&format!("CLIENT KILL ID {id}")).number(), Some(1));
    assert!(idle.is_closed());
}

#[test]
fn monitor_and_slowlog_show_requests_but_no_passwords() {
    let door = Door::open();
    let (mut monitor, mut client) = (door.client(), door.client());
    monitor.say("MONITOR");
    for request in [
        "CONFIG SET slowlog-log-slower-than 0",
        "ACL SETUSER a on >secret",
        "AUTH a wrong-secret",
        "SELECT 2",
    ] {
        client.say(request);
    }
    client.call(&["SET", "k", "a\"\r\nb"]);
    let auth = format!("{:?}", monitor.reply());
    assert!(auth.contains("AUTH") && !auth.contains("secret"), "{auth}");
    assert!(format!("{:?}", monitor.reply()).contains("SELECT"));
    let Reply::Line(line) = monitor.reply() else { panic!("no line") };
    assert!(line.contains(" [2 127.0.0.1:") && line.ends_with(r#"] "SET" "k" "a\"\r\nb""#), "{line}");
    let slow = client.say("SLOWLOG GET");
    let commands: Vec<&str> = slow.items().iter().map(|entry| entry.items()[3].items()[0].text()).collect();
    assert_eq!(commands[..2], ["SET", "SELECT"]);
    assert!(!commands.contains(&"ACL") && !commands.contains(&"AUTH"));
    assert_eq!(client.say("LATENCY HISTOGRAM set").items()[1].items()[1].number(), Some(1));
    assert!(client.say("INFO latencystats").text().contains("latency_percentiles_usec_set:p50="));
    assert!(client.say("MEMORY USAGE k").number() > Some(5));
}
