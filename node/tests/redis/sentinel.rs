//! Tests the Sentinel port. `tests/external/apps/failover` runs real libraries against it.

use std::net::{Ipv4Addr, SocketAddr};

use rumour::Route;
use rumour::redis::{MasterName, RedisDoor, Users};
use tokio::runtime::Runtime;

use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, assert_contains, assert_line, bulk, eventually, line};

const ADDR: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

fn with_sentinel(door: RedisDoor, runtime: &Runtime) -> RedisDoor {
    runtime.block_on(door.bind_sentinel((Ipv4Addr::LOCALHOST, 0).into(), MasterName::default())).unwrap()
}

fn sentinel_of(door: &Door) -> Client {
    Client::connect(door.sentinel_addr.unwrap())
}

fn named(addr: SocketAddr) -> Reply {
    Reply::Many('*', vec![bulk("127.0.0.1"), bulk(&addr.port().to_string())])
}

#[test]
fn idle_node_names_its_advertised_address_in_both_protocols() {
    let advertise = Some("cache.example:7001".parse().unwrap());
    let door = Door::open_equipped(|node| node, |config| config.advertise = advertise, with_sentinel);
    let mut client = sentinel_of(&door);
    eventually("a master is named", || client.say("INFO").text().contains("status=ok"));
    let id = client.say("SENTINEL MYID").text().to_owned();
    for (protocol, map, null) in [("2", '*', "*-1"), ("3", '%', "_")] {
        let hello = client.say(&format!("HELLO {protocol}"));
        assert_eq!(hello.items()[8..10], [bulk("mode"), bulk("sentinel")]);
        assert_eq!(client.say(ADDR).texts(), ["cache.example", "7001"]);
        let record = format!(
            "name mymaster ip cache.example port 7001 runid {id} flags master role-reported master num-slaves 0 \
             num-other-sentinels 0 quorum 1"
        );
        let record = Reply::Many(map, record.split(' ').map(bulk).collect());
        let replies = client.say_all(&["SENTINEL MASTERS", "PING", "sentinel master mymaster"]);
        assert_eq!(replies, [Reply::Many('*', vec![record.clone()]), line("+PONG"), record]);
        assert_eq!(client.say("SENTINEL GET-MASTER-ADDR-BY-NAME other"), line(null));
        for subcommand in ["REPLICAS", "SLAVES", "SENTINELS"] {
            assert!(client.say(&format!("SENTINEL {subcommand} mymaster")).items().is_empty());
            assert_line(&mut client, &format!("SENTINEL {subcommand} other"), "-ERR No such master");
        }
    }
    let info = ["redis_mode:sentinel", "master0:name=mymaster,status=ok,address=cache.example:7001,slaves=0"];
    assert_contains(client.say("INFO").text(), &info);
    assert_eq!(client.say("ROLE").items(), [bulk("sentinel"), Reply::Many('*', vec![bulk("mymaster")])]);
    assert_eq!(door.client().say("ROLE").items(), [bulk("master"), line(":0"), Reply::Many('*', Vec::new())]);
}

#[test]
fn port_admits_every_user_but_shows_neither_data_nor_messages() {
    let door = Door::open_equipped(|node| node.route(Route::All), |_| {}, with_sentinel);
    let mut operator = door.client();
    operator
        .say_all(&["ACL SETUSER app on >secret -@all resetchannels", "ACL SETUSER default resetpass >other"]);
    let mut client = sentinel_of(&door);
    assert_line(&mut client, ADDR, "-NOAUTH");
    assert_line(&mut client, "AUTH app wrong", "-WRONGPASS");
    assert_line(&mut client, "AUTH app secret", "+OK");
    client.wait_reply(ADDR, &named(door.addr));
    assert_line(&mut client, "SENTINEL FAILOVER mymaster", "-NOPERM");
    for (rules, start) in [("+@all -@admin", "-NOPERM"), ("+sentinel|failover", "-ERR No such master")] {
        assert_line(&mut operator, &format!("ACL SETUSER app {rules}"), "+OK");
        assert_line(&mut client, "SENTINEL FAILOVER other", start);
    }
    assert_line(&mut client, "SENTINEL FAILOVER mymaster now", "-ERR syntax");
    for request in ["SET k v", "PUBLISH c m", "CLIENT LIST", "MULTI", "SENTINEL RESET mymaster"] {
        assert_contains(&client.say(request).line(), &["-ERR unknown ", "(not supported: "]);
    }
    assert!(!client.say("INFO everything").text().contains("# Keyspace"));
    assert_contains(&operator.say(ADDR).line(), &["--sentinel"]);

    client.say("PSUBSCRIBE *");
    assert_eq!(operator.say_all(&["PUBLISH c m", "ACL SETUSER app +get"]), [line(":0"), line("+OK")]);
    assert_eq!(operator.say("CLIENT KILL TYPE pubsub"), line(":0"));
    assert_eq!(client.say("PING").texts(), ["pong", ""]);
    operator.say("ACL DELUSER app");
    assert!(client.is_closed());
}

