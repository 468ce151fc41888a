//! Tests which nodes and how many bytes the commands need that list or count keys.

use std::num::NonZeroU16;
use std::time::Duration;

use rumour::internals::LocalServer;
use rumour_sim::Simulation;
use tokio::time::{Instant, sleep};

use crate::output_of;

/// The members are admitted and catch up in this time.
const SETTLING: Duration = Duration::from_secs(20);

#[test]
fn owner_of_every_key_lists_alone_only_for_local_reads() {
    let simulation = Simulation::new(1).nodes(3).configure(|_, node| node);
    output_of(simulation.run(|cluster| async move {
        sleep(SETTLING).await;
        cluster.cache(1).unwrap().set("key", "value").await.unwrap();
        sleep(Duration::from_secs(1)).await;

        let server = LocalServer::new(cluster.engine(0).unwrap());
        for (setting, is_local) in [
            ("RUMOUR.ROUTE local", true),
            ("RUMOUR.ROUTE all", false),
            ("RUMOUR.CONSISTENCY READ QUORUM", false),
        ] {
            let mut client = server.connect();
            assert_eq!(client.exchange(format!("{setting}\r\n").as_bytes()).await, "+OK\r\n");
            let began = Instant::now();
            assert_eq!(client.exchange(b"KEYS *\r\n").await, "*1\r\n$3\r\nkey\r\n");
            // Virtual time passes only while the node waits.
            assert_eq!(began.elapsed().is_zero(), is_local, "{setting}");
        }
    }));
}

#[test]
fn large_keys_without_a_common_owner_are_counted_without_a_fetch() {
    const VALUE_BYTES: usize = 300_000;
    let simulation = Simulation::new(1).nodes(5).replicas(NonZeroU16::new(2).unwrap());
    output_of(simulation.configure(|_, node| node).run(|cluster| async move {
        sleep(SETTLING).await;
        let keys = Vec::from_iter((0..12).map(|number| format!("key:{number}")));
        for key in &keys {
            cluster.cache(1).unwrap().set(key.clone(), "v".repeat(VALUE_BYTES)).await.unwrap();
        }
        sleep(SETTLING).await;

        let network = cluster.world().network();
        let sent_by = |from: usize| network.link_bytes(cluster.address(from), cluster.address(0));
        let received = || (1..cluster.len()).map(sent_by).sum::<u64>();
        let before = received();
        let keys = keys.join(" ");
        let requests = format!("EXISTS {keys} absent key:0\r\nTOUCH {keys}\r\n");
        let mut client = LocalServer::new(cluster.engine(0).unwrap()).connect();
        assert_eq!(client.exchange(requests.as_bytes()).await, ":13\r\n:12\r\n");
        let bytes = received() - before;
        assert!(bytes < VALUE_BYTES as u64, "{bytes} bytes");
    }));
}
