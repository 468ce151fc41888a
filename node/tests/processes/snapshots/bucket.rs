//! Tests of snapshots and sources in a bucket that misbehaves or holds foreign objects.

use std::process::Output;
use std::time::Duration;

use super::mock_s3::{MockS3, Response};
use super::{alone, save};
use crate::shared::random::Random;
use crate::support::{Node, Reply, Spec, TempDir, finish, one_line, rumour};

const LOCATION: &str = "s3://bucket/saved";

fn list(s3: &MockS3, dir: &TempDir) -> Output {
    let mut command = rumour(dir.path(), &["snapshot", "list", "--snapshots", LOCATION]);
    s3.configure(&mut command);
    finish(command, "snapshot list")
}

/// Starts a node that stores its snapshots in the bucket and keeps only one.
fn with_snapshots(s3: &MockS3, dir: &TempDir) -> Node {
    dir.write("rumour.toml", &format!("snapshots = '{LOCATION}'\nsnapshot_keep = 1"));
    s3.serve_node(&Spec::keyed(dir, "a"))
}

/// Starts a node with the bucket as the source of all keys that begin with `user:`.
pub(super) fn with_source(s3: &MockS3, dir: &TempDir, settings: &str) -> Node {
    let namespace = "[[namespaces]]\nname = 'users'\nprefix = 'user:'";
    let source = "[[sources]]\nnamespace = 'users'\nurl = 's3://bucket/users'";
    dir.write("rumour.toml", &format!("{namespace}\n{source}\n{settings}"));
    s3.serve_node(&alone(dir))
}

fn restarted(s3: &MockS3, mut node: Node) -> Node {
    node.kill();
    s3.serve_node(&node.spec)
}

fn error_with_status_200() -> Response {
    Response::error(200, "InternalError").with("etag", "\"0\"")
}

#[test]
fn a_put_that_stored_nothing_is_retried_or_fails_the_snapshot() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let mut node = with_snapshots(&s3, &dir);
    save(&node);
    let conflict = Response::error(409, "ConditionalRequestConflict");
    for (value, response) in [
        ("409", conflict.clone()),
        ("412", Response::error(412, "PreconditionFailed")),
        ("400", Response::error(400, "RequestTimeout")),
        ("200", error_with_status_200()),
    ] {
        node.say(&format!("SET key {value}"));
        ["/begun", ".part", "/manifest"]
            .into_iter()
            .for_each(|file| s3.fail("PUT", file, 1, response.clone()));
        assert_eq!(node.say("SAVE"), Reply::ok(), "{value}");
        node = restarted(&s3, node);
        assert_eq!(node.say("GET key"), Reply::bulk(value));
    }
    node.say("SET key unsaved");
    for file in [".part", "/manifest"] {
        s3.fail("PUT", file, usize::MAX, conflict.clone());
        let error = node.say("SAVE").error();
        assert!(error.contains(file) && !error.contains("credentials"), "{error}");
        s3.heal();
    }
    assert_eq!(restarted(&s3, node).say("GET key"), Reply::bulk("200"));
}

#[test]
fn last_snapshot_outlasts_an_outage_of_the_bucket() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let mut node = with_snapshots(&s3, &dir);
    node.say("SET key last");
    for method in ["GET", "PUT"] {
        s3.fail(method, "", usize::MAX, Response::error(503, "SlowDown"));
    }
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_secs(8));
            s3.heal();
        });
        assert_eq!(node.terminate(), Some(0));
    });
    assert_eq!(s3.serve_node(&node.spec).say("GET key"), Reply::bulk("last"));
}

#[test]
#[ignore = "takes two and a half minutes"]
fn release_only_slow_transfer_is_no_failure() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let mut node = with_snapshots(&s3, &dir);
    let mut random = Random(1);
    for key in 0..7 {
        assert_eq!(node.client().call(&[b"SET", &[key], &random.bytes(1 << 20)]), Reply::ok());
    }
    s3.slow_down_parts(Duration::from_secs(70));
    node.say("BGSAVE");
    node.wait_status(Duration::from_secs(100), |status| status["snapshots"]["taken"] == 1);
    node.kill();
    let node = node.spec.start_as(|command| s3.configure(command));
    node.wait_ready(Duration::from_secs(100));
    assert_eq!(node.say("DBSIZE"), Reply::Number(7));
}

#[test]
fn failing_object_pauses_no_other_key() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let namespace = "[[namespaces]]\nname = 'users'\nprefix = 'user:'\npause_after = 2";
    dir.write(
        "rumour.toml",
        &format!("{namespace}\n[[sources]]\nnamespace = 'users'\nurl = 's3://bucket/users'"),
    );
    let node = s3.serve_node(&alone(&dir));
    s3.fail("GET", "users/bad", usize::MAX, Response::error(403, "AccessDenied"));
    for round in 0..4 {
        s3.insert(&format!("users/{round}"), Response::object("good"));
        for command in ["GET user:bad", "GET user:bad", &format!("MGET user:a{round} user:bad user:c{round}")]
        {
            node.say(command).error();
        }
        assert_eq!(node.say(&format!("GET user:{round}")), Reply::bulk("good"));
    }
}

