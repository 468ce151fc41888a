//! Tests that a node with low resource limits serves as many clients as it can and sends the others an error.

use std::ffi::OsStr;
use std::path::Path;

use crate::support::{PATIENCE, Reply, Spec, TempDir, run_by};

#[test]
fn clients_beyond_the_hard_file_limit_get_an_error() {
    let spec = Spec::keyed(&TempDir::new(), "a").with("--redis-max-clients-per-address", "1000");
    // The node may raise the soft limit up to the hard limit.
    let node = spec.serve_as(|command| {
        let rumour = command.get_program().to_owned();
        run_by(command, Path::new("/usr/bin/prlimit"), &[OsStr::new("--nofile=64:400"), &rumour]);
    });
    let mut clients: Vec<_> = (0..208).map(|_| node.client()).collect();
    for client in &mut clients {
        assert_eq!(client.say("PING"), Reply::Status("PONG".to_owned()));
    }
    for _ in 0..20 {
        let reply = node.client().reply();
        assert_eq!(reply, Reply::Error("ERR max number of clients reached".to_owned()));
    }
    node.wait_ready(PATIENCE);
    assert!(node.refused("redis_rejected_connections") >= 20);
}
