//! Tests of PostgreSQL and SQLite tables as sources behind the Redis port, set up by configuration alone.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection, Row, SqliteConnection, raw_sql};

use crate::shared::effort;
use crate::shared::postgres::Postgres;
use crate::support::{PATIENCE, Reply, Spec, TempDir, cluster_with, eventually, wait_for, wait_value};

mod conflicts;
mod isolation;
mod login;
mod restarts;
mod tls;

/// Creates a table of users, and a configuration file for it with `settings` appended.
fn users(settings: &str) -> (TempDir, Postgres) {
    let (dir, database) = (TempDir::new(), Postgres::start());
    database.sql("CREATE TABLE users (id bigint PRIMARY KEY, name varchar(8), stamp bytea); INSERT INTO users VALUES (1, 'ada'), (2, 'bob')");
    let source = format!(
        "namespace = 'users'\nurl = '{}'\ntable = 'users'\nkey_column = 'id'\nvalue_column = 'name'",
        database.url()
    );
    dir.write(
        "rumour.toml",
        &format!("[[namespaces]]\nname = 'users'\nprefix = 'user:'\n[[sources]]\n{source}\n{settings}"),
    );
    (dir, database)
}

/// Writes a `rumour.toml` in which the keys `NAME:…` go to the table `NAME`.
fn configure(dir: &TempDir, url: &str, tables: &[&str], settings: &str) {
    let source = |name| {
        format!(
            "[[namespaces]]\nname = '{name}'\nprefix = '{name}:'\npause_after = 1\n\
             [[sources]]\nnamespace = '{name}'\nurl = '{url}'\ntable = '{name}'\n{settings}\n"
        )
    };
    dir.write("rumour.toml", &tables.iter().map(source).collect::<String>());
}

