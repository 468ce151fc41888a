//! PostgreSQL: a batch is one transaction of statements over arrays. Keys are cast to their column's type, never the column, so its index is used.

use std::collections::BTreeSet;

use async_trait::async_trait;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

pub(super) use self::pool::Pool;
use self::pool::{Arguments, Transaction};
pub(super) use self::settings::Settings;
use super::database::{Change, Database, Found};
use super::failure::Failure;
use super::layout::{Column, Layout, Names, quote};
use super::spelling::Kind;
use crate::replica::source::WriteStamp;

mod connection;
mod pool;
mod settings;
mod tls;

/// The changes of a batch as rows of key, value and stamp.
const BATCH: &str = "unnest($1, $2, $3) AS batch (k, v, s)";

/// Query for a table's columns. Types are named without their domains and lengths, because a cast to
/// `varchar(3)` would silently truncate a value that an assignment refuses.
const COLUMNS: &str = "
    WITH RECURSIVE base AS (
        SELECT attnum, atttypid AS type, atttypmod AS modifier, attnotnull AS is_not_null
        FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attnum, typbasetype, typtypmod, is_not_null OR typnotnull
        FROM base JOIN pg_type ON oid = type WHERE typtype = 'd'
    )
    SELECT attname::text AS name, format_type(type, -1) AS type_name, modifier, is_not_null,
        EXISTS (SELECT FROM pg_constraint WHERE confrelid = attrelid AND attnum = ANY (confkey))
            -- 16 is the bit for UPDATE.
            OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND tgtype & 16 <> 0 AND NOT tgisinternal)
            OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = attrelid) AS is_watched,
        EXISTS (
            SELECT FROM pg_index WHERE indrelid = attrelid AND indnkeyatts = 1 AND indkey[0] = attnum
                AND indisunique AND indisvalid AND indimmediate AND indpred IS NULL
        ) AND NOT EXISTS (SELECT FROM pg_collation WHERE oid = attcollation AND NOT collisdeterministic) AS is_unique
    FROM base JOIN pg_attribute USING (attnum) JOIN pg_type ON oid = type
    WHERE attrelid = to_regclass($1) AND typtype <> 'd' ORDER BY attnum";

#[async_trait]
impl Database for Pool {
    async fn columns(&self, names: &Names) -> Result<Vec<Column>, Failure> {
        self.read(COLUMNS, &[(&names.quoted_table(), Type::TEXT)]).await?.iter().map(column).collect()
    }

    async fn select(&self, layout: &Layout, keys: &[&[u8]]) -> Result<Found, Failure> {
        let key = as_bytes(&layout.key);
        let value = as_bytes(&layout.value);
        let statement = format!("SELECT {key}, {value} {}", from_rows(layout));
        let keys = key_texts(layout, keys.iter().copied());
        let rows = self.read(&statement, &[(&keys, Type::TEXT_ARRAY)]).await?;
        let found = |row: &Row| Ok((row.try_get(0)?, row.try_get::<_, Option<Vec<u8>>>(1)?.map(Into::into)));
        rows.iter().map(found).collect()
    }

