//! Tests of the memory that hostile and slow clients can consume.

use stats_alloc::Region;

use crate::ALONE;
use crate::keys::ALLOCATOR;
use crate::shared::process::resident_bytes;
use crate::shared::random::Random;
use crate::support::{Client, Door, Reply, encode, eventually, exchange, line, read};

const MIB: usize = 1024 * 1024;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc, which only Linux has")]
fn garbage_input_is_counted_and_spares_other_clients() {
    let _alone = ALONE.lock();
    let (door, mut bystander) = Door::with_client();
    assert_eq!(bystander.say("SET k v"), line("+OK"));
    let before = resident_bytes(std::process::id());
    let mut random = Random(0x9e37_79b9_7f4a_7c15);
    for turn in 0..300 {
        let mut bytes = random.noise(5_000);
        if turn % 3 == 0 {
            bytes.splice(0..0, *b"*3\r\n$3\r\nSET\r\n$");
        }
        exchange(door.addr, &bytes);
    }
    for _ in 0..50 {
        exchange(door.addr, b"*1\r\n$4\r\nPING\r\n*zzz\r\n");
        exchange(door.addr, &vec![b'x'; 100_000]);
        exchange(door.addr, b"*1048576\r\n$8388608\r\nnot that much");
    }
    assert!(read(&door.stats.protocol_errors) >= 200, "{:?}", door.stats);
    assert_eq!(bystander.say("GET k"), Reply::Text('$', "v".into()));
    eventually("the garbage has left", || read(&door.stats.connections_open) == 1);
    let grown = resident_bytes(std::process::id()).saturating_sub(before);
    assert!(grown < 64 * MIB as u64, "grew by {grown} bytes");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc, which only Linux has")]
fn client_that_reads_no_replies_gets_backpressure() {
    let _alone = ALONE.lock();
    let (door, mut bystander) = Door::with_client();
    assert_eq!(bystander.call(&["SET", "large", &"x".repeat(MIB)]), line("+OK"));
    let requests = encode(&["GET", "large"]).repeat(100_000);
    let before = resident_bytes(std::process::id());
    let mut greedy: Vec<Client> = (0..4).map(|_| door.client()).collect();
    for client in &mut greedy {
        // If the server executed all requests, it would owe 100,000 replies of 1 MiB each.
        client.send(&requests);
    }
    eventually("the requests are read", || {
        let list = bystander.say("CLIENT LIST");
        let sizes = list.text().split(' ').filter_map(|field| field.strip_prefix("qbuf=")?.parse().ok());
        sizes.filter(|bytes: &usize| *bytes > 2 * MIB).count() == greedy.len()
    });
    assert_eq!(bystander.say("EXISTS large").number(), Some(1));
    let grown = resident_bytes(std::process::id()).saturating_sub(before);
    // Each client may have about 12 MiB of unread replies, besides its requests.
    assert!(grown < (64 * MIB + greedy.len() * requests.len()) as u64, "grew by {grown} bytes");
    // A client that starts reading gets its replies intact.
    let client = &mut greedy[0];
    for _ in 0..100 {
        assert_eq!(client.reply().text().len(), MIB);
    }
}

#[test]
fn idle_client_releases_its_request_buffer() {
    let _alone = ALONE.lock();
    let door = Door::open();
    let mut clients: Vec<Client> = (0..20).map(|_| door.client()).collect();
    let large = "x".repeat(7 * MIB);
    let before = Region::new(ALLOCATOR);
    for client in &mut clients {
        assert_eq!(client.call(&["SET", "large", &large]), line("+OK"));
        // The server releases the buffer after it has replied, and before it reads the next request.
        assert_eq!(client.say("PING"), line("+PONG"));
    }
    assert_eq!(clients[0].say("DEL large").number(), Some(1));
    let stats = before.change();
    let kept = stats.bytes_allocated.saturating_sub(stats.bytes_deallocated);
    assert!(kept < 4 * MIB, "{kept} bytes are kept");
}

#[test]
fn idle_subscribed_and_blocked_clients_free_their_buffers() {
    const CLIENTS: usize = 150;
    let _alone = ALONE.lock();
    let door = Door::open();
    let mut clients = Vec::from_iter((0..CLIENTS).map(|_| door.client()));
    let large = "x".repeat(50_000);
    let before = Region::new(ALLOCATOR);
    for (client, last) in
        clients.iter_mut().zip(["PING\r\n", "SUBSCRIBE c\r\n", "BLPOP k 0\r\n"].iter().cycle())
    {
        assert_eq!(client.call(&["ECHO", &large]).text().len(), large.len());
        client.send(last.as_bytes());
    }
    eventually("the buffers are freed", || {
        let stats = before.change();
        stats.bytes_allocated.saturating_sub(stats.bytes_deallocated) < CLIENTS * 16 * 1024
    });
}

#[test]
fn polled_commands_allocate_little() {
    let _alone = ALONE.lock();
    let (_door, mut client) = Door::with_client();
    for request in ["INFO server", "CLUSTER SLOTS", "CLUSTER INFO", "LATENCY HISTOGRAM"] {
        let allocated = (0..20).map(|_| {
            let before = Region::new(ALLOCATOR);
            client.say(request);
            before.change().bytes_allocated
        });
        // The node's own tasks allocate too.
        let bytes = allocated.min().unwrap();
        assert!(bytes < 12 * 1024, "{request} allocates {bytes} bytes");
    }
}
