//! Tests routing on clusters of in-process nodes, through their Redis ports.

use std::num::NonZeroU16;
use std::sync::Barrier;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use rumour::placement::Replicas;
use rumour::snapshot::SnapshotSettings;
use rumour::status::RoutingStatus;
use rumour::{NamespaceSettings, NodeBuilder, Route};

use crate::shared::StopGuard;
use crate::support::cluster::Nodes;
use crate::support::{Client, Door, Reply, encode, eventually, is_error, line};

const NIL: &str = "$-1";

fn routed(route: Route) -> Nodes {
    Nodes::start(3, move |node| node.route(route))
}

fn with_replicas(node: NodeBuilder, replicas: u16) -> NodeBuilder {
    node.replicas(Replicas::Count(NonZeroU16::new(replicas).unwrap()))
}

fn routing_of(door: &Door) -> RoutingStatus {
    door.node.status().routing.unwrap_or_default()
}

/// Returns whether a request of `client`, which is connected to `door`, was executed by another node.
fn is_forwarded(door: &Door, client: &mut Client, request: &str) -> bool {
    let before = routing_of(door).forwarded;
    let reply = client.say(request);
    assert!(!is_error(&reply, ""), "{request}: {reply:?}");
    routing_of(door).forwarded > before
}

/// Starts nodes that route everything. Returns them, and a client whose `SET k v` has been forwarded.
fn forwarding_client() -> (Nodes, Client) {
    let nodes = routed(Route::All);
    let mut client = nodes[1].client();
    eventually("writes are forwarded", || is_forwarded(&nodes[1], &mut client, "SET k v"));
    (nodes, client)
}

