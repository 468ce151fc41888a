//! Tests that a password for the Redis port also protects the admin port, and that the command line still works.

use crate::shared::http::request;
use crate::support::{
    Node, Reply, Spec, TempDir, assert_contains, finish, local, one_line, printed_by, rumour,
};

fn code(node: &Node, line: &str, token: &str) -> u16 {
    request(node.spec.admin(), line, &format!("Host: localhost\r\nAuthorization: Bearer {token}")).unwrap().0
}

#[test]
fn password_in_a_variable_protects_both_ports() {
    let dir = TempDir::new();
    let node =
        Spec::keyed(&dir, "a").serve_as(|command| _ = command.env("RUMOUR_REDIS_PASSWORD", "sesame\n"));
    assert!(node.say("SET k v").error().starts_with("NOAUTH"));
    assert_eq!(node.client_with("AUTH sesame").say("SET k v"), Reply::ok());
    assert!(!node.log().contains("sesame") && !node.log().contains("not a setting"), "{}", node.log());
    let mut get = rumour(dir.path(), &["cli", "-p", &node.spec.redis().to_string(), "GET", "k"]);
    assert_eq!(printed_by(get.env("RUMOUR_REDIS_PASSWORD", "sesame")), "v\n");

    for line in
        ["GET /api/v1/conflicts", "GET /api/v1/inspect?key=k", "DELETE /api/v1/locks", "PUT /api/v1/leave"]
    {
        assert_eq!(code(&node, line, "wrong"), 401, "{line}");
    }
    for line in ["GET /healthz", "GET /readyz", "GET /metrics", "GET /api/v1/status"] {
        assert_eq!(code(&node, line, "wrong"), 200, "{line}");
    }
    let token = printed_by(&mut rumour(dir.path(), &["token"]));
    assert_eq!(code(&node, "GET /api/v1/inspect?key=k", token.trim()), 200);
    assert!(node.run(&["inspect", "k"]).status.success());
    let elsewhere = TempDir::new();
    let refused = finish(node.admin_command(&["inspect", "k"]).current_dir(elsewhere.path()), "inspect");
    assert_contains(&one_line(&refused, 1), &["rumour token"]);

    dir.write("password", "other");
    let mut both = Spec::keyed(&dir, "b").with("--redis-password-file", "password").command();
    assert_contains(&one_line(&finish(both.env("RUMOUR_REDIS_PASSWORD", "x"), "run"), 2), &["only one of"]);
}

#[test]
fn client_takes_the_address_and_password_of_the_node_in_its_folder() {
    let dir = TempDir::new();
    let spec = Spec::keyed(&dir, "a");
    dir.write("password", "sesame\n");
    dir.write(
        "rumour.toml",
        &format!("redis = '{}'\nredis_password_file = 'password'\n", local(spec.redis())),
    );
    let other = Spec::keyed(&TempDir::new(), "b").start();
    let _node = spec.serve();
    other.wait_ready(crate::support::PATIENCE);
    assert_eq!(printed_by(&mut rumour(dir.path(), &["cli", "SET", "k", "v"])), "OK\n");
    for command in ["export", "import"] {
        printed_by(&mut rumour(dir.path(), &[command, "dump.rdb"]));
    }
    // A server without a password would refuse an `AUTH`.
    let port = other.spec.redis().to_string();
    assert_eq!(printed_by(&mut rumour(dir.path(), &["cli", "-p", &port, "PING"])), "PONG\n");
}