#[test]
fn undeletable_snapshot_stays_intact_and_others_are_removed() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let node = with_snapshots(&s3, &dir);
    let files = |number: u64| s3.keys().iter().filter(|key| key.contains(&format!("/{number:06}-"))).count();
    save(&node);
    let whole = files(1);
    s3.fail("DELETE", "/manifest", usize::MAX, error_with_status_200());
    save(&node);
    assert_eq!((files(1), files(2)), (whole, whole));
    s3.heal();
    s3.fail("DELETE", "/000002-", usize::MAX, Response::error(403, "AccessDenied"));
    save(&node);
    assert_eq!((files(1), files(2)), (0, whole));
    s3.heal();
    save(&node);
    assert_eq!(s3.keys().len(), whole);
}

#[test]
fn incomplete_listing_is_not_mistaken_for_an_empty_bucket() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    for body in [
        "<Error><Code>InternalError</Code></Error>",
        "<html><body>Welcome</body></html>",
        "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        "<ListBucketResult><IsTruncated>false</IsTruncated>",
    ] {
        s3.fail("GET", "list-type", usize::MAX, Response::new(200, body));
        let error = one_line(&list(&s3, &dir), 1);
        assert!(!error.contains("credentials"), "{error}");
        s3.heal();
    }
    s3.fail("GET", "list-type", 1, error_with_status_200());
    assert!(list(&s3, &dir).status.success());
}

#[test]
fn foreign_objects_do_not_prevent_a_cold_start() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let node = with_snapshots(&s3, &dir);
    node.say("SET key kept");
    save(&node);
    let (ours, later) =
        (s3.keys()[0].replace("/begun", "").replace("/a-00000.part", ""), "saved/000009-0000000000000000");
    let names =
        ["a\tb", "a\nb", "\0", "\x01", "\x7f", "/a", "a//b", "..", "./a", "manifest/", "manifest ", "a&<ü/"];
    let foreign: Vec<_> = ["saved", &ours, later]
        .iter()
        .flat_map(|folder| names.map(|name| format!("{folder}/{name}")))
        .collect();
    foreign.iter().for_each(|key| s3.insert(key, Response::object("foreign")));
    let node = restarted(&s3, node);
    assert_eq!(node.say("GET key"), Reply::bulk("kept"));
    save(&node);
    assert_eq!(String::from_utf8_lossy(&list(&s3, &dir).stdout).lines().count(), 1);
    assert!(foreign.iter().all(|key| s3.text(key).is_some()));
}

#[test]
fn errors_blame_credentials_only_when_they_are_the_cause() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    for (status, code, advice) in [
        (403, "InvalidAccessKeyId", "credentials"),
        (400, "ExpiredToken", "credentials"),
        (403, "RequestTimeTooSkewed", "clock"),
        (301, "PermanentRedirect", "AWS_REGION"),
        (400, "AuthorizationHeaderMalformed", "AWS_REGION"),
        (404, "NoSuchBucket", "create the bucket"),
        (503, "SlowDown", "SlowDown"),
    ] {
        s3.fail("GET", "", usize::MAX, Response::error(status, code));
        let error = one_line(&list(&s3, &dir), 1);
        assert!(
            error.contains(advice) && error.contains("credentials") == (advice == "credentials"),
            "{error}"
        );
        s3.heal();
    }
}

#[test]
fn objects_with_non_ascii_headers_are_loaded_and_replaced() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let node = with_source(&s3, &dir, "write = 'behind'\ndelay = '0s'");
    for header in
        ["content-disposition", "content-type", "cache-control", "x-amz-meta-author", "last-modified"]
    {
        s3.insert(&format!("users/{header}"), Response::object("old").with(header, "résumé"));
        assert_eq!(node.say(&format!("GET user:{header}")), Reply::bulk("old"));
        assert_eq!(node.say(&format!("SET user:{header} new")), Reply::ok());
        super::await_object(&s3, &format!("users/{header}"), "new");
    }
}

#[test]
fn source_failure_is_not_mistaken_for_success_or_a_miss() {
    let (s3, dir) = (MockS3::start(), TempDir::new());
    let node = with_source(&s3, &dir, "write = 'through'");
    let mut client = node.client();
    for (value, response) in
        [("200", error_with_status_200()), ("409", Response::error(409, "OperationAborted"))]
    {
        s3.fail("PUT", "users/1", 1, response.clone());
        assert_eq!(client.say(&format!("SET user:1 {value}")), Reply::ok());
        assert_eq!(s3.text("users/1").as_deref(), Some(value));
        s3.fail("DELETE", "users/1", 1, response);
        assert!(matches!(client.say("DEL user:1"), Reply::Number(_)));
        assert_eq!(s3.text("users/1"), None);
    }
    s3.insert("users/2", Response::object("bob"));
    s3.fail("GET", "users/2", 1, Response::error(200, "InternalError"));
    assert_eq!(client.say("GET user:2"), Reply::bulk("bob"));
    for (method, command) in [("GET", "GET user:3"), ("DELETE", "DEL user:2")] {
        s3.fail(method, "users/", 1, Response::new(404, "404 page not found"));
        assert!(client.say(command).error().contains("AWS_ENDPOINT"));
    }
    s3.fail("GET", "users/4", 1, Response::error(403, "InvalidObjectState"));
    assert!(client.say("GET user:4").error().contains("archived"));
    assert_eq!(client.say("GET user:5"), Reply::Nil);
}
