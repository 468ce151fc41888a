//! SQLite: a batch is one transaction, with statements for each row.
//!
//! Every call opens the file anew. An open connection would keep using a file that was replaced or removed, and would
//! keep its write-ahead log at the path, where SQLite applies it to the new file.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::sqlite::{SqliteArguments, SqliteConnectOptions, SqliteRow};
use sqlx::{
    Arguments, AssertSqlSafe, ConnectOptions, Connection, Row, SqliteConnection, query, query_scalar,
    query_with,
};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use super::database::{Change, Database, Found};
use super::failure::Failure;
use super::layout::{Column, Layout, Names, quote};
use super::spelling::{Kind, as_text};
use crate::replica::source::{SourceError, WriteStamp};

/// Maximum number of open connections. Each uses a thread.
const CONNECTIONS_MAX: usize = 4;

/// Number of steps of a statement between two deadline checks. A rollback has fewer, so it is never
/// interrupted.
const DEADLINE_CHECK_STEPS: i32 = 10_000;

/// Query for a table's columns. A primary key without an index is the row id.
const COLUMNS: &str = r#"
    SELECT name, upper(type) AS type_name, "notnull" AS is_not_null,
        EXISTS (
            SELECT 1 FROM sqlite_schema AS other, pragma_foreign_key_list(other.name) AS reference
            WHERE other.type = 'table' AND reference."table" = ?1 COLLATE NOCASE
                AND coalesce(reference."to" = c.name COLLATE NOCASE, c.pk)
        ) OR EXISTS (
            SELECT 1 FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE
        ) AS is_watched,
        is_row_id OR EXISTS (
            SELECT 1 FROM pragma_index_list(?1, ?2) AS i, pragma_index_xinfo(i.name, ?2) AS part
            WHERE i."unique" AND NOT i.partial AND part.key AND part.cid = c.cid AND upper(part.coll) = 'BINARY'
                AND (SELECT count(*) FROM pragma_index_info(i.name, ?2)) = 1
        ) AS is_unique
    FROM (
        SELECT *, pk AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?1, ?2) WHERE origin = 'pk') AS is_row_id
        FROM pragma_table_xinfo(?1, ?2)
    ) AS c"#;

pub(super) struct Sqlite {
    options: SqliteConnectOptions,
    permits: Semaphore,
    limit: Duration,
    /// Queues this process's writers. SQLite allows one writer at a time and would make the others poll.
    writer: Mutex<()>,
}

pub(super) fn parse(url: &str) -> Result<SqliteConnectOptions, SourceError> {
    url.parse()
        .map_err(|_| SourceError::permanent("write the URL like sqlite:path/to/file or sqlite:file?mode=ro"))
}

/// A connection for one call.
struct Session<'a> {
    connection: SqliteConnection,
    _permit: SemaphorePermit<'a>,
}

impl Session<'_> {
    /// Rolls back what is not committed, and returns once the file is closed.
    async fn close<T>(self, result: Result<T, Failure>) -> Result<T, Failure> {
        let _ = self.connection.close().await;
        result
    }
}

impl Sqlite {
    pub(super) fn new(options: &SqliteConnectOptions, limit: Duration) -> Self {
        let options = options.clone().busy_timeout(limit).disable_statement_logging();
        Self { options, permits: Semaphore::new(CONNECTIONS_MAX), limit, writer: Mutex::new(()) }
    }

    /// Opens a connection whose statements are interrupted once the time limit has passed.
    async fn open(&self) -> Result<Session<'_>, Failure> {
        let permit = self.permits.acquire().await.map_err(|_| Failure::no_answer())?;
        let mut connection = self.options.connect().await?;
        let deadline = Instant::now() + self.limit;
        connection
            .lock_handle()
            .await?
            .set_progress_handler(DEADLINE_CHECK_STEPS, move || Instant::now() < deadline);
        Ok(Session { connection, _permit: permit })
    }

    /// Runs each statement for all changes, in one transaction. Returns how many rows were changed.
    async fn write(
        &self,
        statements: &[String],
        layout: &Layout,
        changes: &[Change<'_>],
    ) -> Result<usize, Failure> {
        let _turn = self.writer.lock().await;
        let file = self.file_identity();
        let mut session = self.open().await?;
        let written = async {
            let mut transaction = session.connection.begin_with("BEGIN IMMEDIATE").await?;
            let mut rows = 0;
            for statement in statements {
                for change in changes {
                    let arguments = arguments(layout, change).map_err(sqlx::Error::Encode)?;
                    let done = query_with(AssertSqlSafe(&**statement), arguments).execute(&mut *transaction);
                    rows += done.await?.rows_affected() as usize;
                }
            }
            transaction.commit().await?;
            Ok(rows)
        }
        .await;
        let written = session.close(written).await;
        if self.file_identity() != file {
            return Err(Failure::Outage("the file was replaced during a write".into()));
        }
        written
    }

    #[cfg(unix)]
    fn file_identity(&self) -> Option<(u64, u64)> {
        use std::os::unix::fs::MetadataExt;
        self.options.get_filename().metadata().ok().map(|file| (file.dev(), file.ino()))
    }

    /// Other systems do not let an open file be replaced.
    #[cfg(not(unix))]
    fn file_identity(&self) -> Option<(u64, u64)> {
        None
    }
}

