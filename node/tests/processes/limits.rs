//! Where the system gives a node little, it serves as many as it can and tells the others so.

use std::ffi::OsStr;
use std::path::Path;

use crate::support::{PATIENCE, Reply, Spec, TempDir, keygen, run_by};

#[test]
fn clients_have_room_up_to_the_hard_limit_of_files_and_more_are_told_so() {
    let dir = TempDir::new();
    let spec =
        Spec::new(&dir, "a", &keygen(&dir, "cluster.key")).with("--redis-max-clients-per-address", "1000");
    // It may raise the first limit up to the second one.
    let node = spec.start_as(|command| {
        let rumour = command.get_program().to_owned();
        run_by(command, Path::new("/usr/bin/prlimit"), &[OsStr::new("--nofile=64:400"), &rumour]);
    });
    node.wait_ready(PATIENCE);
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
