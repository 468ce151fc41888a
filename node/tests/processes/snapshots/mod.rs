//! Tests that a cluster recovers from a snapshot after all its nodes have stopped.

mod aws_settings;
mod bucket;
mod locations;
mod mock_s3;
mod retention;
mod source_writes;
mod starts;

use std::ffi::OsStr;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use self::mock_s3::MockS3;
use crate::shared::effort;
use crate::support::{
    Node, PATIENCE, Reply, Spec, TempDir, assert_contains, cluster_with, is_caught_up, local, one_line,
    run_line, wait_value, with_small_files, write_keys, written,
};

fn alone(dir: &TempDir) -> Spec {
    Spec::keyed(dir, "a").with("--snapshots", "saved")
}

#[track_caller]
fn await_object(s3: &MockS3, key: &str, expected: &str) {
    wait_value(key, || s3.text(key), |text| text.as_deref() == Some(expected));
}

fn with_own_folder(spec: Spec) -> Spec {
    let folder = spec.name.clone();
    spec.with("--snapshots", &folder)
}

fn wait_caught_up(nodes: &[Node]) {
    for node in nodes {
        node.wait_status(PATIENCE, |status| is_caught_up(status, nodes.len()));
    }
}

fn stop_together(nodes: &mut [Node]) {
    nodes.iter().for_each(|node| node.signal("TERM"));
    nodes.iter_mut().for_each(|node| assert_eq!(node.wait_end(PATIENCE).code(), Some(0)));
}

fn start_again(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(|node| *node = node.spec.start());
    nodes.iter().for_each(|node| node.wait_ready(PATIENCE));
}

#[track_caller]
pub(crate) fn save(node: &Node) {
    // Retry, because the members of a new cluster may still be catching up.
    wait_value("a snapshot is taken", || node.say("SAVE"), |reply| !reply.is_error(""));
}

