//! Tests that client-side caching works alike at a primary and at a node that forwards to it.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use bytes::Bytes;
use rumour::placement::Replicas;
use rumour::source::{BackingStore, Source, SourceError, async_trait};
use rumour::{NamespaceSettings, Route};

use crate::support::cluster::Nodes;
use crate::support::{Client, Reply, eventually, line};
use crate::tracking::{dropped, listening};

/// Options of `CLIENT TRACKING`, requests, the keys that they invalidate, and those that later writes invalidate.
type Case = (&'static str, &'static str, &'static str, &'static str);

/// Sends requests, and returns the keys that were invalidated before the reply to one more.
fn invalidated(client: &mut Client, batches: &[&str]) -> String {
    let mut keys = BTreeSet::new();
    for batch in batches.iter().chain(&["PING"]) {
        client.send(format!("{}\r\n", batch.replace('|', "\r\n")).as_bytes());
        for _ in batch.split('|') {
            while let Reply::Many('>', push) = client.reply() {
                keys.extend(push[1].texts().into_iter().map(str::to_owned));
            }
        }
    }
    keys.into_iter().collect()
}

/// Runs each case at each node, with single requests and with a pipeline.
fn check(cases: &[Case]) {
    let nodes = Nodes::start(2, |node| node.route(Route::All));
    for (at, door) in nodes.iter().enumerate() {
        let mut writer = door.client();
        for &(options, requests, at_once, later) in cases {
            for batches in [Vec::from_iter(requests.split('|')), vec![requests]] {
                // A node that lags gets more invalidations, and a busy machine can make it lag for a moment.
                eventually(&format!("node {at} with {options} follows {batches:?}"), || {
                    writer.say_all(&["MSET a 1 b 1", "WAIT 1 0"]);
                    let mut client = listening(door, options);
                    let first = invalidated(&mut client, &batches);
                    writer.say_all(&["MSET a 2 b 2", "WAIT 1 0"]);
                    first == at_once && invalidated(&mut client, &["PING"]) == later
                });
            }
        }
    }
}

#[test]
fn read_stays_cached_until_its_key_changes() {
    check(&[
        ("", "GET a", "", "a"),
        ("", "MGET a b missing", "", "ab"),
        ("", "MULTI|STRLEN a|INCR b|EXEC", "", "a"),
        ("", "INCR a|GET a", "", "a"),
        ("", "GET a|INCR a", "a", ""),
    ]);
}

#[test]
fn options_select_the_tracked_reads() {
    check(&[
        ("OPTIN", "CLIENT CACHING YES|GET a|GET b", "", "a"),
        ("OPTIN", "CLIENT CACHING YES|MULTI|GET a|GET b|EXEC", "", "ab"),
        ("OPTIN", "MULTI|GET a|CLIENT CACHING YES|GET b|EXEC", "", "b"),
        ("OPTOUT", "CLIENT CACHING NO|GET a|GET b", "", "b"),
        ("BCAST PREFIX b", "GET a|GET b", "", "b"),
    ]);
}

#[test]
fn noloop_hides_only_the_clients_own_writes() {
    check(&[
        ("NOLOOP", "GET a|INCR a", "", ""),
        ("NOLOOP", "GET a|INCR a|GET a", "", "a"),
        ("NOLOOP", "GET a|SET a 5 NX", "", "a"),
        ("NOLOOP", "GET a|MULTI|DEL a|EXEC", "", ""),
        ("BCAST NOLOOP", "INCR a|DEL b", "", "ab"),
        ("BCAST", "INCR a", "a", "ab"),
    ]);
}

#[cfg(feature = "scripts")]
#[test]
fn script_tracks_the_keys_that_it_reads() {
    check(&[
        ("", r#"EVAL "return redis.call('get', 'b')" 1 a"#, "", "b"),
        ("", r#"EVAL_RO "return redis.call('get', KEYS[1])" 2 a b"#, "", "a"),
        ("OPTIN", r#"EVAL "return redis.call('get', KEYS[1])" 1 a"#, "", ""),
        ("BCAST NOLOOP", r#"EVAL "return redis.call('incr', KEYS[1])" 1 a"#, "", "ab"),
    ]);
}

#[test]
fn forwarded_read_of_a_foreign_key_stays_cached() {
    let nodes = Nodes::start(2, |node| node.route(Route::All).replicas(Replicas::Count(NonZeroU16::MIN)));
    eventually("both own some keys", || (4_000..16_000).contains(&nodes[1].node.status().slots.served));
    let (mut reader, mut writer) = (listening(&nodes[0], "NOLOOP"), nodes[1].client());
    let mut neighbour = nodes[0].client();
    assert!(dropped(&mut reader).is_empty(), "the subscription begins");
    // A node that begins a subscription or changes its slots invalidates everything, including the reads in flight.
    eventually("both primaries answer without invalidations", || {
        (0..10).all(|n| invalidated(&mut reader, &[&format!("GET unused{n}")]).is_empty())
    });
    for key in (0..10).map(|n| format!("k{n}")) {
        let get = format!("GET {key}");
        assert_eq!(invalidated(&mut reader, &[&get]), "");
        assert_eq!(writer.say(&format!("SET {key} v")), line("+OK"));
        assert_eq!(dropped(&mut reader), [key.as_str()]);

        // Neither a write that changes nothing nor the client's own write is reported.
        assert_eq!(invalidated(&mut reader, &[&get]), "");
        for request in [format!("SET {key} w NX"), format!(r#"EVAL "return 1" 1 {key}"#)] {
            assert_eq!(invalidated(&mut neighbour, &[&request]), "");
            assert_eq!(invalidated(&mut reader, &[&request]), "", "{request}");
        }
        assert_eq!(invalidated(&mut reader, &[&format!("SET {key} w")]), "");
    }
    for key in (0..10).map(|n| format!("own{n}")) {
        assert_eq!(invalidated(&mut reader, &[&format!("GET {key}"), &format!("SET {key} v")]), "");
    }
}

struct EmptyTable;

#[async_trait]
impl BackingStore for EmptyTable {
    async fn load(&self, _key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        Ok(None)
    }
}

#[test]
fn read_that_a_source_answers_is_invalidated_at_once() {
    let nodes = Nodes::start(2, |node| {
        let rows = NamespaceSettings::new("rows", "row:");
        node.route(Route::All).namespace(rows).source("rows", Source::new(EmptyTable))
    });
    for door in nodes.iter() {
        assert_eq!(invalidated(&mut listening(door, ""), &["GET row:1"]), "row:1");
    }
}
