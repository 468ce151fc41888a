//! A source that keeps each value in a row. This module holds the logic common to all databases; their SQL is
//! in `postgres` and `sqlite`.

use std::fmt;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use sqlx::sqlite::SqliteConnectOptions;
use tokio::time::{Instant, timeout};

use self::database::{Change, Database};
use self::failure::Failure;
use self::layout::{Layout, Names};
use super::{BackingStore, BatchResult, Delete, SourceError, Write, WriteMode, WriteStamp};
use crate::base::counters::Counter;
use crate::base::lock_order::Mutex;

mod batches;
mod database;
mod failure;
mod layout;
mod postgres;
mod spelling;
mod sqlite;

/// How long a table's layout is cached. Tables are migrated while nodes run, and not every change makes a
/// statement fail.
const LAYOUT_AGE_MAX: Duration = Duration::from_secs(1);

/// A table of PostgreSQL or SQLite as a source, or a view if it is only read. Feature `sql`.
///
/// **Keys** may be text, integers, UUIDs or bytes. A row has one key: `7` and not `007`, a UUID in lower case with hyphens. Any
/// other spelling is absent, and writing it is a permanent error. To be written, the key column must be unique. A write
/// updates the row, and inserts one only if there is none: then the other columns need a default or must allow `NULL`. A delete
/// removes the whole row. New keys do not advance a sequence.
///
/// **Values** of `bytea` or `BLOB` pass unchanged, and all others as text, which the database may normalize
/// (`jsonb`, numbers). `NULL` is absent, and so is a row that the database cannot convert. A value that its
/// type or a `CHECK` refuses is a permanent error. A violated foreign key, unique index or `NOT NULL` is a
/// [conflict](SourceError::conflict), and so is a `CHECK` in a table with further columns. All other errors
/// are transient once the node runs, including errors that a trigger raises, since they may affect every
/// write.
///
/// Connections are made when needed, also after an outage: up to 8 to PostgreSQL, 4 to SQLite. They keep no session state, so a
/// pooler in transaction mode works, and a SQLite file may be replaced while nothing writes to it.
///
/// ```
/// use rumour::source::SqlTable;
///
/// // CREATE TABLE shop.carts (id bigint PRIMARY KEY, items jsonb, stamp bytea)
/// let carts = SqlTable::new("postgres://app:secret@db.example/main", "shop.carts")?
///     .key_column("id")
///     .value_column("items")
///     .stamp_column("stamp");
/// # Ok::<(), rumour::source::SourceError>(())
/// ```
pub struct SqlTable {
    address: Address,
    names: Names,
    time_limit: Duration,
    /// Created on first use, when the time limit is known.
    database: OnceLock<Box<dyn Database>>,
    layout: Mutex<Option<(Instant, Arc<Layout>)>>,
    unreadable: Counter,
    /// Delete markers that the purge in progress has had to keep.
    kept_markers: AtomicUsize,
}

enum Address {
    Postgres(Box<postgres::Settings>),
    Sqlite(Box<SqliteConnectOptions>),
}

impl SqlTable {
    /// Creates a source from a URL (`postgres://user:password@host/database` or `sqlite:path/to/file`) and a
    /// table name (`table` or `schema.table`). It does not connect yet.
    ///
    /// Pass all names without quotes, in the letter case that the database stores. For PostgreSQL, `sslmode`,
    /// `sslrootcert` and variables like `PGPASSWORD` have the same meaning as in libpq.
    ///
    /// # Errors
    /// Returns a permanent error if the URL, a `PG*` variable or the table's name is malformed or not
    /// supported.
    pub fn new(url: impl AsRef<str>, table: impl AsRef<str>) -> Result<Self, SourceError> {
        let url = url.as_ref();
        let address = match url.split_once(':') {
            Some(("postgres" | "postgresql", _)) => Address::Postgres(postgres::Settings::parse(url)?.into()),
            Some(("sqlite", _)) => Address::Sqlite(sqlite::parse(url)?.into()),
            _ => return Err(SourceError::permanent("begin the database's URL with postgres:// or sqlite:")),
        };
        let names = Names::of(table.as_ref())?;
        Ok(Self {
            address,
            names,
            time_limit: Duration::from_secs(5),
            database: OnceLock::new(),
            layout: Mutex::default(),
            unreadable: Counter::default(),
            kept_markers: AtomicUsize::new(0),
        })
    }

