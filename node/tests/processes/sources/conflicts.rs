//! Write-behind reorders writes, so a constraint may reject a write now and accept it later.

use super::*;

const BEHIND: &str = "write = 'behind'\nstamp_column = 'stamp'\ndelay = '0s'";
const TABLES: &str = "
    CREATE TABLE users (key integer PRIMARY KEY, value text UNIQUE, stamp bytea);
    CREATE TABLE carts (key integer PRIMARY KEY REFERENCES users, value text, stamp bytea);
    CREATE TABLE orders (
        key integer PRIMARY KEY REFERENCES users DEFERRABLE INITIALLY DEFERRED, value text, stamp bytea
    )";

fn create_in_sqlite(dir: &TempDir) -> String {
    let url = sqlite_url(dir);
    sqlite(&url, &TABLES.replace("bytea", "BLOB"));
    url
}

#[track_caller]
fn await_value(sql: &impl Fn(&str) -> String, query: &str, expected: &str) {
    wait_value(query, || sql(query), |found| found == expected);
}

fn no_write_is_lost(dir: &TempDir, url: &str, sql: &impl Fn(&str) -> String) {
    configure(dir, url, &["users", "carts", "orders"], BEHIND);
    let node = alone(dir).serve();
    let mut client = node.client();
    let mut set = |pairs: &str| assert_eq!(client.say(&format!("MSET {pairs}")), Reply::ok());
    let count = |table| format!("SELECT CAST(count(value) AS text) FROM {table}");
    set("users:1 ada users:2 bob");
    await_value(sql, &count("users"), "2");

    // The last key of each batch is valid, and shows that the batch was tried.
    set("carts:3 early carts:4 early carts:1 valid orders:3 early orders:1 valid");
    await_value(sql, &count("carts"), "1");
    await_value(sql, &count("orders"), "1");
    set("users:3 eve users:4 joe");
    await_value(sql, &count("carts"), "3");
    await_value(sql, &count("orders"), "2");

    // Two keys swap a unique value, in different batches.
    set("users:1 bob users:5 kim");
    await_value(sql, &count("users"), "5");
    set("users:2 ada");
    await_value(sql, "SELECT value FROM users WHERE key = 1", "bob");
    assert_eq!(sql("SELECT value FROM users WHERE key = 2"), "ada");
    assert!(!node.log().contains("rejected permanently"));
}

#[test]
fn sqlite_receives_writes_that_arrive_out_of_order() {
    let dir = TempDir::new();
    let url = create_in_sqlite(&dir);
    no_write_is_lost(&dir, &url, &|query| sqlite(&url, query));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_receives_writes_that_arrive_out_of_order() {
    let database = Postgres::start();
    database.sql(TABLES);
    no_write_is_lost(&TempDir::new(), &database.url(), &|query| database.sql(query));
}

#[test]
fn persistent_conflict_is_dropped_after_retry_for() {
    let dir = TempDir::new();
    configure(&dir, &create_in_sqlite(&dir), &["carts"], &format!("{BEHIND}\nretry_for = '1s'"));
    let node = alone(&dir).serve();
    assert_eq!(node.say("SET carts:1 orphan"), Reply::ok());
    let is_given_up = |carts: &serde_json::Value| carts["rejected"] == 1 && carts["queued"] == 0;
    node.wait_status(PATIENCE, |status| is_given_up(&status["sources"]["carts"]));
    assert_eq!(node.say("GET carts:1"), Reply::Nil);
    assert!(node.log().contains("FOREIGN KEY"));
}

#[test]
fn a_restore_writes_children_that_come_before_their_parents() {
    let dir = TempDir::new();
    let url = create_in_sqlite(&dir);
    configure(&dir, &url, &["carts", "users"], &BEHIND.replace("0s", "1h"));
    let mut node = alone(&dir).with("--snapshots", "saved").serve();
    assert_eq!(node.say("MSET users:1 ada carts:1 full"), Reply::ok());
    assert_eq!(node.say("SAVE"), Reply::ok());
    node.kill();
    change_settings(&dir, "1h", "0s");
    let (saved, away) = (dir.path().join("saved"), dir.path().join("away"));
    std::fs::rename(&saved, &away).unwrap();
    node = node.spec.serve();
    std::fs::rename(&away, &saved).unwrap();
    assert!(node.run(&["snapshot", "restore"]).status.success());
    await_value(&|query| sqlite(&url, query), "SELECT value FROM carts", "full");
}

#[test]
fn a_child_waits_for_as_long_as_the_source_of_its_parent_fails() {
    let dir = TempDir::new();
    let url = create_in_sqlite(&dir);
    configure(&dir, &url, &["carts", "users"], &format!("{BEHIND}\nretry_for = '1s'"));
    let node = alone(&dir).serve();
    sqlite(&url, "ALTER TABLE users RENAME stamp TO other");
    assert_eq!(node.say("MSET users:1 ada carts:1 full"), Reply::ok());
    std::thread::sleep(Duration::from_secs(3));
    sqlite(&url, "ALTER TABLE users RENAME other TO stamp");
    await_value(&|query| sqlite(&url, query), "SELECT value FROM carts", "full");
}
