//! Tests that usage errors and failures are each reported in one line, with distinct exit codes.

mod help;
mod redis_files;
mod secrets;
mod spellings;
mod text_files;
mod variables;

use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;

use crate::support::{
    Reply, Spec, TempDir, assert_contains, finish, free_ports, keygen, local, one_line, rumour, run,
    run_line, wait_value,
};

/// The exit code of a failure.
const FAILED: i32 = 1;
/// The exit code of a usage error.
const USAGE: i32 = 2;

#[test]
fn a_node_without_a_key_says_how_to_make_one() {
    let line = one_line(&Spec::bare(&TempDir::new(), "a").run(), USAGE);
    assert_contains(&line, &["no cluster key", "rumour keygen", "--key-file"]);
}

#[test]
fn a_port_in_use_is_named() {
    let spec = Spec::keyed(&TempDir::new(), "a");
    let udp = UdpSocket::bind(local(spec.peer())).expect("a free port");
    assert_contains(&one_line(&spec.run(), FAILED), &["--listen: ", "UDP", &local(spec.peer()).to_string()]);
    drop(udp);
    for (flag, port) in [("--redis: ", spec.redis()), ("--admin: ", spec.admin())] {
        let _held = TcpListener::bind(local(port)).expect("a free port");
        assert_contains(&one_line(&spec.run(), FAILED), &[flag, &local(port).to_string()]);
    }
    for flag in ["--sentinel", "--metrics"] {
        let line = one_line(&spec.clone().with(flag, &spec.redis().to_string()).run(), FAILED);
        assert_contains(&line, &[flag, "cannot bind"]);
    }
}

#[test]
fn a_key_that_cannot_be_read_is_named_and_not_shown() {
    let dir = TempDir::new();
    let missing = dir.path().join("missing.key");
    let line = one_line(&Spec::new(&dir, "a", &missing).run(), FAILED);
    assert_contains(&line, &["cannot read the cluster key", "missing.key"]);
    let line = one_line(&Spec::new(&dir, "a", dir.path()).run(), FAILED);
    assert_contains(&line, &["cannot read the cluster key"]);
    let wrong = dir.write("wrong.key", "rumour-key-c0ffee\n");
    let line = one_line(&Spec::new(&dir, "a", &wrong).run(), FAILED);
    assert_contains(&line, &["wrong.key", "not a cluster key"]);
    assert!(!line.contains("c0ffee"), "{line}");
}

#[test]
fn invalid_settings_are_reported_with_their_value() {
    let dir = TempDir::new();
    let key = keygen(&dir, "cluster.key").display().to_string();
    let long = "x".repeat(64);
    for (flag, value) in [
        ("--listen", "here"),
        ("--listen", "127.0.0.1"),
        ("--listen", "127.0.0.1:65536"),
        ("--redis", "0"),
        ("--admin", "localhost"),
        ("--seed", "10.0.0.1"),
        ("--seed", "10.0.0.1:0x"),
        ("--seed", ":7400"),
        ("--seed", ""),
        ("--advertise", "0.0.0.0:7400"),
        ("--name", ""),
        ("--name", "UPPER"),
        ("--name", "under_score"),
        ("--name", "dash-"),
        ("--name", &long),
        ("--cluster", "two words"),
        ("--cluster", ""),
        ("--replicas", "0"),
        ("--replicas", "most"),
        ("--weight", "65536"),
        ("--weight", "heavy"),
        ("--zone", &"z".repeat(65)),
        ("--redis-advertise", "0.0.0.0:6379"),
        ("--redis-advertise", "cache-1"),
    ] {
        let mut args = vec!["run", "--key-file", &key, flag, value];
        if flag != "--name" {
            args.extend(["--name", "a"]);
        }
        let line = one_line(&run(dir.path(), &args), USAGE);
        assert!(line.starts_with("rumour: ") && line.contains(value), "{flag} {value:?}: {line}");
    }
}

#[test]
fn flags_and_commands_that_do_not_exist_are_named() {
    let dir = TempDir::new();
    for (args, named) in [
        (&["run", "--sead", "10.0.0.1:7400"][..], "--sead"),
        (&["run", "--name"], "--name"),
        (&["fly"], "fly"),
        (&["demo", "--nodes", "0"], "--nodes"),
        (&["cli", "--port", "0", "PING"], "--port"),
        (&["status", "--verbose", "--json"], "cannot be used with"),
        (&["demo", "--base-port", "65530"], "--base-port"),
        (&["run", "--name", "a", "--key-file", "k", "--cert-file", "c"], "--cert-file"),
        (&["run", "--key-file", "k"], "--name"),
    ] {
        assert_contains(&one_line(&run(dir.path(), args), USAGE), &["rumour: ", named]);
    }
}

#[test]
fn a_configuration_file_is_read_and_its_mistakes_are_named() {
    let dir = TempDir::new();
    let key = keygen(&dir, "cluster.key");
    dir.write("rumour.toml", "name = 'a'\nlisen = '127.0.0.1:7400'\n");
    let line = one_line(&run(dir.path(), &["run"]), USAGE);
    assert_contains(&line, &["rumour.toml line 2", "lisen"]);
    let line = one_line(&run_line(&dir, "run --config elsewhere.toml"), FAILED);
    assert_contains(&line, &["elsewhere.toml"]);

    // Flags take precedence over the file. The key file is set only in the file.
    let text = format!("name = 'other'\nkey_file = '{}'\ncluster = 'from-the-file'\n", key.display());
    dir.write("rumour.toml", &text);
    let node = Spec::bare(&dir, "from-the-flag").serve();
    let status = node.status();
    assert_eq!((&status["node"], &status["cluster"]), (&"from-the-flag".into(), &"from-the-file".into()));
}

