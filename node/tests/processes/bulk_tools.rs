//! Tests that `rumour import` and `rumour bench` do not modify namespaces with a source.

use serde_json::{Value, json};
use sqlx::{Connection, SqliteConnection};

use crate::support::{Node, Reply, Spec, TempDir, one_line, run_line};

/// The write modes. Each is also the name of a namespace and of its table.
const MODES: [&str; 3] = ["through", "behind", "never"];
/// This user may not list namespaces, so the tools have to probe each key.
const RESTRICTED: &str = "--redis-user app --redis-password-file password";

fn query(dir: &TempDir, sql: String) -> Vec<String> {
    let url = format!("sqlite://{}?mode=rwc", dir.path().join("shop.db").display());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut connection = SqliteConnection::connect(&url).await.expect("SQLite opens the file");
        let rows = sqlx::query_scalar(sqlx::AssertSqlSafe(sql)).fetch_all(&mut connection).await;
        rows.expect("the statement is valid")
    })
}

/// Starts a node with one source per mode, and a namespace without a source nested in one of them.
fn node_with_sources(dir: &TempDir) -> Node {
    let mut settings = "[[namespaces]]\nname = 'inner'\nprefix = 'through:inner:'\n".to_owned();
    for mode in MODES {
        query(dir, format!("CREATE TABLE {mode} (key text PRIMARY KEY, value text, stamp blob)"));
        query(dir, format!("INSERT INTO {mode} (key, value) VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')"));
        settings += &format!(
            "[[namespaces]]\nname = '{mode}'\nprefix = '{mode}:'\n[[sources]]\nnamespace = '{mode}'\n\
             url = 'sqlite://shop.db'\ntable = '{mode}'\nstamp_column = 'stamp'\nwrite = '{mode}'\n"
        );
    }
    dir.write("rumour.toml", &settings);
    dir.write("password", "sesame\n");
    dir.write("users.acl", "user default on nopass ~* +@all\nuser app on >sesame ~* +@all -@admin\n");
    Spec::keyed(dir, "a").with("--redis-users-file", "users.acl").serve()
}

/// Asserts that no table has changed. Stops the node first, which flushes its write-behind queue.
#[track_caller]
fn assert_tables_unchanged(dir: &TempDir, mut node: Node) {
    node.shut_down();
    for mode in MODES {
        let rows = query(dir, format!("SELECT key || ifnull(hex(value), '') FROM {mode} ORDER BY key"));
        assert_eq!(rows, ["161", "262", "363", "464"], "{mode}");
    }
}

/// Returns an RDB file with a string, a hash, a set and a sorted set under each prefix, in databases 0 and 1.
fn dump(prefixes: &[&str]) -> Vec<u8> {
    let values: [(u8, &[u8]); 4] =
        [(0, b"\x03old"), (4, b"\x01\x01f\x01v"), (2, b"\x01\x01m"), (3, b"\x01\x01m\x011")];
    let mut file = b"REDIS0009".to_vec();
    for database in [0, 1] {
        file.extend([0xfe, database]);
        for prefix in prefixes {
            for (row, (kind, value)) in (1..).zip(values) {
                let key = format!("{prefix}:{row}");
                file.extend([&[kind, key.len() as u8], key.as_bytes(), value].concat());
            }
        }
    }
    [&file[..], &[0xff], &[0; 8]].concat()
}

#[test]
fn import_skips_and_names_keys_that_have_a_source() {
    let dir = TempDir::new();
    let node = node_with_sources(&dir);
    let file = dump(&["through", "behind", "never", "through:inner", "plain"]);
    std::fs::write(dir.path().join("dump.rdb"), file).expect("the directory takes files");
    let mut client = node.client();
    // A restricted user cannot detect a read-only source, so its keys are imported into the cache only.
    for (user, skipped) in [("", 12), (RESTRICTED, 8)] {
        for overwrite in ["--overwrite", ""] {
            client.say("FLUSHALL");
            assert_eq!(client.say("GET through:2"), Reply::bulk("b"));
            let output =
                run_line(&dir, &format!("import dump.rdb --redis {} --json {overwrite} {user}", node.addr()));
            assert!(output.status.success(), "{output:?}");
            assert_eq!(client.say("MGET through:1 behind:1"), Reply::Many(vec![Reply::bulk("a"); 2]));
            let report: Value = serde_json::from_slice(&output.stdout).expect("JSON");
            let source = &report["left_out"]["source"];
            assert_eq!(source["count"], skipped, "{overwrite} {user}: {report}");
            assert_eq!(source["first"][1], json!({"database": 0, "key": "through:2"}));
            assert_eq!(report["imported"]["hashes"], 10 - skipped / 4);
            assert_eq!(client.say("GET through:inner:1"), Reply::bulk("old"));
        }
    }
    assert_tables_unchanged(&dir, node);
}

#[test]
fn bench_refuses_keys_that_have_a_source() {
    let dir = TempDir::new();
    let node = node_with_sources(&dir);
    let words = format!("bench --redis {} --keys 5 --time 20ms --connections 1", node.addr());
    let bench = |prefix: &str, user: &str| run_line(&dir, &format!("{words} --prefix {prefix} {user}"));
    for (user, modes) in [("", &MODES[..]), (RESTRICTED, &MODES[..2])] {
        for mode in modes {
            let line = one_line(&bench(&format!("{mode}:"), user), 1);
            assert!(line.contains("has a source") && line.contains("--prefix"), "{line}");
        }
        assert!(bench("through:inner:", user).status.success());
    }
    assert_tables_unchanged(&dir, node);
}
