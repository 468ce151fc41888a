//! One bad key or row affects neither its batch nor the source.

use super::*;

#[test]
#[ignore = "needs PostgreSQL"]
fn keys_and_rows_outside_the_encoding_are_missing_and_pause_nothing() {
    let (dir, database) = (TempDir::new(), Postgres::start());
    database.sql("CREATE DATABASE western ENCODING 'WIN1252' TEMPLATE template0");
    let url = database.url() + "?dbname=western";
    // Byte 0x81 is valid in this encoding and has no character in Unicode.
    database.sql_at(
        &url,
        r"CREATE TABLE k (key text PRIMARY KEY, value text);
          INSERT INTO k VALUES ('a', '1'), ('b', '2'), ('c', '3'), ('bad', E'\x81')",
    );
    configure(&dir, &url, &["k"], "write = 'through'");
    let node = alone(&dir).serve();
    let mut client = node.client();
    let values = vec![Reply::bulk("1"), Reply::Nil, Reply::Nil, Reply::bulk("2")];
    assert_eq!(client.say("MGET k:a k:ж k:bad k:b"), Reply::Many(values));
    assert_eq!(client.say("GET k:ж"), Reply::Nil);
    assert_eq!(client.say("GET k:c"), Reply::bulk("3"));
    assert_eq!(client.say("DEL k:a k:ж k:bad"), Reply::Number(1));
    assert_fails(&client.say("MSET k:d 4 k:ж 5 k:e ж"), "WIN1252");
    assert_eq!(database.sql_at(&url, "SELECT string_agg(key, ' ' ORDER BY key) FROM k"), "b c d");
}

#[test]
fn a_value_too_large_for_the_cache_pauses_nothing() {
    let dir = TempDir::new();
    let url = sqlite_url(&dir);
    sqlite(
        &url,
        "CREATE TABLE k (key text, value); INSERT INTO k VALUES ('a', 1), ('huge', zeroblob(9000000))",
    );
    configure(&dir, &url, &["k"], "");
    let node = alone(&dir).serve();
    let mut client = node.client();
    for _ in 0..2 {
        assert_fails(&client.say("GET k:huge"), "limit");
    }
    assert_eq!(client.say("GET k:a"), Reply::bulk("1"));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_row_that_raises_an_exception_pauses_nothing() {
    let (dir, database) = (TempDir::new(), Postgres::start());
    database.sql(
        "CREATE FUNCTION checked(key text) RETURNS text LANGUAGE plpgsql AS $$
         BEGIN IF key = 'bad' THEN RAISE 'bad row'; END IF; RETURN key; END $$;
         CREATE TABLE t (key text PRIMARY KEY); INSERT INTO t VALUES ('a'), ('bad');
         CREATE VIEW k AS SELECT key, checked(key) AS value FROM t",
    );
    configure(&dir, &database.url(), &["k"], "");
    let node = alone(&dir).serve();
    let mut client = node.client();
    for _ in 0..2 {
        assert_fails(&client.say("GET k:bad"), "bad row");
    }
    assert_eq!(client.say("GET k:a"), Reply::bulk("a"));
}