    /// Sets the name of the key column. Default `key`.
    #[must_use]
    pub fn key_column(mut self, name: impl Into<String>) -> Self {
        self.names.key = name.into();
        self.afresh()
    }

    /// Sets the name of the value column. Default `value`.
    #[must_use]
    pub fn value_column(mut self, name: impl Into<String>) -> Self {
        self.names.value = name.into();
        self.afresh()
    }

    /// Sets the `bytea` or `BLOB` column for stamps, which [`WriteMode::Behind`] requires. There is none by
    /// default.
    ///
    /// A row then accepts only writes with a higher stamp; `NULL` is the lowest. A delete sets the value to
    /// `NULL`, and [`purge`](BackingStore::purge) removes the row later. To keep that from scanning a large
    /// table, add an index: `CREATE INDEX deleted ON the_table (stamp) WHERE value IS NULL`.
    #[must_use]
    pub fn stamp_column(mut self, name: impl Into<String>) -> Self {
        self.names.stamp = Some(name.into());
        self.afresh()
    }

    /// Sets how long to wait for a connection, and how long the database lets a statement run. Default 5 s,
    /// clamped between 1 ms and a day. A call fails after at most twice this time. Choose no more than the
    /// namespace's `load_within`.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.time_limit = limit.clamp(Duration::from_millis(1), Duration::from_hours(24));
        self.afresh()
    }

    fn afresh(self) -> Self {
        Self { database: OnceLock::new(), layout: Mutex::default(), ..self }
    }

    fn database(&self) -> &dyn Database {
        &**self.database.get_or_init(|| match &self.address {
            Address::Postgres(options) => Box::new(postgres::Pool::new(options, self.time_limit)),
            Address::Sqlite(options) => Box::new(sqlite::Sqlite::new(options, self.time_limit)),
        })
    }

    async fn layout(&self) -> Result<Arc<Layout>, Failure> {
        if let Some((read_at, layout)) = &*self.layout.lock()
            && read_at.elapsed() < LAYOUT_AGE_MAX
        {
            return Ok(Arc::clone(layout));
        }
        self.read_layout().await
    }

    async fn read_layout(&self) -> Result<Arc<Layout>, Failure> {
        let layout = Arc::new(Layout::new(&self.names, &self.database().columns(&self.names).await?)?);
        *self.layout.lock() = Some((Instant::now(), Arc::clone(&layout)));
        Ok(layout)
    }

    async fn select(&self, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, SourceError> {
        let select = self.in_time(async {
            let layout = self.layout().await?;
            let possible: Vec<_> = keys.iter().copied().filter(|key| layout.key.kind.spells(key)).collect();
            let skip = |key: &[u8], failure: &Failure| self.report_unreadable(key, failure);
            let found = batches::select(self.database(), &layout, &possible, skip).await?;
            Ok(keys.iter().map(|key| found.get(*key).cloned().flatten()).collect())
        });
        select.await.map_err(|failure| match failure {
            // After a permanent error the node splits the batch, and does not pause the source.
            Failure::Raised(_) => self.permanent(failure),
            _ => self.transient(failure),
        })
    }

    /// Logs one line each time that the count doubles, because clients choose the keys.
    fn report_unreadable(&self, key: &[u8], error: &Failure) {
        self.unreadable.add(1);
        let so_far = self.unreadable.get();
        if so_far.is_power_of_two() {
            let table = self.names.quoted_table();
            let key = key.escape_ascii();
            tracing::warn!(
                table,
                %key,
                %error,
                so_far,
                "a key is treated as missing because its row cannot be read"
            );
        }
    }

    async fn change(&self, changes: Vec<Change<'_>>) -> BatchResult {
        let change = self.in_time(async {
            let layout = self.layout().await?;
            // Without this check, a node that started during an outage would drop writes because of a
            // misconfigured table.
            layout.check_writable()?;
            let mut results = Vec::new();
            let mut taken = Vec::new();
            for change in changes {
                let result = change.value.map_or(Ok(()), |value| layout.check_row(change.key, value));
                if result.is_ok() && layout.key.kind.spells(change.key) {
                    taken.push(change);
                }
                results.push(result.map_err(|failure| self.permanent(failure)));
            }
            // Batches that insert rows in the same order do not deadlock.
            taken.sort_unstable_by_key(|change| change.key);
            batches::write(self.database(), &layout, &taken).await?;
            Ok(results)
        });
        change.await.map_err(|failure| match failure {
            Failure::Data(_) | Failure::Check(_) => self.permanent(failure),
            Failure::Conflict(_) | Failure::Duplicate(_) => {
                SourceError::conflict(self.table_error_message(failure))
            }
            _ => self.transient(failure),
        })
    }

    /// Applies a client-side timeout, because a server that is gone enforces no limit.
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        timeout(self.time_limit * 2, work).await.unwrap_or_else(|_| Err(Failure::no_answer()))
    }

    fn table_error_message(&self, reason: impl fmt::Display) -> String {
        format!("table {}: {reason}", self.names.quoted_table())
    }

    fn permanent(&self, reason: impl fmt::Display) -> SourceError {
        SourceError::permanent(self.table_error_message(reason))
    }

    fn transient(&self, reason: impl fmt::Display) -> SourceError {
        SourceError::transient(self.table_error_message(reason))
    }
}

