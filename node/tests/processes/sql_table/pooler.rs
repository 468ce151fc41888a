//! Behind PgBouncer in transaction mode, consecutive transactions run in different server sessions.

use futures_util::future::join_all;

use super::*;

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn tables_behind_pgbouncer_share_no_session_state() {
    let server = Postgres::start();
    server.sql(
        "CREATE DOMAIN word AS text; CREATE TABLE a (key int PRIMARY KEY, value word);
         CREATE TABLE b (LIKE a INCLUDING ALL);
         CREATE SCHEMA other; CREATE TABLE other.a (LIKE a INCLUDING ALL);
         CREATE VIEW settings AS SELECT name AS key, setting AS value FROM pg_settings",
    );
    let pooler = server.pooler();
    let open = |name| SqlTable::new(pooler.url(), name).unwrap().time_limit(Duration::from_secs(20));

    // So far the pooler has one session, which all clients get.
    server.sql_at(&pooler.url(), "SET search_path = other");
    open("a").check(WriteMode::Through).await.unwrap();
    put(&open("a"), "0", "a", 1).await.unwrap();
    assert_eq!(get(&open("settings"), "statement_timeout").await.unwrap(), "20000");
    let left = "SELECT current_setting('statement_timeout'), count(*) FROM pg_prepared_statements";
    assert_eq!(server.sql_at(&pooler.url(), left), "0|0");
    assert_eq!(server.sql("SELECT count(*) FROM other.a"), "0");

    let client = async |number: usize| {
        let name = ["a", "b"][number % 2];
        let url = pooler.url();
        let table = SqlTable::new(url, name).unwrap();
        for key in (0..20).map(|key| (key * 3 + number / 2).to_string()) {
            put(&table, &key, name, 1).await.unwrap();
            delete(&table, format!("1000{key}"), 1).await;
            assert_permanent(put(&table, "x", name, 1).await, "integer");
            assert_eq!(get(&table, &key).await.unwrap(), name);
        }
    };
    join_all((0..6).map(client)).await;
    let rows = "SELECT value, count(*) FROM (TABLE a UNION ALL TABLE b) AS t GROUP BY 1 ORDER BY 1";
    assert_eq!(server.sql(rows), "a|60\nb|60");
}
