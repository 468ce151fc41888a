//! Tests which nodes and how many bytes the commands need that list or count keys.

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