    async fn upsert(
        &self,
        layout: &Layout,
        changes: &[Change<'_>],
        clear_first: bool,
    ) -> Result<(), Failure> {
        let transaction = self.begin().await?;
        let written = upsert(&transaction, layout, changes, clear_first).await;
        transaction.end(written).await
    }

    async fn delete(
        &self,
        layout: &Layout,
        keys: &[&[u8]],
        below: Option<WriteStamp>,
    ) -> Result<usize, Failure> {
        let condition = below.map_or_else(|| "TRUE".into(), |_| layout.is_marker_below("$2"));
        let statement = format!("DELETE {} AND {condition} RETURNING TRUE", from_rows(layout));
        let keys = key_texts(layout, keys.iter().copied());
        let below = below.map(|below| below.0.to_vec());
        let transaction = self.begin().await?;
        let deleted =
            transaction.query(&statement, &[(&keys, Type::TEXT_ARRAY), (&below, Type::BYTEA)]).await;
        Ok(transaction.end(deleted).await?.len())
    }

    async fn markers(
        &self,
        layout: &Layout,
        below: WriteStamp,
        skip: usize,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let statement = format!("SELECT {} {}", as_bytes(&layout.key), layout.marker_page(skip));
        keys_of(&self.read(&statement, &[(&&below.0[..], Type::BYTEA)]).await?)
    }

    async fn dry_run_writes(&self, layout: &Layout) -> Result<(), Failure> {
        let transaction = self.begin().await?;
        let explained = async {
            for statement in [insert_statement(layout), format!("DELETE {}", from_rows(layout))] {
                run(&transaction, &format!("EXPLAIN {statement}"), layout, &[]).await?;
            }
            Ok(())
        };
        let explained = explained.await;
        transaction.end(explained).await
    }
}

async fn upsert(
    transaction: &Transaction<'_>,
    layout: &Layout,
    changes: &[Change<'_>],
    clear_first: bool,
) -> Result<(), Failure> {
    // A locked row cannot be deleted before its update, and batches that lock in the same order do not
    // deadlock.
    let key = &layout.key;
    let rows = from_rows(layout);
    let lock = format!("SELECT {} {rows} ORDER BY t.{} FOR NO KEY UPDATE", as_bytes(key), key.name);
    let keys = key_texts(layout, changes.iter().map(|change| change.key));
    let locked: BTreeSet<Vec<u8>> = keys_of(&transaction.query(&lock, &[(&keys, Type::TEXT_ARRAY)]).await?)?;
    let (present, missing): (Vec<_>, Vec<_>) = changes.iter().partition(|change| locked.contains(change.key));
    if !present.is_empty() {
        if clear_first {
            let clear = update_statement(layout, &format!("SET {} = NULL", layout.value.name));
            run(transaction, &clear, layout, &present).await?;
        }
        let update = update_statement(layout, &layout.set(&new_value(layout), "batch.s"));
        run(transaction, &update, layout, &present).await?;
    }
    if !missing.is_empty() {
        run(transaction, &insert_statement(layout), layout, &missing).await?;
    }
    Ok(())
}

/// Runs a statement over [`BATCH`].
async fn run(
    transaction: &Transaction<'_>,
    statement: &str,
    layout: &Layout,
    changes: &[&Change<'_>],
) -> Result<(), Failure> {
    let keys = key_texts(layout, changes.iter().map(|change| change.key));
    let (values, stamps): (Vec<_>, Vec<_>) =
        changes.iter().map(|change| (change.value, &change.stamp[..])).unzip();
    let arguments: &Arguments<'_> =
        &[(&keys, Type::TEXT_ARRAY), (&values, Type::BYTEA_ARRAY), (&stamps, Type::BYTEA_ARRAY)];
    transaction.query(statement, arguments).await.map(drop)
}

fn keys_of<Keys: FromIterator<Vec<u8>>>(rows: &[Row]) -> Result<Keys, Failure> {
    rows.iter().map(|row| Ok(row.try_get::<_, Vec<u8>>(0)?)).collect()
}

fn column(row: &Row) -> Result<Column, Failure> {
    let type_name: String = row.try_get("type_name")?;
    // The modifier counts a header of four bytes, and is -1 without a length.
    let chars_max = usize::try_from(row.try_get::<_, i32>("modifier")? - 4).ok();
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
        is_watched: row.try_get("is_watched")?,
        is_unique: row.try_get("is_unique")?,
    })
}

fn new_key(layout: &Layout) -> String {
    format!("batch.k::{}", layout.key.type_name)
}

fn new_value(layout: &Layout) -> String {
    match layout.value.kind {
        Kind::Bytes => "batch.v".into(),
        _ => format!("convert_from(batch.v, 'UTF8')::{}", layout.value.type_name),
    }
}

fn update_statement(layout: &Layout, set: &str) -> String {
    let table = &layout.table;
    let key = &layout.key.name;
    let is_older = layout.is_older_than("batch.s");
    format!("UPDATE {table} AS t {set} FROM {BATCH} WHERE t.{key} = {} AND {is_older}", new_key(layout))
}

/// Returns the `INSERT` statement. If another writer inserts the same key concurrently, the stamps decide.
fn insert_statement(layout: &Layout) -> String {
    // Without the override, a key that is GENERATED ALWAYS could not be inserted.
    let insert =
        layout.insert("OVERRIDING SYSTEM VALUE SELECT", [&new_key(layout), &new_value(layout), "batch.s"]);
    let stamp = format!("excluded.{}", layout.stamp.as_ref().map_or("", |stamp| &stamp.name));
    let set = layout.set(&format!("excluded.{}", layout.value.name), &stamp);
    let key = &layout.key.name;
    let is_older = layout.is_older_than(&stamp);
    format!("{insert} FROM {BATCH} ON CONFLICT ({key}) DO UPDATE {set} WHERE {is_older}")
}

/// Returns the `FROM` and `WHERE` clauses that match the keys in `$1`.
fn from_rows(layout: &Layout) -> String {
    format!("FROM {} AS t WHERE t.{} = ANY ($1::{}[])", layout.table, layout.key.name, layout.key.type_name)
}

fn as_bytes(Column { name, kind, .. }: &Column) -> String {
    match kind {
        Kind::Bytes => format!("t.{name}"),
        _ => format!("convert_to(t.{name}::text, 'UTF8')"),
    }
}

fn key_texts<'a>(layout: &Layout, keys: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
    let text = |key| match layout.key.kind {
        Kind::Bytes => format!("\\x{}", hex::encode(key)),
        _ => String::from_utf8_lossy(key).into_owned(),
    };
    keys.map(text).collect()
}