#[async_trait]
impl BackingStore for SqlTable {
    async fn load(&self, key: &[u8]) -> Result<Option<Bytes>, SourceError> {
        Ok(self.select(&[key]).await?.pop().flatten())
    }

    async fn load_many(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, SourceError> {
        let keys: Vec<_> = keys.iter().map(Bytes::as_ref).collect();
        self.select(&keys).await
    }

    async fn store_many(&self, writes: &[Write]) -> BatchResult {
        self.change(writes.iter().map(Change::from).collect()).await
    }

    async fn remove_many(&self, deletes: &[Delete]) -> BatchResult {
        self.change(deletes.iter().map(Change::from).collect()).await
    }

    async fn purge(&self, below: WriteStamp) -> Result<(), SourceError> {
        if self.names.stamp.is_none() {
            return Ok(());
        }
        let purge = self.in_time(async {
            let layout = self.layout().await?;
            batches::purge(self.database(), &layout, below, &self.kept_markers).await
        });
        purge.await.map_err(|failure| self.transient(failure))
    }

    async fn check(&self, mode: WriteMode) -> Result<(), SourceError> {
        if mode == WriteMode::Behind && self.names.stamp.is_none() {
            return Err(self.permanent("write-behind needs a stamp column: add one of bytea or BLOB and name it, or use write-through"));
        }
        let check = self.in_time(async {
            let layout = self.read_layout().await?;
            self.database().select(&layout, &[]).await?;
            if mode != WriteMode::Never {
                layout.check_writable()?;
                self.database().dry_run_writes(&layout).await?;
            }
            Ok(())
        });
        check.await.map_err(|failure| match failure {
            Failure::Outage(_) | Failure::Contention(_) | Failure::Raised(_) => self.transient(failure),
            _ => self.permanent(failure),
        })
    }
}

impl fmt::Debug for SqlTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The address holds the password.
        f.debug_struct("SqlTable")
            .field("names", &self.names)
            .field("time_limit", &self.time_limit)
            .finish_non_exhaustive()
    }
}