/// Runs statements in a SQLite file, creating it if needed. Returns the first column of the last row.
fn sqlite(url: &str, statements: &str) -> String {
    let run = async {
        let mut connection = SqliteConnection::connect(&format!("{url}?mode=rwc")).await?;
        let rows = raw_sql(AssertSqlSafe(statements)).fetch_all(&mut connection).await?;
        connection.close().await?;
        rows.last().map_or(Ok(None), |row| row.try_get::<Option<String>, _>(0))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(run).expect("the statements work").unwrap_or_default()
}

fn sqlite_url(dir: &TempDir) -> String {
    format!("sqlite:{}/db", dir.path().display())
}

fn change_settings(dir: &TempDir, from: &str, to: &str) {
    let settings = std::fs::read_to_string(dir.path().join("rumour.toml")).expect("it was written");
    dir.write("rumour.toml", &settings.replace(from, to));
}

fn alone(dir: &TempDir) -> Spec {
    Spec::keyed(dir, "a")
}

fn names(database: &Postgres) -> String {
    database.sql("SELECT string_agg(name, ' ' ORDER BY id) FROM users").trim().to_owned()
}

#[track_caller]
fn await_names(database: &Postgres, expected: &str) {
    wait_value(expected, || names(database), |names| names == expected);
}

/// Makes inserts that match `condition` fail with an error that a node treats as transient.
fn refuse_when(database: &Postgres, condition: &str) {
    database.sql(&format!(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''not now''; END';
         CREATE TRIGGER refuse BEFORE INSERT ON users FOR EACH ROW WHEN ({condition}) EXECUTE FUNCTION refuse()"
    ));
}

#[track_caller]
fn assert_fails(reply: &Reply, with: &str) {
    assert!(matches!(reply, Reply::Error(error) if error.contains(with)), "{reply:?}");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn reads_and_writes_go_through_to_the_table() {
    let (dir, database) = users("write = 'through'");
    let node = alone(&dir).serve();
    let mut client = node.client();
    assert_eq!(client.say("GET user:1"), Reply::bulk("ada"));
    let values = Reply::Many(vec![Reply::bulk("bob"), Reply::Nil, Reply::Nil, Reply::Nil]);
    assert_eq!(client.say("MGET user:2 user:3 user:x other"), values);
    assert_eq!(client.say("SET user:3 eve EX 1000"), Reply::ok());
    assert!(matches!(client.say("TTL user:3"), Reply::Number(900..=1000)));
    assert_eq!(client.say("DEL user:2"), Reply::Number(1));
    assert_fails(&client.say("SET user:1 far-too-long"), "too long");
    for refused in ["APPEND user:1 x", "SET user:1 x NX", "MSET other 1 user:1 x", "RENAME user:3 other"] {
        assert_fails(&client.say(refused), "only be set");
    }
    client.say("MULTI");
    client.say("RENAME user:3 other");
    assert!(matches!(client.say("EXEC"), Reply::Many(replies) if matches!(replies[..], [Reply::Error(_)])));
    assert_eq!(client.say("GET other"), Reply::Nil);
    assert_fails(&client.say("RUMOUR.NAMESPACE DEL users"), "has a source");
    assert_eq!(client.say("FLUSHALL"), Reply::ok());
    assert_eq!(names(&database), "ada eve");
    assert_eq!(client.say("GET user:1"), Reply::bulk("ada"));

    database.stop();
    assert_eq!(client.say("GET user:1"), Reply::bulk("ada"));
    assert_fails(&client.say("SET user:3 lost"), "TRYAGAIN");
    database.resume();
    assert_eq!(client.say("GET user:3"), Reply::bulk("eve"));
}

/// With `RUMOUR_TEST_EFFORT=60` the database is down for a minute.
#[test]
#[ignore = "needs PostgreSQL"]
fn writes_wait_for_a_database_and_survive_a_node_crash() {
    let away = Duration::from_secs(effort().into());
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\nqueue_limit = 4");
    let mut nodes = cluster_with(&dir, 3, |spec| spec);
    let mut client = nodes[0].client();
    database.stop();
    assert_eq!(client.say("MSET user:1 first user:3 eve user:4 far-too-long"), Reply::ok());
    assert_fails(&client.say("MSET user:5 more user:6 than-fit"), "TRYAGAIN");
    assert_eq!(client.say("DEL user:2"), Reply::Number(0));
    assert_fails(&client.say("SET user:5 more"), "TRYAGAIN");
    assert_eq!(client.say("SET user:1 Ada"), Reply::ok());
    assert_eq!(client.say("FLUSHALL"), Reply::ok());
    assert_eq!(client.say("DBSIZE"), Reply::Number(0));
    assert_eq!(client.say("WAIT 2 25000"), Reply::Number(2));
    nodes[0].kill();
    std::thread::sleep(away);
    assert_eq!(nodes[1].say("MGET user:1 user:2"), Reply::Many(vec![Reply::bulk("Ada"), Reply::Nil]));
    assert_eq!(nodes[1].status()["sources"]["users"]["queued"], 4);
    database.resume();
    await_names(&database, "Ada eve");
    wait_for("the value that is too long is given up", PATIENCE, || match nodes[1].say("GET user:4") {
        Reply::Nil if nodes.iter().any(|node| node.log().contains("rejected permanently")) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
#[ignore = "needs PostgreSQL"]
fn unflushed_writes_at_stop_are_reported_and_snapshotted() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\ndelay = '1h'");
    let mut node = alone(&dir).with("--snapshots", "saved").serve();
    assert_eq!(node.say("SET user:3 eve"), Reply::ok());
    database.stop();
    assert_eq!(node.terminate(), Some(1));
    assert!(node.log().contains("1 keys not yet written to their sources"));
    database.resume();
    database.sql("CREATE SEQUENCE tries");
    refuse_when(&database, "nextval('tries') < 3");
    node = node.spec.serve();
    assert_eq!(node.terminate(), Some(0));
    assert_eq!(names(&database), "ada bob eve");

    for (right, wrong, said) in
        [("stamp_column", "#", "stamp"), ("namespace = 'users'", "namespace = 'x'", "no such namespace")]
    {
        change_settings(&dir, right, wrong);
        assert!(node.spec.fails(2).contains(said), "{wrong}");
        change_settings(&dir, wrong, right);
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn repeatedly_failing_keys_do_not_block_others() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\ndelay = '0s'");
    refuse_when(&database, "NEW.name = 'bad'");
    let node = alone(&dir).serve();
    let bad: String = (100..600).map(|id| format!(" user:{id} bad")).collect();
    assert_eq!(node.say(&format!("MSET{bad}")), Reply::ok());
    node.wait_log("a failing source");
    assert_eq!(node.say("SET user:3 eve"), Reply::ok());
    await_names(&database, "ada bob eve");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn successful_read_does_not_clear_the_write_error() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'");
    let node = alone(&dir).serve();
    refuse_when(&database, "true");
    assert_eq!(node.say("SET user:3 eve"), Reply::ok());
    let error = || node.status()["sources"]["users"]["error"].is_string();
    eventually("the write has failed", error);
    for key in 10..15 {
        assert_eq!(node.say(&format!("GET user:{key}")), Reply::Nil);
        assert!(error());
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn queued_write_is_readable_while_the_source_is_paused() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\ndelay = '1h'\ntime_limit = '1s'");
    change_settings(&dir, "[[sources]]", "pause_after = 1\n[[sources]]");
    let node = alone(&dir).serve();
    let mut client = node.client();
    assert_eq!(client.say("SET user:3 eve"), Reply::ok());
    assert_eq!(client.say("FLUSHALL"), Reply::ok());
    database.stop();
    for read in ["GET user:1", "GET user:2"] {
        assert!(matches!(client.say(read), Reply::Error(_)));
    }
    assert_eq!(client.say("GET user:3"), Reply::bulk("eve"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn restoring_the_latest_snapshot_replays_its_queued_writes() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'\ndelay = '1h'");
    let mut node = alone(&dir).with("--snapshots", "saved").serve();
    assert_eq!(node.say("SET user:1 Ada"), Reply::ok());
    assert_eq!(node.say("SAVE"), Reply::ok());
    node.kill();
    let (saved, away) = (dir.path().join("saved"), dir.path().join("away"));
    std::fs::rename(&saved, &away).unwrap();
    node = node.spec.serve();
    assert_eq!(node.say("GET user:1"), Reply::bulk("ada"));
    std::fs::rename(&away, &saved).unwrap();
    assert!(node.run(&["snapshot", "restore"]).status.success());
    assert_eq!((names(&database), node.say("GET user:1")), ("Ada bob".into(), Reply::bulk("Ada")));
}

/// The fixture files are never regenerated. See the README in their directory.
#[test]
#[ignore = "needs PostgreSQL"]
fn queued_writes_of_every_snapshot_format_reach_the_source() {
    let (dir, database) = users("write = 'behind'\nstamp_column = 'stamp'");
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/files/snapshots/v1-journal");
    let _node = alone(&dir).with("--snapshots", files).serve();
    await_names(&database, "ada eve");
}
