//! Tests of `SqlTable` against SQLite and a real PostgreSQL. Shared behaviour is in `contract`; this file has
//! the database-specific tests.

use std::time::Duration;

use bytes::Bytes;
use rumour::source::*;
use sqlx::{AssertSqlSafe, Connection, SqliteConnection, raw_sql};
use tempfile::TempDir;

use crate::shared::postgres::{PASSWORD, Postgres};

mod concurrency;
mod contract;
mod pooler;
mod replaced_file;

const SHORT: Duration = Duration::from_secs(1);

/// Opens a separate session, as another application would.
async fn connect(server: &Postgres) -> tokio_postgres::Client {
    let (client, connection) = tokio_postgres::connect(&server.url(), tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

enum Db {
    Postgres(Postgres),
    Sqlite(TempDir),
}

impl Db {
    fn url(&self) -> String {
        match self {
            Self::Postgres(server) => server.url(),
            Self::Sqlite(folder) => format!("sqlite:{}/db", folder.path().display()),
        }
    }

    async fn run(&self, statements: &str) {
        if let Self::Postgres(server) = self {
            server.sql(statements);
            return;
        }
        let mut connection = SqliteConnection::connect(&format!("{}?mode=rwc", self.url())).await.unwrap();
        raw_sql(AssertSqlSafe(statements.replace("bytea", "BLOB"))).execute(&mut connection).await.unwrap();
    }

    fn open(&self, table: &str) -> SqlTable {
        // A busy machine can exceed the default. Tests of the limit set their own.
        SqlTable::new(self.url(), table).unwrap().time_limit(Duration::from_mins(1))
    }

    /// Recreates the table `t` with these columns.
    async fn table(&self, columns: &str) -> SqlTable {
        self.run(&format!("DROP TABLE IF EXISTS child; DROP VIEW IF EXISTS v; DROP TABLE IF EXISTS t; CREATE TABLE t ({columns})")).await;
        self.open("t")
    }
}

fn bytes(from: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(from.as_ref())
}

fn write(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, stamp: u8) -> Write {
    Write { key: bytes(key), value: bytes(value), stamp: WriteStamp([stamp; 24]) }
}

async fn put(table: &SqlTable, key: &str, value: impl AsRef<[u8]>, stamp: u8) -> Result<(), SourceError> {
    table.store_many(&[write(key, value, stamp)]).await?.remove(0)
}

async fn delete(table: &SqlTable, key: impl AsRef<[u8]>, stamp: u8) {
    let delete = Delete { key: bytes(key), stamp: WriteStamp([stamp; 24]) };
    assert_eq!(table.remove_many(&[delete]).await, Ok(vec![Ok(())]));
}

async fn get(table: &SqlTable, key: &str) -> Option<Bytes> {
    table.load(key.as_bytes()).await.unwrap()
}

#[track_caller]
fn assert_permanent<T>(result: Result<T, SourceError>, words: &str) {
    let error = result.err().unwrap();
    let text = error.to_string();
    assert!(!error.is_transient() && text.contains(words) && !text.contains(PASSWORD), "{error:?}");
}

#[track_caller]
fn assert_transient<T>(result: Result<T, SourceError>, words: &str) {
    let error = result.err().unwrap();
    let text = error.to_string();
    assert!(error.is_transient() && text.contains(words) && !text.contains(PASSWORD), "{error:?}");
}

#[test]
fn the_password_is_never_shown() {
    for start in
        ["mysql://me:", "postgres://me:a/", "postgres://me:1/", "postgres://me:1?", "postgres://me:#", ""]
    {
        assert_permanent(SqlTable::new(format!("{start}{PASSWORD}@localhost/db"), "t"), "URL");
    }
    let table = SqlTable::new(format!("postgres://me:{PASSWORD}@localhost/db"), "t").unwrap();
    assert!(!format!("{table:?}").contains(PASSWORD));
}

#[tokio::test]
async fn sqlite_keeps_the_contract() {
    contract::all(&Db::Sqlite(TempDir::new().unwrap())).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_keeps_the_contract() {
    contract::all(&Db::Postgres(Postgres::start())).await;
}

#[tokio::test]
async fn sqlite_updates_rows_that_it_could_not_insert() {
    contract::existing_rows_are_updated(&Db::Sqlite(TempDir::new().unwrap())).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_updates_rows_that_it_could_not_insert() {
    contract::existing_rows_are_updated(&Db::Postgres(Postgres::start())).await;
}

#[tokio::test]
async fn sqlite_isolates_bad_rows() {
    contract::bad_rows_are_isolated(&Db::Sqlite(TempDir::new().unwrap()), "json(value)").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_isolates_bad_rows() {
    contract::bad_rows_are_isolated(&Db::Postgres(Postgres::start()), "value::json").await;
}

#[tokio::test]
async fn sqlite_finds_keys_of_any_type_by_their_spelling() {
    let db = Db::Sqlite(TempDir::new().unwrap());
    let table = db.table("key PRIMARY KEY, value").await;
    db.run("INSERT INTO t VALUES (7, 1), ('a', 1), (x'62', 1)").await;
    db.run("CREATE VIEW v AS SELECT 'rows' AS key, count(*) AS value FROM t").await;
    for key in ["7", "a", "b"] {
        assert_eq!(get(&table, key).await.unwrap(), "1");
        put(&table, key, "2", 1).await.unwrap();
    }
    assert_eq!(get(&table, "007").await, None);
    assert_eq!(get(&db.open("main.v"), "rows").await.unwrap(), "3");

    let table = db.table("key TEXT COLLATE NOCASE PRIMARY KEY, value").await;
    db.run("INSERT INTO t VALUES ('a', 1)").await;
    assert_eq!(get(&table, "A").await, None);
    assert_permanent(table.check(WriteMode::Through).await, "case-insensitive");
}

#[tokio::test]
async fn sqlite_reports_errors_and_recovers() {
    let db = Db::Sqlite(TempDir::new().unwrap());
    assert_permanent(db.open("t").check(WriteMode::Never).await, "path");
    let table = db.table("key TEXT PRIMARY KEY, value UNIQUE ON CONFLICT ROLLBACK").await.time_limit(SHORT);
    let read_only = SqlTable::new(format!("{}?mode=ro", db.url()), "t").unwrap();
    assert_permanent(read_only.check(WriteMode::Through).await, "readonly");

    let mut other = SqliteConnection::connect(&db.url()).await.unwrap();
    let lock = other.begin_with("BEGIN IMMEDIATE").await.unwrap();
    assert_transient(put(&table, "late", "x", 1).await, "");
    lock.commit().await.unwrap();
    for round in 0..6 {
        put(&table, "a", [round], 1).await.unwrap();
        assert_permanent(put(&table, "b", [round], 1).await, "UNIQUE");
    }
    assert_eq!(get(&table, "late").await, None);

    db.run("CREATE VIEW v AS WITH n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) key, 1 value FROM n").await;
    assert_transient(db.open("v").time_limit(SHORT).load(b"1").await, "interrupted");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_column_types_are_respected() {
    let db = Db::Postgres(Postgres::start());
    db.run("CREATE DOMAIN code AS varchar(3); CREATE DOMAIN raw AS bytea").await;
    contract::keys(&db, "smallint", &["-32768", "32767"], &["32768"]).await;
    contract::keys(&db, "int GENERATED ALWAYS AS IDENTITY", &["1"], &["2147483648"]).await;
    contract::keys(&db, "code", &["abc", "äöü", "a", "a "], &["abcd", "abc "]).await;
    contract::keys(&db, "char(3)", &["abc", "a"], &["abcd", "a "]).await;
    contract::keys(&db, "raw", &["\0"], &[]).await;
    for (kind, good, bad) in
        [("jsonb", "[1]", "["), ("int", "1", "x"), ("code", "abc", "abcd"), ("int[]", "{1}", "1")]
    {
        let table = db.table(&format!("key text PRIMARY KEY, value {kind}")).await;
        put(&table, "k", good, 1).await.unwrap();
        assert_permanent(put(&table, "k", bad, 1).await, "");
        assert_eq!(get(&table, "k").await.unwrap(), good);
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_rights_are_checked() {
    let server = Postgres::start();
    server.sql(&format!("CREATE USER reader PASSWORD '{PASSWORD}'; CREATE SCHEMA shop AUTHORIZATION reader"));
    server.sql("CREATE TABLE shop.t (key text PRIMARY KEY, value text)");
    let open = |from, to| SqlTable::new(server.url().replace(from, to), "shop.t").unwrap();
    assert_permanent(open("@", "x@").check(WriteMode::Never).await, "password");
    let table = open("rumour:", "reader:");
    assert_permanent(table.check(WriteMode::Never).await, "grant");
    server.sql("GRANT SELECT ON shop.t TO reader");
    table.check(WriteMode::Never).await.unwrap();
    assert_permanent(table.check(WriteMode::Through).await, "grant");
    assert_transient(put(&table, "k", "v", 1).await, "grant");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_timeouts_and_outages_are_transient() {
    let server = Postgres::start();
    server.sql("CREATE TABLE t (key text PRIMARY KEY, value text)");
    let table = SqlTable::new(server.url(), "t").unwrap().time_limit(SHORT);
    put(&table, "k", "first", 1).await.unwrap();

    let other = connect(&server).await;
    other.batch_execute("BEGIN; SELECT FROM t FOR UPDATE").await.unwrap();
    assert_transient(put(&table, "k", "late", 1).await, "statement timeout");
    other.batch_execute("ROLLBACK").await.unwrap();
    assert_eq!(get(&table, "k").await.unwrap(), "first");

    server.stop();
    let (load, store, check) =
        tokio::join!(table.load(b"k"), put(&table, "k", "lost", 1), table.check(WriteMode::Through));
    for result in [load.map(drop), store, check] {
        assert_transient(result, "");
    }
    server.resume();
    put(&table, "k", "second", 1).await.unwrap();
    assert_eq!(server.sql("SELECT * FROM t"), "k|second");
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn postgres_errors_that_an_operator_can_fix_are_retryable() {
    let server = Postgres::start();
    server.sql(
        "CREATE TABLE parts (key integer PRIMARY KEY, value text) PARTITION BY RANGE (key);
         CREATE TABLE numbered (key integer PRIMARY KEY, value text, number smallserial);
         SELECT setval('numbered_number_seq', 32767)",
    );
    let open = |table| SqlTable::new(server.url(), table).unwrap();
    assert!(put(&open("parts"), "1", "v", 1).await.unwrap_err().is_conflict());
    assert_transient(put(&open("numbered"), "1", "v", 1).await, "maximum value");
}
