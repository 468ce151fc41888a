//! SQLite: a batch is one transaction, with a statement for each row.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::pool::PoolConnection;
use sqlx::sqlite::{SqliteArguments, SqliteConnectOptions, SqlitePoolOptions, SqliteRow};
use sqlx::{
    Arguments, AssertSqlSafe, ConnectOptions, Connection, Row, SqlitePool, query, query_scalar, query_with,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::database::{Change, Database, Failure, Found};
use super::layout::{Column, Layout, Names, quote};
use super::spelling::{Kind, as_text};
use crate::source::{SourceError, WriteStamp};

/// Each is a thread.
const CONNECTIONS_MAX: u32 = 4;

/// Steps of a statement between two looks at the clock. A rollback has fewer, so it is never interrupted.
const STEPS_UNWATCHED: i32 = 10_000;

/// A primary key without an index is the row id.
const COLUMNS: &str = r#"
    SELECT name, upper(type) AS type_name, "notnull" AS is_not_null,
        is_row_id OR hidden OR dflt_value IS NOT NULL AS is_filled,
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
    pool: SqlitePool,
    limit: Duration,
    /// SQLite has one writer at a time, and lets the others poll. Here they queue.
    writer: Mutex<()>,
}

pub(super) fn parse(url: &str) -> Result<SqliteConnectOptions, SourceError> {
    url.parse()
        .map_err(|_| SourceError::permanent("write the URL like sqlite:path/to/file or sqlite:file?mode=ro"))
}

impl Sqlite {
    pub(super) fn new(options: &SqliteConnectOptions, limit: Duration) -> Self {
        let pool = SqlitePoolOptions::new()
            .max_connections(CONNECTIONS_MAX)
            .acquire_timeout(limit)
            .connect_lazy_with(options.clone().busy_timeout(limit).disable_statement_logging());
        Self { pool, limit, writer: Mutex::new(()) }
    }

    /// One whose statements are interrupted once the time limit has passed.
    async fn connection(&self) -> sqlx::Result<PoolConnection<sqlx::Sqlite>> {
        let mut connection = self.pool.acquire().await?;
        let deadline = Instant::now() + self.limit;
        connection
            .lock_handle()
            .await?
            .set_progress_handler(STEPS_UNWATCHED, move || Instant::now() < deadline);
        Ok(connection)
    }

    async fn write(&self, statement: &str, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
        let _turn = self.writer.lock().await;
        let mut connection = self.connection().await?;
        let written = async {
            let mut transaction = connection.begin_with("BEGIN IMMEDIATE").await?;
            for change in changes {
                let arguments = arguments(layout, change).map_err(sqlx::Error::Encode)?;
                query_with(AssertSqlSafe(statement), arguments).execute(&mut *transaction).await?;
            }
            transaction.commit().await
        }
        .await;
        // After some errors SQLite has rolled back by itself, and sqlx would stay in its transaction for ever.
        if written.is_err() {
            connection.close_on_drop();
        }
        Ok(written?)
    }
}

#[async_trait]
impl Database for Sqlite {
    async fn columns(&self, names: &Names) -> Result<Vec<Column>, Failure> {
        let mut connection = self.connection().await?;
        // Reading the schema also makes the connection notice that it has changed.
        let encoding = query_scalar("SELECT CAST('a' AS BLOB) = x'61', count(*) FROM sqlite_schema");
        let is_utf8: bool = encoding.fetch_one(&mut *connection).await?;
        if !is_utf8 {
            return Err(Failure::Setup("the database is in UTF-16: dump it into one in UTF-8".into()));
        }
        let columns = query(COLUMNS).bind(&names.table).bind(names.schema.as_deref().unwrap_or("main"));
        Ok(columns.try_map(|row| column(&row)).fetch_all(&mut *connection).await?)
    }

    async fn select(&self, layout: &Layout, keys: &[&[u8]]) -> Result<Found, Failure> {
        let statement = format!("SELECT CAST(t.{} AS BLOB) {}", layout.value.name, from_row(layout));
        let (mut found, mut connection) = (Found::new(), self.connection().await?);
        for &key in keys {
            let select = query_scalar::<_, Option<Vec<u8>>>(AssertSqlSafe(&*statement)).bind(key);
            if let Some(value) = select.fetch_optional(&mut *connection).await?.flatten() {
                found.insert(key.into(), value.into());
            }
        }
        Ok(found)
    }

    async fn upsert(&self, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
        self.write(&upsert_statement(layout, "WHERE 1"), layout, changes).await
    }

    async fn delete(&self, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
        self.write(&format!("DELETE {}", from_row(layout)), layout, changes).await
    }

    async fn purge(&self, statement: &str, below: WriteStamp) -> Result<u64, Failure> {
        let _turn = self.writer.lock().await;
        let mut connection = self.connection().await?;
        Ok(query(AssertSqlSafe(statement))
            .bind(&below.0[..])
            .execute(&mut *connection)
            .await?
            .rows_affected())
    }

    async fn rehearse_writes(&self, layout: &Layout) -> Result<(), Failure> {
        self.write(
            &upsert_statement(layout, "WHERE 0"),
            layout,
            &[Change { key: &[], value: None, stamp: Vec::new() }],
        )
        .await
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
        is_filled: row.try_get("is_filled")?,
        is_unique: row.try_get("is_unique")?,
    })
}

/// Finds the row of the bytes `?1`. Any column may hold any type, so the index is asked for each, and the spelling decides.
fn from_row(layout: &Layout) -> String {
    let (table, key) = (&layout.table, &layout.key.name);
    format!(
        "FROM {table} AS t
         WHERE t.{key} IN (?1, CAST(?1 AS TEXT), CAST(?1 AS INTEGER)) AND CAST(t.{key} AS BLOB) = ?1"
    )
}

fn upsert_statement(layout: &Layout, condition: &str) -> String {
    // A row keeps the type of its key, or it would get a twin.
    let key = format!("coalesce((SELECT t.{} {}), ?2)", layout.key.name, from_row(layout));
    layout.upsert_statement("SELECT", [&key, "?3", "?4"], condition)
}

/// The key to look for, then key, value and stamp as they are to be stored.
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
