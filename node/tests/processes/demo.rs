//! `rumour demo`.

use std::fs::File;
use std::net::TcpListener;
use std::process::Command;

use crate::support::{
    Client, PATIENCE, Process, Reply, TempDir, free_ports, local, one_line, rumour, run, send_signal,
    wait_for,
};

#[test]
fn the_demo_shows_its_peers_replicates_and_ends_cleanly() {
    let dir = TempDir::new();
    let base = free_ports(23);
    let log = |name: &str| File::create(dir.path().join(name)).expect("a file");
    let mut command = rumour(dir.path(), &["demo", "--nodes", "3", "--base-port", &base.to_string()]);
    let mut demo = Process::spawn(command.stdout(log("out")).stderr(log("err")));
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("a file");
    let table = wait_for("the table is printed", PATIENCE, || {
        let out = read("out");
        if out.contains("Ctrl-C stops them all.") { Ok(out) } else { Err(out + &read("err")) }
    });
    for node in 0..3_u16 {
        let row = |line: &&str| line.starts_with(&format!("node-{node} ")) && line.contains("healthy");
        let row = table.lines().find(row).unwrap_or_else(|| panic!("node {node} is not in {table}"));
        assert!(row.contains(&local(base + 10 * node).to_string()), "{row}");
        assert!(table.contains(&local(base + 10 * node + 1).to_string()), "{table}");
        assert!(table.contains(&format!("http://{}", local(base + 10 * node + 2))), "{table}");
    }
    let tries: Vec<&str> =
        table.lines().skip_while(|line| !line.starts_with("try")).skip(1).take(3).collect();
    assert!(tries[0].contains(" cli ") && tries[1].contains(" cli "), "{tries:?}");
    for (line, expected) in tries.iter().zip(["OK\n", "hello\n"]) {
        wait_for(line, PATIENCE, || {
            let output = Command::new("/bin/sh").args(["-c", line]).output().expect("a shell");
            if output.stdout == expected.as_bytes() { Ok(()) } else { Err(format!("{output:?}")) }
        });
    }
    let url = format!("http://{}", local(base + 22));
    assert!(run(dir.path(), &["status", "--admin", &url]).status.success());

    let mut doors: Vec<Client> = [1, 11, 21].map(|offset| Client::connect(local(base + offset))).into();
    // A quarantine would refuse the first lock for a minute.
    assert_eq!(doors[2].say("SET lock:k one NX PX 30000"), Reply::ok());
    assert_eq!(doors[1].say("SET lock:k two NX PX 30000"), Reply::Nil);
    assert_eq!(doors[0].say("SET k v EX 60"), Reply::ok());
    for door in &mut doors[1..] {
        door.wait_reply("GET k", &Reply::bulk("v"));
    }
    assert_eq!(doors[1].say("DEL k"), Reply::Number(1));
    doors[0].wait_reply("GET k", &Reply::Nil);

    send_signal(demo.id(), "INT");
    let ended = demo.wait_end(PATIENCE);
    assert_eq!(ended.code(), Some(0), "{}", read("err"));
    assert_eq!(read("err"), "", "nothing to warn of");
}

#[test]
fn demo_reports_a_port_that_is_in_use() {
    let dir = TempDir::new();
    let base = free_ports(13);
    let _held = TcpListener::bind(local(base + 11)).expect("a free port");
    let output = run(dir.path(), &["demo", "--nodes", "2", "--base-port", &base.to_string()]);
    assert!(one_line(&output, 1).contains(&local(base + 11).to_string()));
}
