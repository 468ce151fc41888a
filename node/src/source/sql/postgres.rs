//! PostgreSQL: a batch is one statement over arrays. Keys are cast to their column's type, never the column, so its index is used.

use std::time::Duration;

use async_trait::async_trait;
use sqlx::postgres::{PgConnectOptions, PgPoolOptions, PgRow};
use sqlx::{AssertSqlSafe, ConnectOptions, Connection, PgPool, Row, query, query_as};
use tokio::time::timeout;
use url::Url;

use super::database::{Change, Database, Failure, Found};
use super::layout::{Column, Layout, Names, quote};
use super::spelling::Kind;
use crate::source::{SourceError, WriteStamp};

/// Every node has a pool for each table, and a server takes 100 connections by default.
const CONNECTIONS_MAX: u32 = 8;

/// Types are named without their domains and lengths: a cast to `varchar(3)` would cut silently what an assignment refuses.
const COLUMNS: &str = "
    WITH RECURSIVE base AS (
        SELECT attnum, atttypid AS type, atttypmod AS modifier, attnotnull AS is_not_null,
            atthasdef OR attidentity <> '' AS has_default
        FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attnum, typbasetype, typtypmod, is_not_null OR typnotnull, has_default OR typdefault IS NOT NULL
        FROM base JOIN pg_type ON oid = type WHERE typtype = 'd'
    )
    SELECT attname::text AS name, format_type(type, -1) AS type_name, modifier, is_not_null,
        -- 7 is BEFORE INSERT FOR EACH ROW.
        has_default OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND tgtype & 7 = 7) AS is_filled,
        EXISTS (
            SELECT FROM pg_index WHERE indrelid = attrelid AND indnkeyatts = 1 AND indkey[0] = attnum
                AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL
        ) AND NOT EXISTS (SELECT FROM pg_collation WHERE oid = attcollation AND NOT collisdeterministic) AS is_unique
    FROM base JOIN pg_attribute USING (attnum) JOIN pg_type ON oid = type
    WHERE attrelid = to_regclass($1) AND typtype <> 'd' ORDER BY attnum";

/// Those of a URL that sqlx knows. It logs all others with their values, which may be secrets.
const PARAMETERS: &str = "sslmode sslrootcert sslcert sslkey host hostaddr port dbname user password application_name options \
                          statement-cache-capacity";

pub(super) struct Postgres {
    pool: PgPool,
}

pub(super) fn parse(text: &str) -> Result<PgConnectOptions, SourceError> {
    // A bare `/`, `?` or `#` in a password moves its rest into parts of the URL that messages show.
    let is_whole = |url: &Url| {
        url.fragment().is_none()
            && !url.path().contains('@')
            && url.query_pairs().all(|(name, _)| PARAMETERS.split(' ').any(|known| known == name))
    };
    let options =
        Url::parse(text).ok().filter(is_whole).and_then(|url| PgConnectOptions::from_url(&url).ok());
    options.ok_or_else(|| {
        SourceError::permanent(format!(
            "write the URL like postgres://user:password@host:5432/database?sslmode=require, \
             with special characters percent-encoded and no parameters but these: {PARAMETERS}"
        ))
    })
}

impl Postgres {
    pub(super) fn new(options: &PgConnectOptions, limit: Duration) -> Self {
        let name = options.get_application_name().unwrap_or("rumour");
        let pool = PgPoolOptions::new()
            .max_connections(CONNECTIONS_MAX)
            .acquire_timeout(limit)
            // Not as an option of the start, which poolers refuse.
            .after_connect(move |connection, _| {
                let set = query("SELECT set_config('statement_timeout', $1, false)")
                    .bind(limit.as_millis().to_string());
                Box::pin(async move { set.execute(connection).await.map(drop) })
            })
            // The pool's own ping has no limit: connections to a vanished server would keep their places.
            .after_release(move |connection, _| {
                Box::pin(async move {
                    timeout(limit, connection.ping()).await.map_err(std::io::Error::from)??;
                    Ok(true)
                })
            })
            .connect_lazy_with(options.clone().application_name(name).disable_statement_logging());
        Self { pool }
    }

