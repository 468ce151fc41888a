//! Replies that depend on the mode of a connection, and the output of `MONITOR`.

use crate::support::{Client, Door, Reply, Server, encode, exchange};

const CHANNEL: &str = "__redis__:invalidate";

/// Returns the fields of `CLIENT INFO` that describe the connection's mode.
fn mode(info: &Reply) -> Vec<String> {
    let is_mode = |field: &&str| ["flags=", "sub=", "redir="].iter().any(|name| field.starts_with(name));
    info.text().split(' ').filter(is_mode).map(str::to_owned).collect()
}

/// Returns the next line of a monitor, without the time and the client's address.
fn monitored(monitor: &mut Client) -> String {
    let line = monitor.reply().line();
    let (database, rest) = line.split_once(" [").unwrap().1.split_once(' ').unwrap();
    format!("{database} {}", rest.split_once("] ").unwrap().1)
}

#[test]
#[ignore = "needs redis-server"]
fn subscribed_connection_replies_as_in_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    for script in [
        "SUBSCRIBE $|PING|PING x|PING a b|GET a|GET|NOPE|CLIENT GETNAME|MULTI|EXEC|HELLO 3|UNSUBSCRIBE|PING|GET a",
        "UNSUBSCRIBE|UNSUBSCRIBE a $|SUBSCRIBE $ $|UNSUBSCRIBE a|PING|UNSUBSCRIBE a $ b|PING",
        "SUBSCRIBE $|RESET|PING|GET a|SUBSCRIBE $|QUIT",
        "MULTI|SUBSCRIBE $|PING|GET a|EXEC|PING|RESET|MULTI|MONITOR|EXEC|MULTI|PING|RESET|EXEC",
    ] {
        let script = script.replace('$', CHANNEL).replace('|', "\r\n") + "\r\n";
        for greeting in ["", "HELLO 3\r\nECHO start\r\n"] {
            // The reply to HELLO contains the server version, so it cannot be compared.
            let script = if greeting.is_empty() { script.clone() } else { script.replace("HELLO 3\r\n", "") };
            let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
                let replies = exchange(addr, format!("{greeting}{script}").as_bytes());
                String::from_utf8(replies).unwrap().rsplit("start").next().unwrap().to_owned()
            });
            assert_eq!(ours, theirs, "{greeting}{script}");
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn client_list_shows_the_mode_as_in_redis() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    for script in [
        "SUBSCRIBE $",
        "SUBSCRIBE $|RESET",
        "MONITOR",
        "CLIENT TRACKING ON",
        "CLIENT TRACKING ON BCAST|MULTI",
    ] {
        let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
            let (mut client, mut operator) = (Client::connect(addr), Client::connect(addr));
            let id = client.say("CLIENT ID").number().unwrap();
            script.split('|').for_each(|request| _ = client.say(&request.replace('$', CHANNEL)));
            let info = operator.say(&format!("CLIENT LIST ID {id}"));
            let types = ["normal", "pubsub"].map(|kind| {
                operator.say(&format!("CLIENT LIST TYPE {kind}")).text().contains(&format!("id={id} addr"))
            });
            (mode(&info), types, operator.say(&format!("CLIENT KILL ID {id} TYPE pubsub")))
        });
        assert_eq!(ours, theirs, "{script}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn monitor_cannot_use_keys_until_reset() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let mut both = [door.client(), redis.client()];
    for request in ["MONITOR", "GET a", "SET a 1", "DBSIZE", "FLUSHALL", "RESET", "GET a"] {
        let [ours, theirs] = both.each_mut().map(|client| client.say(request));
        assert_eq!(ours, theirs, "{request}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn monitor_shows_what_redis_shows() {
    let (door, redis) = (Door::open(), Server::redis(&[]));
    let script = "MULTI|SET a 1|SELECT 2|GET a|EXEC|MULTI|SET a 1|DISCARD|MULTI|NOPE|EXEC|GET|AUTH user secret|\
        HELLO 2 AUTH default secret SETNAME n|SET s x|INCR s|MOVE s 0|MOVE s x|MOVE s 7|COPY a b DB 3|CONFIG GET port|\
        CLIENT ID|RESET";
    let mut requests: Vec<Vec<u8>> =
        script.split('|').map(|request| encode(&request.split(' ').collect::<Vec<_>>())).collect();
    requests.push(encode(&[&b"SET"[..], b"\x07\x08\x00\xff'\\'\"\t\x7f", b"\xffdb\xff\x01value"]));
    requests.push(encode(&["SET", "long", &"v".repeat(1000)]));
    requests.push(encode(&["DEL"; 100]));
    requests.push(encode(&["QUIT"]));
    let [ours, theirs] = [door.addr, redis.addr].map(|addr| {
        let (mut monitor, mut lines) = (Client::connect(addr), Vec::<String>::new());
        monitor.say("MONITOR");
        exchange(addr, &requests.concat());
        Client::connect(addr).say("ECHO end");
        while lines.last().is_none_or(|line| !line.contains("ECHO")) {
            lines.push(monitored(&mut monitor));
        }
        lines
    });
    assert_eq!(ours, theirs);
}

#[test]
fn monitor_shows_concurrent_writes_in_the_order_of_execution() {
    const WRITES: usize = 1_000;
    let door = Door::open();
    let mut monitor = door.client();
    monitor.say("MONITOR");
    std::thread::scope(|scope| {
        for letter in ["a", "b", "c"] {
            let addr = door.addr;
            scope.spawn(move || exchange(addr, &encode(&["APPEND", "log", letter]).repeat(WRITES)));
        }
    });
    let shown: String = (0..3 * WRITES).filter_map(|_| monitored(&mut monitor).chars().nth_back(1)).collect();
    assert_eq!(shown, door.client().say("GET log").text());
}