#[async_trait]
impl Database for Sqlite {
    async fn columns(&self, names: &Names) -> Result<Vec<Column>, Failure> {
        let mut session = self.open().await?;
        let columns = async {
            let encoding = query_scalar("SELECT CAST('a' AS BLOB) = x'61', count(*) FROM sqlite_schema");
            let is_utf8: bool = encoding.fetch_one(&mut session.connection).await?;
            if !is_utf8 {
                return Err(Failure::Setup("the database is in UTF-16: dump it into one in UTF-8".into()));
            }
            let columns = query(COLUMNS).bind(&names.table).bind(names.schema.as_deref().unwrap_or("main"));
            Ok(columns.try_map(|row| column(&row)).fetch_all(&mut session.connection).await?)
        }
        .await;
        session.close(columns).await
    }

    async fn select(&self, layout: &Layout, keys: &[&[u8]]) -> Result<Found, Failure> {
        let statement = format!("SELECT CAST(t.{} AS BLOB) {}", layout.value.name, from_row(layout));
        let mut session = self.open().await?;
        let found = async {
            let mut found = Found::new();
            for &key in keys {
                let select = query_scalar::<_, Option<Vec<u8>>>(AssertSqlSafe(&*statement)).bind(key);
                if let Some(value) = select.fetch_optional(&mut session.connection).await? {
                    found.insert(key.into(), value.map(Into::into));
                }
            }
            Ok(found)
        }
        .await;
        session.close(found).await
    }

    async fn upsert(
        &self,
        layout: &Layout,
        changes: &[Change<'_>],
        clear_first: bool,
    ) -> Result<(), Failure> {
        let clear =
            clear_first.then(|| update_statement(layout, &format!("SET {} = NULL", layout.value.name)));
        let write = [update_statement(layout, &layout.set("?3", "?4")), insert_statement(layout)];
        let statements: Vec<_> = clear.into_iter().chain(write).collect();
        self.write(&statements, layout, changes).await.map(drop)
    }

    async fn delete(
        &self,
        layout: &Layout,
        keys: &[&[u8]],
        below: Option<WriteStamp>,
    ) -> Result<usize, Failure> {
        let condition = below.map_or_else(|| "TRUE".into(), |_| layout.is_marker_below("?4"));
        let stamp = below.map_or_default(|below| below.0.to_vec());
        let changes: Vec<_> =
            keys.iter().map(|key| Change { key, value: None, stamp: stamp.clone() }).collect();
        self.write(&[format!("DELETE {} AND {condition}", from_row(layout))], layout, &changes).await
    }

    async fn markers(
        &self,
        layout: &Layout,
        below: WriteStamp,
        skip: usize,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let statement = format!("SELECT CAST(t.{} AS BLOB) {}", layout.key.name, layout.marker_page(skip));
        let mut session = self.open().await?;
        let keys = query_scalar(AssertSqlSafe(statement))
            .bind(&below.0[..])
            .fetch_all(&mut session.connection)
            .await;
        session.close(keys.map_err(Failure::from)).await
    }

    async fn dry_run_writes(&self, layout: &Layout) -> Result<(), Failure> {
        let statements = [update_statement(layout, &layout.set("?3", "?4")), insert_statement(layout)];
        let nothing = Change { key: &[], value: None, stamp: Vec::new() };
        self.write(&statements.map(|statement| statement + " AND FALSE"), layout, &[nothing]).await.map(drop)
    }
}

fn column(row: &SqliteRow) -> sqlx::Result<Column> {
    let type_name: String = row.try_get("type_name")?;
    // In the order of SQLite's rules of affinity.
    let kind = match &*type_name {
        name if name.contains("INT") => Kind::Integer { max: i64::MAX },
        name if ["CHAR", "CLOB", "TEXT"].iter().any(|part| name.contains(part)) => {
            Kind::Text { chars_max: None, is_padded: false }
        }
        name if name.contains("BLOB") || name == "BYTEA" => Kind::Bytes,
        "" => Kind::Any,
        "UUID" => Kind::Uuid,
        _ => Kind::Other,
    };
    Ok(Column {
        name: quote(row.try_get("name")?),
        type_name,
        kind,
        is_not_null: row.try_get("is_not_null")?,
        is_watched: row.try_get("is_watched")?,
        is_unique: row.try_get("is_unique")?,
    })
}

/// Returns the condition that matches the row of the key `?1`. Any column may hold any type, so the index is
/// searched for each type, and the exact bytes decide.
fn has_key(layout: &Layout) -> String {
    let key = &layout.key.name;
    format!("t.{key} IN (?1, CAST(?1 AS TEXT), CAST(?1 AS INTEGER)) AND CAST(t.{key} AS BLOB) = ?1")
}

fn from_row(layout: &Layout) -> String {
    format!("FROM {} AS t WHERE {}", layout.table, has_key(layout))
}

fn update_statement(layout: &Layout, set: &str) -> String {
    format!("UPDATE {} AS t {set} WHERE {} AND {}", layout.table, has_key(layout), layout.is_older_than("?4"))
}

fn insert_statement(layout: &Layout) -> String {
    format!(
        "{} WHERE NOT EXISTS (SELECT 1 {})",
        layout.insert("SELECT", ["?2", "?3", "?4"]),
        from_row(layout)
    )
}

/// Returns the statement arguments: the key to look for, then the key, value and stamp to store.
fn arguments(layout: &Layout, change: &Change<'_>) -> Result<SqliteArguments, sqlx::error::BoxDynError> {
    let mut arguments = SqliteArguments::default();
    arguments.add(change.key)?;
    for (column, bytes) in [(&layout.key, Some(change.key)), (&layout.value, change.value)] {
        match bytes.filter(|_| column.kind != Kind::Bytes).and_then(as_text) {
            Some(text) => arguments.add(text)?,
            None => arguments.add(bytes)?,
        }
    }
    arguments.add(&change.stamp[..])?;
    Ok(arguments)
}