/// Runs `work` on one thread per connection, with two connections to each node.
fn at_every_node<T: Send>(nodes: &Nodes, work: impl Fn(Client, &Barrier) -> T + Sync) -> Vec<T> {
    let clients = Vec::from_iter(nodes.iter().flat_map(|door| [door.client(), door.client()]));
    let together = Barrier::new(clients.len());
    thread::scope(|scope| {
        let threads = Vec::from_iter(clients.into_iter().map(|it| scope.spawn(|| work(it, &together))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

fn check_races(nodes: &Nodes, rounds: usize) {
    let outcomes = at_every_node(nodes, |mut client, together| {
        Vec::from_iter((0..rounds).map(|round| {
            together.wait();
            let has_won = client.say(&format!("SET lock:{round} v NX")) == line("+OK");
            (has_won, client.say(&format!("EXISTS lock:{round}")) == line(":1"))
        }))
    });
    for round in 0..rounds {
        let seen = Vec::from_iter(outcomes.iter().map(|outcomes| outcomes[round]));
        assert_eq!(seen.iter().filter(|(has_won, _)| *has_won).count(), 1, "{round}: {seen:?}");
        assert!(seen.iter().all(|(_, exists)| *exists), "{round}: {seen:?}");
    }
}

fn check_optimistic_increments(nodes: &Nodes) {
    let commits = at_every_node(nodes, |mut client, _| {
        let mut commits = 0;
        while commits < 5 {
            assert_eq!(client.say("WATCH n"), line("+OK"));
            let value = client.say("GET n");
            let next = if value == line(NIL) { 1 } else { value.text().parse::<u32>().unwrap() + 1 };
            client.say("MULTI");
            client.say(&format!("SET n {next}"));
            let reply = client.say("EXEC");
            assert!(!is_error(&reply, ""), "{reply:?}");
            commits += u32::from(reply != line("*-1"));
        }
        commits
    });
    for door in nodes.iter() {
        assert_eq!(door.client().say("GET n").text(), commits.iter().sum::<u32>().to_string());
    }
}

#[test]
fn racing_conditional_writes_have_one_winner() {
    let nodes = routed(Route::Decisions);
    // The first commands start the election, during which another node may be the primary for a moment.
    check_races(&nodes, 100);
    let first = Some(nodes[0].node.status().node);
    eventually("the first node is the primary", || {
        nodes.iter().all(|door| routing_of(door).primary == first)
    });
    let roles = nodes
        .iter()
        .map(|door| (routing_of(door).slots, is_forwarded(door, &mut door.client(), "SET lock:0 again NX")));
    assert_eq!(Vec::from_iter(roles), [(16_384, false), (0, true), (0, true)]);
}

#[test]
fn every_node_shows_a_routed_write_and_the_writes_before_it() {
    let nodes = routed(Route::All);
    let mut writers = Vec::from_iter(nodes.iter().map(Door::client));
    let mut readers = Vec::from_iter(nodes.iter().map(Door::client));
    readers.iter_mut().for_each(|reader| assert_eq!(reader.say("RUMOUR.ROUTE LOCAL"), line("+OK")));
    for round in 0..90 {
        readers[round % 3].say(&format!("SET plain {round}"));
        writers[round % 3].say(&format!("SET routed {round}"));
        for reader in &mut readers {
            let values = reader.say("MGET plain routed");
            assert!(values.items().iter().all(|value| value.text() == round.to_string()), "{values:?}");
        }
    }
    writers[1].say("FLUSHALL");
    assert_eq!(writers[2].say("GET routed"), line(NIL));
}

#[test]
fn optimistic_transactions_lose_no_update() {
    check_optimistic_increments(&routed(Route::Decisions));
}

#[test]
fn requests_through_a_secondary_are_answered_as_by_a_single_node() {
    let requests = "SET a 1|INCR a|PING|GET a|APPEND a x|INCR a|NOSUCH a|GET|HSET h f 1|HINCRBY h f 2|HGETALL h|\
        ZADD z 1.5 m|ZINCRBY z 1 m|ZSCORE z m|ZPOPMIN z|SADD s m|SMEMBERS s|SMOVE s t m|GET none|MGET a none|\
        RENAME a b|COPY b c DB 2|SELECT 2|GET c|SET b 2 NX|MOVE b 3|GETDEL c|DBSIZE|SELECT 0|GET b|\
        MULTI|SET m 0|SELECT 1|SET m 1|CLIENT SETNAME me|ECHO hi|INCR m|SELECT 99|HGET m f|CLIENT GETNAME|EXEC|\
        GET m|SELECT 0|GET m|MULTI|INCR m|NOSUCH|EXEC|GET m|MULTI|INCR m|DISCARD|MULTI|EXEC|EXEC|\
        WATCH m|INCR m|MULTI|INCR m|EXEC|WATCH m|UNWATCH|INCR m|MULTI|INCR m|EXEC|WATCH m|MULTI|PING|EXEC|\
        WATCH m|MULTI|WATCH m|UNWATCH|GET m|EXEC|SELECT 4|WATCH w|SELECT 5|SET w 1|MULTI|GET w|EXEC|\
        MULTI|SET f 1|FLUSHDB|SET g 1|KEYS *|EXEC|GET f|GET g|MULTI|INCR g|RESET|GET m";
    let requests = Vec::from_iter(requests.split('|'));
    let (nodes, single) = (routed(Route::Local), Door::open());
    for (protocol, route) in [("2", "all"), ("3", "all"), ("2", "decisions"), ("3", "decisions")] {
        for is_pipelined in [false, true] {
            let [ours, expected] = [&nodes[2], &single].map(|door| {
                let mut client = door.client();
                client.say_all(&["FLUSHALL", &format!("HELLO {protocol}")]);
                client.say(&format!("RUMOUR.ROUTE {route}"));
                if is_pipelined {
                    client.say_all(&requests)
                } else {
                    requests.iter().map(|request| client.say(request)).collect()
                }
            });
            for (index, request) in requests.iter().enumerate() {
                let case = format!("RESP{protocol}, {route}, pipelined: {is_pipelined}");
                assert_eq!(ours[index], expected[index], "request {index}, {request}, in {case}");
            }
        }
    }
    assert!(routing_of(&nodes[2]).forwarded > 0);
}

#[test]
fn long_pipelines_keep_their_order() {
    let nodes = routed(Route::All);
    let request = |n: usize| if n % 1_500 == 7 { format!("ECHO {n}") } else { "INCR n".to_owned() };
    let replies = nodes[1].client().say_all(&Vec::from_iter((0..4_000).map(request)));
    let counts = Vec::from_iter(replies.iter().filter_map(Reply::number));
    assert_eq!(counts, Vec::from_iter(1..=3_997));
    assert_eq!(replies[3_007].text(), "3007");
}

#[test]
fn receiving_node_checks_the_permissions_of_its_users() {
    let nodes = Nodes::start_equipped(
        3,
        |node| node.route(Route::All),
        |door, _| crate::support::with_users(door, "user app on >p ~app:* +@all -del"),
    );
    let (mut operator, mut client) = (nodes[1].client(), nodes[1].client());
    client.say("AUTH app p");
    let replies = client.say_all(&["INCR app:n", "INCR other", "DEL app:n", "INCR app:n"]);
    assert!(is_error(&replies[1], "NOPERM") && is_error(&replies[2], "NOPERM"), "{replies:?}");
    assert_eq!(replies[3], line(":2"));
    assert_eq!(operator.say("EXISTS other"), line(":0"));
}

#[test]
fn routed_transaction_checks_the_permissions_again() {
    let door = Door::open_on(|node| node.route(Route::All), |_| {});
    let (mut operator, mut client) = (door.client(), door.client());
    operator.say_all(&["ACL SETUSER app on >p ~app:* +@all", "SET app:n 2"]);
    client.say_all(&["AUTH app p", "MULTI", "INCR app:n", "GET app:n"]);
    operator.say("ACL SETUSER app -incr");
    let replies = client.say("EXEC");
    assert!(is_error(&replies.items()[0], "NOPERM"), "the permission ended before EXEC: {replies:?}");
    assert_eq!(replies.items()[1].text(), "2");
}

#[test]
fn requests_and_replies_may_exceed_a_message() {
    let nodes = routed(Route::All);
    let (mut client, value) = (nodes[1].client(), "x".repeat(5 << 20));
    assert_eq!(client.call(&["MSET", "a", &value, "b", &value]), line("+OK"));
    let values = client.say("MGET a b");
    assert!(values.items().iter().map(Reply::text).eq([&value, &value]));
    client
        .send(&[encode(&["GETDEL", "a"]), encode(&["GETDEL", "b"]), encode(&["EXISTS", "a", "b"])].concat());
    assert!(client.reply().text() == value && client.reply().text() == value);
    assert_eq!(client.reply(), line(":0"));
}

#[test]
fn primary_applies_the_consistency_level_of_the_connection() {
    let mut nodes = routed(Route::All);
    let mut client = nodes[1].client();
    client.say("RUMOUR.CONSISTENCY READ QUORUM WRITE ALL");
    let replies = client.say_all(&["SET n 1", "INCR n", "SET n 5 NX", "MULTI", "INCR n", "EXEC"]);
    assert_eq!(replies[..3], [line("+OK"), line(":2"), line(NIL)]);
    assert_eq!(replies[5].items(), [line(":3")]);
    assert_eq!(client.say("WAIT 2 10000"), line(":2"));
    nodes.crash(2);
    let reply = client.say("INCR n");
    assert!(is_error(&reply, "NOQUORUM") || is_error(&reply, "UNCONFIRMED"), "{reply:?}");
    client.say("RUMOUR.CONSISTENCY WRITE QUORUM");
    assert_eq!(client.say("INCR m"), line(":1"));
}

#[test]
fn slow_log_shows_a_forwarded_command_where_its_client_is() {
    let (_nodes, mut client) = forwarding_client();
    client.say_all(&["CONFIG SET slowlog-log-slower-than 0", "SLOWLOG RESET"]);
    client.say("GET k");
    let entries = client.say("SLOWLOG GET 1");
    assert_eq!(entries.items()[0].items()[3].texts(), ["GET", "k"]);
}

#[test]
fn pipelined_pops_at_all_nodes_take_every_job_once_and_in_order() {
    let nodes = routed(Route::Local);
    let pushes = Vec::from_iter((0..600).map(|job| format!("LPUSH queue {job}")));
    let lengths = nodes[1].client().say_all(&pushes);
    assert!(lengths.iter().map(Reply::number).eq((1..=600).map(Some)), "{lengths:?}");
    let taken = at_every_node(&nodes, |mut client, together| {
        together.wait();
        let replies = (0..8).flat_map(|_| client.say_all(&["RPOP queue"; 16]));
        Vec::from_iter(replies.filter(|it| *it != line(NIL)).map(|job| job.text().parse::<u32>().unwrap()))
    });
    assert!(taken.iter().all(|jobs| jobs.is_sorted()), "{taken:?}");
    let mut taken = taken.concat();
    taken.sort_unstable();
    assert_eq!(taken, Vec::from_iter(0..600));
    assert!(nodes.iter().all(|door| door.client().say("EXISTS queue") == line(":0")));
}

#[test]
fn connection_overrides_namespace_which_overrides_node() {
    let nodes = Nodes::start(2, |node| {
        node.route(Route::Decisions)
            .namespace(NamespaceSettings::new("sessions", "session:").route(Route::All))
            .namespace(NamespaceSettings::new("pages", "page:").route(Route::Local))
    });
    let (door, mut client) = (&nodes[1], nodes[1].client());
    let requests = ["GET k", "SET k 1", "INCR k", "GET session:k", "INCR page:k", "SETNX page:k 1"];
    for (route, expected) in [
        ("default", [false, true, true, true, false, true]),
        ("local", [false, false, false, false, false, true]),
        ("decisions", [false, true, true, false, true, true]),
        ("all", [true; 6]),
    ] {
        client.say(&format!("RUMOUR.ROUTE {route}"));
        assert_eq!(client.say("RUMOUR.ROUTE").text(), route);
        assert_eq!(requests.map(|request| is_forwarded(door, &mut client, request)), expected, "{route}");
    }
    assert!(is_error(&client.say("RUMOUR.ROUTE SOME"), "ERR expected"));
    client.say("RESET");
    assert_eq!(client.say("RUMOUR.ROUTE").text(), "default");
}

#[test]
fn slots_have_their_own_primaries_if_nodes_own_different_keys() {
    let nodes = Nodes::start(3, |node| with_replicas(node, 2).route(Route::Decisions).near_memory(1 << 20));
    check_races(&nodes, 40);
    check_optimistic_increments(&nodes);
    let mut client = nodes[1].client();
    for count in 1..=3 {
        let of_keys = |command: &str| Vec::from_iter((0..30).map(|key| format!("{command} k{key}")));
        assert_eq!(client.say_all(&of_keys("INCR")), vec![line(&format!(":{count}")); 30]);
        assert!(client.say_all(&of_keys("GET")).iter().all(|it| it.text() == count.to_string()));
    }
    assert_eq!(nodes.iter().map(|door| routing_of(door).slots).sum::<u64>(), 16_384);
    let spanning = || nodes.iter().map(|door| routing_of(door).spanning).sum::<u64>();
    assert_eq!(client.say("MSETNX {a}1 v {a}2 v"), line(":1"));
    assert_eq!(spanning(), 0);
    let pairs = Vec::from_iter((0..30).map(|key| format!("m{key} v"))).join(" ");
    assert!(is_error(&client.say(&format!("MSETNX {pairs}")), "CROSSSLOT"));
    assert_eq!(spanning(), 1);
    let keys = Vec::from_iter((0..30).map(|key| format!("l{key}"))).join(" ");
    client.say(&format!("LMPOP 30 {keys} LEFT"));
    assert_eq!(spanning(), 2);
    assert!(nodes.iter().any(|door| warns(door, "different primaries")));
}

fn warns(door: &Door, about: &str) -> bool {
    door.node.status().warnings.iter().any(|warning| warning.cause.contains(about))
}

#[test]
fn status_warns_when_the_cluster_outgrows_one_primary() {
    let mut nodes = Nodes::start(2, |node| with_replicas(node, 2).route(Route::All));
    nodes[1].client().say("SET k v");
    assert!(routing_of(&nodes[0]).has_one_primary && !warns(&nodes[0], "has grown"));
    nodes.add();
    eventually("the first node warns", || warns(&nodes[0], "has grown"));
    assert_eq!(nodes[2].client().say("GET k").text(), "v");
}

#[test]
fn full_nodes_decide_races() {
    let nodes = Nodes::start(3, |node| node.route(Route::Decisions).max_memory(2 << 20));
    let value = "x".repeat(1_000);
    nodes[1].client().say_all(&Vec::from_iter((0..4_000).map(|key| format!("SET {key} {value}"))));
    eventually("all nodes are full, and have all writes", || {
        nodes
            .iter()
            .map(|door| door.node.status())
            .all(|it| it.memory.evicted > 0 && it.replication.queued == 0)
    });
    check_races(&nodes, 20);
    check_optimistic_increments(&nodes);
}

#[test]
fn no_command_fails_while_the_primary_stops_and_returns() {
    check_restart(routed(Route::All));
}

#[test]
fn primary_hands_over_before_it_closes_for_a_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let settings = SnapshotSettings::new(folder.path().to_str().unwrap()).unwrap();
    check_restart(Nodes::start(3, move |node| node.route(Route::All).snapshots(settings.clone())));
}

fn check_restart(mut nodes: Nodes) {
    let (clients, is_done) = ([1, 1, 2, 2].map(|node| nodes[node].client()), AtomicBool::new(false));
    let increment = |mut client: Client| {
        let replies = std::iter::from_fn(|| (!is_done.load(SeqCst)).then(|| client.say("INCR n")));
        Vec::from_iter(replies.map(|reply| reply.number().unwrap_or_else(|| panic!("{reply:?}"))))
    };
    let mut counts = thread::scope(|scope| {
        let threads = clients.map(|client| scope.spawn(|| increment(client)));
        let _ends_clients = StopGuard(&is_done);
        eventually("commands are forwarded", || routing_of(&nodes[1]).forwarded > 20);
        nodes.stop(0);
        eventually("the second node is the primary", || routing_of(&nodes[0]).slots > 0);
        nodes.add_named("n0");
        eventually("the first node is the primary again", || routing_of(&nodes[2]).slots > 0);
        thread::sleep(Duration::from_millis(100));
        is_done.store(true, SeqCst);
        threads.map(|thread| thread.join().unwrap()).concat()
    });
    counts.sort_unstable();
    assert_eq!(counts.iter().zip(1..).find(|(count, expected)| *count != expected), None);
}

#[test]
fn wait_counts_the_members_that_hold_a_forwarded_write() {
    let (_nodes, mut client) = forwarding_client();
    assert_eq!(client.say_all(&["WAIT 2 0", "WAIT 3 50"]), [line(":2"), line(":2")]);
}

#[test]
fn next_candidate_takes_over_from_a_crashed_primary() {
    let mut nodes = routed(Route::All);
    let mut client = nodes[2].client();
    assert_eq!(client.say("INCR n"), line(":1"));
    nodes.crash(0);
    assert_eq!(client.say("GET n").text(), "1", "a read is repeated at the next primary");
    assert_eq!(client.say("INCR n"), line(":2"));
}

#[test]
fn single_node_executes_commands_without_an_election() {
    let door = Door::open_on(|node| node.route(Route::All), |_| {});
    assert_eq!(door.client().say_all(&["SET k 1 NX", "INCR k"]), [line("+OK"), line(":2")]);
    assert_eq!(door.node.status().routing, None);
}