/// Runs `rumour snapshot` and returns its JSON output.
#[track_caller]
fn snapshot(dir: &TempDir, words: &str) -> Value {
    let output = run_line(dir, &format!("snapshot {words} --json"));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn admin(node: &Node) -> String {
    format!("--admin http://{}", local(node.spec.admin()))
}

fn folders(dir: &TempDir) -> Vec<PathBuf> {
    let saved = fs::read_dir(dir.path().join("saved")).expect("it was made");
    let mut folders = Vec::from_iter(saved.flatten().map(|one| one.path()));
    folders.sort();
    folders
}

/// Increments a counter until the node is gone.
fn count_at(port: u16) {
    let (Ok(mut node), mut reply) = (TcpStream::connect(local(port)), [0; 512]) else { return };
    for _ in 0..100_000 {
        if node.write_all(b"INCR load\r\n").and_then(|()| node.read(&mut reply)).unwrap_or(0) == 0 {
            return;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// `RUMOUR_TEST_EFFORT=50` runs a hundred rounds.
#[test]
fn latest_snapshot_is_restored_after_all_nodes_are_killed() {
    let mut nodes =
        cluster_with(&TempDir::new(), 3, |spec| spec.with("--snapshots", "saved").with("--replicas", "2"));
    let number = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap().parse::<i64>().unwrap();
    for round in 0..2 * effort() {
        let (at, tag) = (|step: u32| (round + step) as usize % 3, format!("round {round}"));
        let port = nodes[at(0)].spec.redis();
        let load = std::thread::spawn(move || count_at(port));
        write_keys(nodes[at(1)].addr(), 0..300, &tag);
        let mut expected = written(0..300, &tag);
        let deleted = expected.keys().nth(round as usize % 300).unwrap().clone();
        expected.remove(&deleted);
        assert_eq!(nodes[at(1)].client().call(&[b"DEL", &deleted]), Reply::Number(1));
        let Reply::Number(counted) = nodes[at(0)].say("INCR load") else { panic!("it is a number") };
        save(&nodes[at(2)]);
        // Start another snapshot, so that the kill may interrupt it.
        assert_eq!(nodes[at(2)].say("BGSAVE"), Reply::Status("Background saving started".into()));
        std::thread::sleep(Duration::from_millis(u64::from(round * 37 % 400)));
        nodes.iter_mut().for_each(Node::kill);
        load.join().unwrap();
        start_again(&mut nodes);
        for node in &nodes {
            let mut client = node.client();
            assert!(number(client.say("GET load").bytes()) >= counted, "{tag}");
            assert_eq!(client.call(&[b"GET", &deleted]), Reply::Nil, "{tag}");
            let request: Vec<&[u8]> =
                [&b"MGET"[..]].into_iter().chain(expected.keys().map(Vec::as_slice)).collect();
            let values = Reply::Many(expected.values().cloned().map(Reply::Bulk).collect());
            assert_eq!(client.call(&request), values, "{tag}");
        }
    }
}

#[test]
fn cold_start_waits_for_missing_members_until_restore() {
    let dir = TempDir::new();
    let mut nodes = cluster_with(&dir, 2, with_own_folder);
    write_keys(nodes[1].addr(), 0..500, "last");
    wait_caught_up(&nodes);
    stop_together(&mut nodes);
    let first = nodes[0].spec.start();
    first.wait_status(PATIENCE, |status| status["snapshots"]["waiting"].to_string().contains("start b,"));
    assert!(first.say("GET key").is_error("LOADING"));
    assert_eq!(snapshot(&dir, &format!("restore {}", admin(&first)))["founded"], true);
    first.wait_ready(PATIENCE);
    first.wait_contents(&written(0..500, "last"), PATIENCE);
}

#[test]
fn unusable_snapshot_never_causes_an_empty_start() {
    let dir = TempDir::new();
    let mut node = alone(&dir).serve();
    node.say("SET key first");
    save(&node);
    node.say("SET key second");
    node.shut_down();
    let [first, second] = &folders(&dir)[..] else { panic!("there are two") };
    for (file, at, problem) in [
        ("a-00000.part", 20, "is damaged"),
        ("manifest", 20, "is damaged"),
        ("manifest", 8, "format version 3"),
    ] {
        let (path, whole) = (second.join(file), fs::read(second.join(file)).unwrap());
        let mut changed = whole.clone();
        changed[at] ^= 2;
        fs::write(&path, &changed).unwrap();
        for said in [node.spec.fails(1), one_line(&run_line(&dir, "snapshot check --snapshots saved"), 1)] {
            assert!(said.contains(file) && said.contains(problem), "{said}");
        }
        assert_eq!(fs::read(&path).unwrap(), changed);
        fs::write(&path, whole).unwrap();
    }
    fs::remove_file(second.join("manifest")).unwrap();
    node = node.spec.serve();
    assert_eq!(node.say("GET key"), Reply::bulk("first"));
    node.client().send(b"SHUTDOWN NOSAVE\r\n");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(0));
    assert!(node.log().contains("not finished"));
    fs::remove_dir_all(first).unwrap();
    assert!(node.spec.fails(1).contains("was not finished"));
}

#[test]
fn selected_keys_are_restored_into_a_running_cluster() {
    let dir = TempDir::new();
    let node = alone(&dir).serve();
    let mut client = node.client();
    client.say("MSET user:1 ada user:2 bob other 1");
    client.say("HSET user:3 name eve");
    assert_eq!(snapshot(&dir, &format!("create {}", admin(&node)))["keys"], 4);
    client.say("FLUSHALL");
    client.say("SET user:2 later");
    let restored = snapshot(&dir, &format!("restore --prefix user: {}", admin(&node)));
    assert_eq!([&restored["written"], &restored["skipped"]], [2, 1]);
    let values = Reply::Many(vec![Reply::bulk("ada"), Reply::bulk("later"), Reply::Nil]);
    assert_eq!(client.say("MGET user:1 user:2 other"), values);
    assert_eq!(client.say("HGET user:3 name"), Reply::bulk("eve"));
    snapshot(&dir, &format!("restore 1 --overwrite {}", admin(&node)));
    assert_eq!(client.say("GET user:2"), Reply::bulk("bob"));
}

#[test]
fn a_running_node_lists_and_checks_its_snapshots() {
    let dir = TempDir::new();
    let node = alone(&dir).serve();
    save(&node);
    // The command's working directory has no snapshots, and its configuration file names another location.
    let elsewhere = TempDir::new();
    elsewhere.write("rumour.toml", "snapshots = 'missing'");
    for command in ["list", "check", "check 1"] {
        assert_eq!(
            snapshot(&elsewhere, &format!("{command} {}", admin(&node))),
            snapshot(&dir, &format!("{command} --snapshots saved"))
        );
    }
    let fails = |words: &str, code| {
        let words = format!("snapshot {words} {}", admin(&node));
        one_line(&run_line(&elsewhere, &words), code)
    };
    assert!(fails("check 2", 1).contains("no such snapshot"));
    assert!(fails("list --snapshots saved", 2).contains("not both"));
    fs::remove_dir_all(dir.path().join("saved")).unwrap();
    assert!(fails("list", 1).contains("cannot list"));
}

#[test]
fn foreign_files_do_not_prevent_a_cold_start() {
    let dir = TempDir::new();
    let mut node = alone(&dir).serve();
    node.say("SET key kept");
    node.shut_down();
    let root = dir.path().join("saved");
    for folder in [&folders(&dir)[0], &root] {
        for name in [&b"a\tb"[..], b"\xff\xfe", b"000008-0000000000000000"] {
            fs::write(folder.join(OsStr::from_bytes(name)), "foreign").unwrap();
        }
        symlink("loop", folder.join("loop")).unwrap();
        symlink(".", folder.join("here")).unwrap();
    }
    fs::create_dir_all(root.join("000009-0000000000000000/manifest")).unwrap();
    assert_eq!(snapshot(&dir, "list --snapshots saved").as_array().unwrap().len(), 1);
    assert_eq!(node.spec.serve().say("GET key"), Reply::bulk("kept"));
}

#[test]
fn scheduled_snapshots_replace_older_ones() {
    let dir = TempDir::new();
    let mut node = alone(&dir).with("--snapshot-every", "100ms").with("--snapshot-keep", "2").serve();
    node.wait_status(PATIENCE, |status| status["snapshots"]["taken"].as_u64() > Some(3));
    assert!(matches!(node.say("LASTSAVE"), Reply::Number(seconds) if seconds > 1_700_000_000));
    node.shut_down();
    let listed = snapshot(&dir, "list --snapshots saved");
    let is_scheduled = |one: &&Value| one["problem"].is_null() && one["at_stop"] == false;
    assert_eq!(listed.as_array().unwrap().iter().filter(is_scheduled).count(), 2, "{listed}");
}

#[test]
fn cluster_keeps_snapshots_that_it_did_not_load() {
    let dir = TempDir::new();
    let mut node = alone(&dir).with("--snapshot-keep", "1").serve();
    node.say("SET key kept");
    for _ in 0..2 {
        save(&node);
        node.restart();
    }
    node.kill();
    assert_eq!(folders(&dir).len(), 1, "one that loaded them goes on with them");
    let (saved, away) = (dir.path().join("saved"), dir.path().join("away"));
    fs::rename(&saved, &away).unwrap();
    node = node.spec.serve();
    fs::rename(&away, &saved).unwrap();
    save(&node);
    save(&node);
    assert_eq!(folders(&dir).len(), 2);
    snapshot(&dir, &format!("restore 2 {}", admin(&node)));
    assert_eq!(node.say("GET key"), Reply::bulk("kept"));
}

/// Without a new snapshot, the first node would load its old one alone when it restarts.
#[test]
fn cluster_that_outgrows_its_snapshot_takes_another() {
    let dir = TempDir::new();
    let first = alone(&dir).serve();
    save(&first);
    let second = Spec::keyed(&dir, "b").with("--snapshots", "saved");
    let _second = second.seed(first.spec.peer()).serve();
    first.wait_status(PATIENCE, |status| {
        status["snapshots"]["latest"]["members"] == serde_json::json!(["a", "b"])
    });
}

#[test]
#[ignore = "needs setpriv when run as root"]
fn unwritable_folder_fails_only_the_snapshot() {
    let dir = TempDir::new();
    let mut node = alone(&dir).serve_as(with_small_files);
    let permit =
        |mode| fs::set_permissions(dir.path().join("saved"), fs::Permissions::from_mode(mode)).unwrap();
    let mut client = node.client();
    let fails = |with: &str| {
        assert_contains(&node.say("SAVE").error(), &[with]);
        let info = String::from_utf8(node.say("INFO persistence").bytes()).unwrap();
        assert_contains(&info, &["rdb_last_bgsave_status:err"]);
    };
    permit(0o500);
    fails("ermission denied");
    permit(0o700);
    client.say("SET key kept");
    save(&node);
    let noise: Vec<u8> =
        (0..50_000_u64).flat_map(|at| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()).to_le_bytes()).collect();
    assert_eq!(client.call(&[b"SET", b"key", &noise]), Reply::ok());
    let interrupted = dir.path().join("saved/000009-0000000000000000");
    fs::create_dir(&interrupted).unwrap();
    fs::write(interrupted.join("a-00000.part"), "it may be what fills the disk").unwrap();
    fails("too large");
    client.send(b"SHUTDOWN\r\n");
    assert_eq!(node.wait_end(PATIENCE).code(), Some(1));
    assert_eq!(folders(&dir).len(), 1, "what has failed takes no room");
    permit(0o000);
    assert_eq!(node.spec.start_as(with_small_files).wait_end(PATIENCE).code(), Some(1));
    permit(0o700);
    assert_eq!(node.spec.serve().say("GET key"), Reply::bulk("kept"));
}

/// The fixture files are never regenerated. See the README in their directory.
#[test]
#[ignore = "needs redis-cli"]
fn snapshots_of_every_format_version_load_completely() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/snapshots");
    let text = |name: &str| files.join(name).display().to_string();
    for (place, prefix) in
        [("v1", ""), ("v1-encrypted", ""), ("v1-types", "types-"), ("v1-groups", "groups-")]
    {
        let dir = TempDir::new();
        let spec = Spec::keyed(&dir, "a").with("--snapshots", &text(place));
        if place.ends_with("encrypted") {
            assert!(spec.fails(1).contains("--snapshot-key-file"));
        }
        let node = spec.with("--snapshot-key-file", &text("test.key")).serve();
        let mut cli = Command::new("redis-cli");
        cli.args(["-p", &node.spec.redis().to_string()])
            .stdin(fs::File::open(files.join(format!("{prefix}read.txt"))).unwrap());
        let shown = fs::read_to_string(files.join(format!("{prefix}shown.txt"))).unwrap();
        assert_eq!(String::from_utf8(cli.output().unwrap().stdout).unwrap(), shown, "{place}");
    }
}

#[test]
fn function_libraries_outlast_a_stop_and_are_no_keys() {
    let dir = TempDir::new();
    let mut node = alone(&dir).serve();
    let source = b"#!lua name=library\nredis.register_function('one', function() return 1 end)";
    assert_eq!(node.client().call(&[b"FUNCTION", b"LOAD", source]), Reply::bulk("library"));
    node.shut_down();
    let node = node.spec.serve();
    assert_eq!([node.say("FCALL one 0"), node.say("DBSIZE")], [Reply::Number(1), Reply::Number(0)]);
}