    /// Binds keys, values and stamps to `$1`, `$2` and `$3`.
    async fn write(&self, statement: String, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
        let keys: Vec<_> = changes.iter().map(|change| key_text(layout, change.key)).collect();
        let (values, stamps): (Vec<_>, Vec<_>) =
            changes.iter().map(|change| (change.value, &change.stamp[..])).unzip();
        let mut connection = self.pool.acquire().await?;
        let written = query(AssertSqlSafe(statement))
            .bind(keys)
            .bind(values)
            .bind(stamps)
            .execute(&mut *connection)
            .await;
        let written = written.map(drop).map_err(Failure::from);
        // After a failover it may lead to what is a standby now.
        if matches!(written, Err(Failure::Outage(_))) {
            connection.close_on_drop();
        }
        written
    }
}

#[async_trait]
impl Database for Postgres {
    async fn columns(&self, names: &Names) -> Result<Vec<Column>, Failure> {
        Ok(query(COLUMNS)
            .bind(names.quoted_table())
            .try_map(|row| column(&row))
            .fetch_all(&self.pool)
            .await?)
    }

    async fn select(&self, layout: &Layout, keys: &[&[u8]]) -> Result<Found, Failure> {
        let (table, key, value) = (&layout.table, as_bytes(&layout.key), as_bytes(&layout.value));
        let statement = format!("SELECT {key}, {value} FROM {table} AS t WHERE {}", has_key(layout));
        let keys: Vec<_> = keys.iter().map(|key| key_text(layout, key)).collect();
        let rows: Vec<(Vec<u8>, Option<Vec<u8>>)> =
            query_as(AssertSqlSafe(statement)).bind(keys).fetch_all(&self.pool).await?;
        Ok(rows.into_iter().filter_map(|(key, value)| Some((key, value?.into()))).collect())
    }

    async fn upsert(&self, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
        self.write(upsert_statement(layout), layout, changes).await
    }

    async fn delete(&self, layout: &Layout, changes: &[Change<'_>]) -> Result<(), Failure> {
        self.write(delete_statement(layout), layout, changes).await
    }

    async fn purge(&self, statement: &str, below: WriteStamp) -> Result<u64, Failure> {
        Ok(query(AssertSqlSafe(statement)).bind(&below.0[..]).execute(&self.pool).await?.rows_affected())
    }

    async fn rehearse_writes(&self, layout: &Layout) -> Result<(), Failure> {
        for statement in [upsert_statement(layout), delete_statement(layout)] {
            self.write(format!("EXPLAIN {statement}"), layout, &[]).await?;
        }
        Ok(())
    }
}

fn column(row: &PgRow) -> sqlx::Result<Column> {
    let type_name: String = row.try_get("type_name")?;
    // The modifier counts a header of four bytes, and is -1 without a length.
    let chars_max = usize::try_from(row.try_get::<i32, _>("modifier")? - 4).ok();
    let kind = match &*type_name {
        "bytea" => Kind::Bytes,
        "text" | "character varying" => Kind::Text { chars_max, is_padded: false },
        "bpchar" => Kind::Text { chars_max, is_padded: true },
        "smallint" => Kind::Integer { max: i16::MAX.into() },
        "integer" => Kind::Integer { max: i32::MAX.into() },
        "bigint" => Kind::Integer { max: i64::MAX },
        "uuid" => Kind::Uuid,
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

fn upsert_statement(layout: &Layout) -> String {
    let key = format!("k::{}", layout.key.type_name);
    let value = match layout.value.kind {
        Kind::Bytes => "v".into(),
        _ => format!("convert_from(v, 'UTF8')::{}", layout.value.type_name),
    };
    // Else a key that is GENERATED ALWAYS would bar even updates.
    let select = "OVERRIDING SYSTEM VALUE SELECT";
    layout.upsert_statement(select, [&key, &value, "s"], "FROM unnest($1, $2, $3) AS batch (k, v, s)")
}

fn delete_statement(layout: &Layout) -> String {
    format!("DELETE FROM {} AS t WHERE {}", layout.table, has_key(layout))
}

fn has_key(layout: &Layout) -> String {
    format!("t.{} = ANY ($1::{}[])", layout.key.name, layout.key.type_name)
}

fn as_bytes(Column { name, kind, .. }: &Column) -> String {
    match kind {
        Kind::Bytes => format!("t.{name}"),
        _ => format!("convert_to(t.{name}::text, 'UTF8')"),
    }
}

fn key_text(layout: &Layout, key: &[u8]) -> String {
    match layout.key.kind {
        Kind::Bytes => format!("\\x{}", hex::encode(key)),
        _ => String::from_utf8_lossy(key).into_owned(),
    }
}
