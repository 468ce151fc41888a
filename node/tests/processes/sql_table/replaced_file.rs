//! A SQLite file that is replaced, removed or created again while a table is in use.

use std::fs;

use super::*;

async fn database(journal_mode: &str, value: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    let url = format!("sqlite:{}/db?mode=rwc", folder.path().display());
    let mut connection = SqliteConnection::connect(&url).await.unwrap();
    let statements = format!(
        "PRAGMA journal_mode = {journal_mode};
         CREATE TABLE t (key text PRIMARY KEY, value text); INSERT INTO t VALUES ('k', '{value}')"
    );
    raw_sql(AssertSqlSafe(statements)).execute(&mut connection).await.unwrap();
    connection.close().await.unwrap();
    folder
}

#[tokio::test]
async fn reads_and_writes_use_the_file_that_is_at_the_path() {
    for journal_mode in ["DELETE", "WAL"] {
        let folder = database(journal_mode, "first").await;
        let path = folder.path().join("db");
        let open = || SqlTable::new(format!("sqlite:{}", path.display()), "t").unwrap();
        let table = open();
        put(&table, "k", "changed", 1).await.unwrap();

        fs::rename(database(journal_mode, "second").await.path().join("db"), &path).unwrap();
        assert_eq!(get(&table, "k").await.unwrap(), "second");
        put(&table, "new", "written", 1).await.unwrap();
        assert_eq!(get(&open(), "new").await.unwrap(), "written");

        fs::remove_file(&path).unwrap();
        assert_transient(table.load(b"k").await, "path");
        assert_transient(put(&table, "k", "lost", 1).await, "path");

        fs::copy(database(journal_mode, "third").await.path().join("db"), &path).unwrap();
        assert_eq!((get(&table, "k").await.unwrap(), get(&table, "new").await), (bytes("third"), None));
    }
}
