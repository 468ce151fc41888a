//! `rumour demo`.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};

use crate::support::{
    Client, PATIENCE, Process, Reply, TempDir, assert_contains, eventually, free_ports, local, one_line,
    rumour, run, run_line, send_signal, wait_for,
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

/// A running demo of two nodes, whose standard input is a pipe.
struct Demo {
    process: Process,
    dir: TempDir,
    base: u16,
}

impl Demo {
    fn start() -> Self {
        let dir = TempDir::new();
        let base = free_ports(13);
        let mut command = rumour(dir.path(), &["demo", "--nodes", "2", "--base-port", &base.to_string()]);
        let log = File::create(dir.path().join("err")).unwrap();
        let process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log));
        let demo = Self { process, dir, base };
        eventually("the demo answers", || demo.run("status").status.success());
        demo
    }

    fn run(&self, action: &str) -> Output {
        run_line(&self.dir, &format!("demo {action} --base-port {}", self.base))
    }

    #[track_caller]
    fn state_after(&self, action: &str) -> String {
        let output = self.run(action);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn wait_state(&self, part: &str) {
        eventually(part, || self.state_after("status").contains(part));
    }

    fn client(&self, node: u16) -> Client {
        Client::connect(local(self.base + 10 * node + 1))
    }
}

#[test]
fn demo_nodes_leave_shut_down_and_start_again() {
    let demo = Demo::start();
    assert_eq!(demo.client(0).say("SET k v"), Reply::ok());
    let left = run_line(&demo.dir, &format!("leave --admin {}", local(demo.base + 2)));
    assert!(left.status.success(), "{left:?}");
    demo.wait_state("node-0: down");

    // The founder must rejoin, and not found a second cluster.
    assert_eq!(demo.state_after("start node-0"), "node-0: running\nnode-1: running\n");
    demo.client(0).wait_reply("GET k", &Reply::bulk("v"));

    assert_eq!(demo.state_after("kill 0 1"), "node-0: down\nnode-1: down\n");
    assert_eq!(demo.state_after("start 1 1"), "node-0: down\nnode-1: running\n");
    let mut client = demo.client(1);
    client.wait_reply("GET k", &Reply::Nil);
    client.send(b"*1\r\n$8\r\nSHUTDOWN\r\n");
    demo.wait_state("node-1: down");

    demo.state_after("start 0");
    assert_eq!(demo.state_after("stop 0 1"), "node-0: down\nnode-1: down\n");
}

#[test]
fn demo_reads_its_input_and_outlives_wrong_actions() {
    let mut demo = Demo::start();
    let mut input = demo.process.0.stdin.take().unwrap();
    input.write_all(b"fly\n\nkill 7\npartition node-1\n").unwrap();
    drop(input);
    demo.wait_state("node-1: running, cut off from node-0");

    assert_contains(&one_line(&demo.run("kill 0 2"), 1), &["there is no node-2"]);
    assert_contains(&one_line(&demo.run("partition 0 1"), 1), &["two sides"]);
    assert_contains(&one_line(&demo.run("stop first"), 2), &["such as node-2"]);
    for client_port in [demo.base + 1, demo.base + 2] {
        let output = run_line(&demo.dir, &format!("demo status --base-port {client_port}"));
        assert_contains(&one_line(&output, 1), &["no demo answers", "another protocol"]);
    }
    let mut browser = TcpStream::connect(local(demo.base)).unwrap();
    browser.write_all(b"POST / HTTP/1.1\r\n\r\n\"Heal\"\n").unwrap();
    let mut reply = String::new();
    browser.read_to_string(&mut reply).unwrap();
    assert_contains(&reply, &["rumour demo --help"]);
    assert_contains(&demo.state_after("status"), &["node-0: running, cut off from node-1"]);

    send_signal(demo.process.id(), "TERM");
    assert_eq!(demo.process.wait_end(PATIENCE).code(), Some(0));
    assert_contains(&one_line(&demo.run("heal"), 1), &["no demo answers"]);
}