#[test]
fn a_redis_password_is_read_from_its_file() {
    let dir = TempDir::new();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let with = |name: &str| Spec::keyed(&dir, "a").with("--redis-password-file", &file(name));
    assert_contains(&one_line(&with("missing").run(), FAILED), &["the Redis password", "missing"]);
    dir.write("empty", "\n");
    assert_contains(&one_line(&with("empty").run(), FAILED), &["empty"]);
    dir.write("password", "open sesame\n");
    let node = with("password").serve();
    let mut door = node.client();
    assert!(door.say("GET k").is_error("NOAUTH "));
    assert_eq!(door.call(&[b"AUTH", b"open sesame"]), Reply::ok());
    assert_eq!(door.say("SET k v"), Reply::ok());
}

#[test]
fn environment_overrides_the_file_but_not_flags() {
    let dir = TempDir::new();
    dir.write("rumour.toml", "name = 'file'\nlisten = 'file'\n");
    let mut command = rumour(dir.path(), &["run", "--key-file", "k", "--redis", "flag"]);
    command.env("RUMOUR_REDIS", "environment").env("RUMOUR_ADMIN", "environment");
    assert_contains(&one_line(&finish(command, "run"), USAGE), &["--redis \"flag\""]);
    let mut command = rumour(dir.path(), &["run", "--key-file", "k"]);
    command.env("RUMOUR_ADMIN", "environment");
    assert_contains(&one_line(&finish(command, "run"), USAGE), &["--admin \"environment\""]);
}

#[test]
fn keygen_prints_a_key_or_creates_a_private_file() {
    let dir = TempDir::new();
    let output = run(dir.path(), &["keygen"]);
    let printed = String::from_utf8(output.stdout).expect("text");
    assert!(output.status.success() && printed.starts_with("rumour-key-") && printed.lines().count() == 1);

    let path = keygen(&dir, "cluster.key");
    let mode = std::fs::metadata(&path).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let before = std::fs::read_to_string(&path).expect("it is text");
    assert_ne!(before, printed);
    let line = one_line(&run_line(&dir, "keygen --out cluster.key"), FAILED);
    assert_contains(&line, &["cluster.key", "exists"]);
    assert_eq!(std::fs::read_to_string(&path).expect("it is text"), before);
}

#[test]
fn status_distinguishes_a_bad_address_from_no_answer() {
    let dir = TempDir::new();
    for wrong in ["", "127.0.0.1 7480", "ftp://127.0.0.1", "http://"] {
        let line = one_line(&run(dir.path(), &["status", "--admin", wrong]), USAGE);
        assert_contains(&line, &["--admin", "http://127.0.0.1:7480"]);
    }
    let url = format!("http://{}", local(free_ports(1)));
    assert_contains(&one_line(&run(dir.path(), &["status", "--admin", &url]), FAILED), &["no answer", &url]);

    let other = TcpListener::bind(local(0)).expect("a port");
    let url = format!("http://{}", other.local_addr().expect("its port"));
    let answer = std::thread::spawn(move || {
        let (mut stream, _) = other.accept().expect("status asks");
        let _ = stream.read(&mut [0; 4096]);
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\nwelcome").expect("it reads");
    });
    let line = one_line(&run(dir.path(), &["status", "--json", "--admin", &url]), FAILED);
    assert_contains(&line, &["does not answer like a rumour node", &url]);
    answer.join().expect("it answered");
}

#[test]
fn unreachable_seed_is_reported_and_the_node_does_not_serve() {
    let dead = free_ports(1);
    let node =
        Spec::keyed(&TempDir::new(), "a").seed(dead).with("--seed", "no.such.host.invalid:7400").start();
    node.wait_log("not serving");
    assert_contains(&node.say("SET k v").error(), &["LOADING", "has not joined a cluster"]);
    let have_failed =
        |seeds: &serde_json::Value| seeds[0]["error"].is_string() && seeds[1]["error"].is_string();
    let seeds = wait_value("both seeds are in trouble", || node.status()["seeds"].take(), have_failed);
    assert_eq!(seeds[0]["seed"], local(dead).to_string());
    assert_eq!((&seeds[0]["reached"], &seeds[1]["reached"]), (&false.into(), &false.into()));
    assert!(seeds[0]["failures"].as_u64().is_some_and(|failures| failures >= 1), "{seeds}");
    let text = String::from_utf8(node.run(&["status"]).stdout).expect("text");
    assert_contains(&text, &[&format!("seed {} is unreachable after", local(dead))]);
}

#[test]
fn settings_tolerate_boms_quotes_and_utf16() {
    let dir = TempDir::new();
    let key = std::fs::read_to_string(keygen(&dir, "cluster.key")).expect("text");
    let utf16: Vec<u8> =
        format!("\u{FEFF}\"{}\"\r\n", key.trim()).encode_utf16().flat_map(u16::to_le_bytes).collect();
    let key = dir.path().join("saved.key");
    std::fs::write(&key, utf16).expect("the directory takes files");
    dir.write("password", "\u{FEFF}\"open-sesame\"\r\n");
    dir.write("rumour.toml", "\u{FEFF}max_memory = \"512MB \"\r\nredis_password_file = 'password'\r\n");
    let spec = Spec::new(&dir, "a", &key);
    let node = spec.serve_as(|command| {
        _ = command.env("RUMOUR_LOG_JSON", "1").env("RUMOUR_ZONE", "").env("RUMOUR_SEEDS", "");
    });
    assert_eq!(node.status()["memory"]["max_bytes"], 512_000_000);
    for password in ["open-sesame", "\"open-sesame\""] {
        assert_eq!(node.say(&format!("AUTH {password}")), Reply::ok());
    }
    let log = node.log();
    assert!(log.starts_with('{') && log.contains("other users can read the cluster key"), "{log}");
}
