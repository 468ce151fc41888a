//! Tests that no message repeats a secret that was put in the wrong place.

use std::net::TcpListener;
use std::process::Command;

use crate::support::{Spec, TempDir, finish, keygen, local, rumour};

/// A part of every secret below.
const SECRET: &str = "5e5a3e";
const KEY: &str = "rumour-key-5e5a3e0123456789abcdef0123456789abcdef0123456789abcdef0123456789";
const PEM: &str = "-----BEGIN PRIVATE KEY-----\nMC4C/5e5a3e+A==\n-----END PRIVATE KEY-----\n";
const URL: &str = "redis://app:5e5a3e@127.0.0.1:1/0?ca=ca.pem";

/// Runs a command, and checks that it prints `expected` but no secret.
#[track_caller]
fn assert_discreet(command: &mut Command, expected: &str) {
    let what = format!("{command:?}");
    let output = finish(command, &what);
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(said.contains(expected) && !said.contains(SECRET), "{what}: {said}");
}

fn check(dir: &TempDir) -> Command {
    let mut command = rumour(dir.path(), &["config", "check"]);
    command.env("RUMOUR_NAME", "a").env("RUMOUR_KEY_FILE", "cluster.key");
    command
}

#[test]
fn contents_in_place_of_a_path_are_not_shown() {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    for (flag, others) in [
        ("--config", ""),
        ("--key-file", ""),
        ("--redis-password-file", ""),
        ("--redis-users-file", ""),
        ("--admin-token-file", ""),
        ("--admin-read-token-file", ""),
        ("--snapshot-key-file", "--snapshots ."),
        ("--redis-cert-key-file", "--redis-cert-file cluster.key"),
        ("--admin-cert-file", "--admin-cert-key-file cluster.key"),
    ] {
        for secret in [KEY, PEM, URL, SECRET, "/5e5a3e/A==", "user a on >5e5a3e ~*.key"] {
            let mut command = check(&dir);
            command.arg(format!("{flag}={secret}")).args(others.split_whitespace());
            assert_discreet(&mut command, "the path of a file");
        }
    }
    assert_discreet(check(&dir).args(["--key-file", "keys/missing.key"]), "from keys/missing.key");
    assert_discreet(check(&dir).args(["--redis-password-file", "./missing"]), "from ./missing");
}

#[test]
fn invalid_flags_and_variables_are_quoted_without_secrets() {
    let dir = TempDir::new();
    keygen(&dir, "cluster.key");
    for secret in [KEY, PEM, URL] {
        for flag in ["--seed", "--redis", "--listen", "--cluster", "--eviction", "--redis-advertise"] {
            assert_discreet(check(&dir).args([flag, secret]), "***");
        }
        assert_discreet(check(&dir).arg(secret), "unexpected argument");
        assert_discreet(check(&dir).env("RUMOUR_KEY_FILE", secret).arg("--help"), "RUMOUR_KEY_FILE");
        assert_discreet(rumour(dir.path(), &["config", "print"]).env("RUMOUR_OTLP", secret), "***");
    }
    assert_discreet(check(&dir).args(["--redis-password-file", "open", SECRET]), "unexpected argument");
    assert_discreet(check(&dir).arg(format!("--redis-password={SECRET}")), "--redis-password-file");
}

#[test]
fn client_commands_repeat_no_secret() {
    let dir = TempDir::new();
    let server = TcpListener::bind(local(0)).unwrap();
    let addr = server.local_addr().unwrap();
    for line in [
        format!("cli --redis redis://app:{SECRET}@{addr} PING"),
        format!("cli --redis {addr} --redis-password-file {SECRET} PING"),
        format!("status --admin {addr} --token-file {SECRET}"),
        format!("import --redis {addr} redis://:{SECRET}@{addr}"),
        format!("keygen --after {KEY}"),
    ] {
        assert_discreet(rumour(dir.path(), &[]).args(line.split(' ')), "rumour: ");
    }
}

#[test]
fn errors_in_the_configuration_file_repeat_no_secret() {
    let dir = TempDir::new();
    let node = Spec::keyed(&dir, "a").serve();
    for text in [
        KEY.to_owned(),
        format!("redis_password = '{SECRET}'"),
        format!("redis_password_file = {SECRET}"),
        format!("sources = ['{URL}']"),
        format!("[[sources]]\nnamespace = 'n'\nurl = '{URL}"),
        format!("[[sources]]\nnamespace = 'n'\nurl_file = '{URL}'"),
        format!("[[namespaces]]\nname = 'n'\nprefix = 'n'\npassword = '{SECRET}'"),
        format!("preset = '{URL}'"),
    ] {
        dir.write("rumour.toml", &text);
        assert_discreet(&mut check(&dir), "rumour: ");
    }
    node.signal("HUP");
    node.wait_log("not reloaded");
    assert!(!node.log().contains(SECRET), "{}", node.log());
}