#[test]
fn clients_learn_of_the_other_sentinels_and_of_each_successor() {
    let mut nodes = Nodes::start_equipped(3, |node| node.route(Route::All), with_sentinel);
    let (addrs, mut client) = (Vec::from_iter(nodes.iter().map(|door| door.addr)), sentinel_of(&nodes[2]));
    client.wait_reply(ADDR, &named(addrs[0]));
    let others = Vec::from_iter(nodes[..2].iter().map(|door| door.sentinel_addr.unwrap().port().to_string()));
    eventually("the other sentinels are listed", || {
        let listed = client.say("SENTINEL SENTINELS mymaster");
        listed.items().iter().map(|record| record.texts()[5]).eq(others.iter().map(String::as_str))
    });
    let (mut subscriber, mut left_behind) = (sentinel_of(&nodes[2]), sentinel_of(&nodes[0]));
    subscriber.say("PSUBSCRIBE *");
    left_behind.say("PING");

    let first = nodes.take(0);
    first.runtime.block_on(first.node.stop()).unwrap();
    assert!(left_behind.is_closed(), "the port closes with its node");
    eventually("a load balancer is refused", || Client::try_connect(addrs[0]).is_err());
    let [old, new] = [0, 1].map(|at| format!("127.0.0.1 {}", addrs[at].port()));
    assert_eq!(subscriber.reply().texts()[2..], ["+sdown", format!("master mymaster {old}").as_str()]);
    assert_eq!(subscriber.reply().texts()[2..], ["+switch-master", format!("mymaster {old} {new}").as_str()]);

    // The query arrives before the crash is noticed.
    nodes.crash(0);
    assert_eq!(client.say(ADDR), named(addrs[2]));
}

#[test]
fn port_without_a_password_leaves_the_redis_port_protected() {
    let door = Door::open_equipped(
        |node| node,
        |_| {},
        |door, runtime| with_sentinel(door, runtime).for_sentinel_users(Users::with_password(None)),
    );
    assert_line(&mut door.client(), "ACL SETUSER default resetpass >secret", "+OK");
    sentinel_of(&door).wait_reply(ADDR, &named(door.addr));
    assert_line(&mut door.client(), "GET k", "-NOAUTH");
}

#[test]
fn follower_reports_a_replica_only_to_clients_that_may_expect_one() {
    let nodes = Nodes::start_equipped(3, |node| node.route(Route::All), with_sentinel);
    let mut sentinel = sentinel_of(&nodes[0]);
    let mut follower = nodes[1].client();
    eventually("the primary has replicas", || {
        nodes[0].client().say("INFO").text().contains("connected_slaves:2")
    });
    eventually("the follower is a replica", || follower.say("INFO").text().contains("role:slave"));
    assert_contains(follower.say("INFO all").text(), &["role:slave", "master_link_status:up"]);
    assert_eq!(follower.say("ROLE").items()[0], bulk("master"));
    assert_line(&mut sentinel, "SENTINEL CKQUORUM mymaster", "+OK ");

    let expected = [1, 2].map(|at| format!("{} slave", nodes[at].addr));
    eventually("a listed replica confirms its role", || {
        let listed = sentinel.say("SENTINEL REPLICAS mymaster");
        let records = listed.items().iter().map(Reply::texts);
        let names_and_flags = Vec::from_iter(records.map(|record| format!("{} {}", record[1], record[9])));
        names_and_flags == expected && follower.say("ROLE").items()[0] == bulk("slave")
    });
    assert_contains(follower.say("INFO replication").text(), &["role:master"]);
    assert_line(&mut follower, "SET k v", "+OK");
    assert_line(&mut follower, "CLIENT SETINFO LIB-NAME SE.Redis", "+OK");
    assert_contains(follower.say("INFO").text(), &["role:master"]);
}
