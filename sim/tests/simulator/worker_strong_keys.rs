//! Tests strong keys at a worker that owns nothing.

use std::num::NonZeroUsize;
use std::time::Duration;

use rumour::NamespaceSettings;
use rumour::internals::LocalServer;
use rumour_sim::Simulation;
use tokio::time::sleep;

use crate::output_of;

const WORKER: usize = 3;
const LEASE_LIMIT: Duration = Duration::from_secs(1);

#[test]
fn worker_runs_commands_transactions_and_scripts_on_strong_keys() {
    let simulation = Simulation::new(1).nodes(WORKER + 1).configure(|node, builder| {
        let builder = builder
            .bootstrap_expect(NonZeroUsize::new(WORKER).unwrap())
            .lease_limit(LEASE_LIMIT)
            .namespace(NamespaceSettings::new("locks", "lock:").strong().lease_limit(LEASE_LIMIT));
        if node == WORKER { builder.own_nothing() } else { builder }
    });
    output_of(simulation.run(|cluster| async move {
        sleep(Duration::from_secs(15)).await;
        let [mut server, mut worker] =
            [0, WORKER].map(|node| LocalServer::new(cluster.engine(node).unwrap()).connect());

        assert_eq!(worker.exchange(b"SET lock:a 1 NX PX 1000\r\n").await, "+OK\r\n");
        assert_eq!(server.exchange(b"SET lock:a 9 NX PX 1000\r\n").await, "$-1\r\n");
        let transaction = worker.exchange(b"MULTI\r\nINCR lock:a\r\nEXEC\r\n").await;
        assert_eq!(transaction, "+OK\r\n+QUEUED\r\n*1\r\n:2\r\n");
        let script = worker.exchange(b"EVAL \"return redis.call('INCR', KEYS[1])\" 1 lock:a\r\n").await;
        assert_eq!(script, ":3\r\n");
        assert_eq!(server.exchange(b"GET lock:a\r\n").await, "$1\r\n3\r\n");
    }));
}
