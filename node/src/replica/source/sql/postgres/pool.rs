//! Connections that are only ever used for whole transactions.
//!
//! A pooler such as PgBouncer may run each transaction in another server session. So nothing is sent outside a
//! transaction, statements are unnamed, results have built-in types that need no lookup, and settings are `LOCAL`.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;
use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::connection::Connection;
use super::settings::Settings;
use crate::base::lock_order::Mutex;
use crate::replica::source::sql::failure::Failure;

/// Maximum connections per pool. Every node has a pool for each table, and a server accepts 100 connections
/// by default.
const CONNECTIONS_MAX: usize = 8;

/// Age after which a connection is not reused. A firewall may have dropped it, or the host name may resolve
/// elsewhere by now.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(240);

/// How long a connection may take to open. A resolver usually gives each silent name server 5 s.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) type Arguments<'a> = [(&'a (dyn ToSql + Sync), Type)];

pub(in crate::replica::source::sql) struct Pool {
    settings: Settings,
    limit: Duration,
    begin: String,
    permits: Semaphore,
    /// Lets one connection go on opening after its caller has given up.
    late_opening: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<Connection>>>,
}

/// An open transaction. Dropping it, as a timeout does, closes its connection.
pub(super) struct Transaction<'a> {
    pool: &'a Pool,
    connection: Connection,
    _permit: SemaphorePermit<'a>,
}

impl Pool {
    pub(in crate::replica::source::sql) fn new(settings: &Settings, limit: Duration) -> Self {
        let limit_ms = limit.as_millis();
        // The second limit frees the row locks of a node that has vanished. The other settings decide which table a
        // name means and how values are spelled, and another client of a pooler may have changed them.
        let begin = format!(
            "BEGIN; SET LOCAL statement_timeout = {limit_ms};
             SET LOCAL idle_in_transaction_session_timeout = {limit_ms};
             SET LOCAL search_path TO DEFAULT; SET LOCAL IntervalStyle TO DEFAULT;
             SET LOCAL DateStyle = 'ISO, MDY'; SET LOCAL TimeZone = 'UTC'; SET LOCAL extra_float_digits = 2"
        );
        Self {
            settings: settings.clone(),
            limit,
            begin,
            permits: Semaphore::new(CONNECTIONS_MAX),
            late_opening: Arc::new(Semaphore::new(1)),
            idle: Arc::default(),
        }
    }

    pub(super) async fn begin(&self) -> Result<Transaction<'_>, Failure> {
        let begin = async {
            let permit = self.permits.acquire().await.map_err(|_| Failure::no_answer())?;
            loop {
                let idle = self.take_idle();
                let is_reused = idle.is_some();
                let connection = match idle {
                    Some(connection) => connection,
                    None => self.open().await?,
                };
                match connection.client.batch_execute(&self.begin).await {
                    Ok(()) => return Ok(Transaction { pool: self, connection, _permit: permit }),
                    // The server may have closed the connection while it was idle.
                    Err(_) if is_reused => {}
                    Err(error) => return Err(error.into()),
                }
            }
        };
        timeout(self.limit, begin).await.unwrap_or_else(|_| Err(Failure::no_answer()))
    }

    /// Runs one statement that changes nothing, in a transaction of its own.
    pub(super) async fn read(&self, statement: &str, arguments: &Arguments<'_>) -> Result<Vec<Row>, Failure> {
        let transaction = self.begin().await?;
        // Pipeline the statement and the COMMIT, in that order.
        let end = transaction.connection.client.batch_execute("COMMIT");
        let (rows, ended) = join(transaction.query(statement, arguments), end).await;
        if ended.is_ok() {
            transaction.release();
        }
        rows
    }

    /// Opens a connection. If the caller stops waiting, the next one gets it, because a new attempt would be as slow.
    async fn open(&self) -> Result<Connection, Failure> {
        let settings = self.settings.clone();
        let idle = Arc::clone(&self.idle);
        let late_opening = Arc::clone(&self.late_opening);
        let (mut opened, connection) = oneshot::channel();
        tokio::spawn(async move {
            let mut opening = pin!(timeout(OPEN_TIMEOUT, Connection::open(&settings)));
            tokio::select! {
                biased;
                () = opened.closed() => {}
                result = &mut opening => return drop(opened.send(result.unwrap_or_else(|_| Err(Failure::no_answer())))),
            }
            if let Ok(_permit) = late_opening.try_acquire()
                && let Ok(Ok(connection)) = opening.await
            {
                let mut idle = idle.lock();
                if idle.is_empty() {
                    idle.push(connection);
                }
            }
        });
        connection.await.unwrap_or_else(|_| Err(Failure::no_answer()))
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|connection| connection.opened_at.elapsed() < CONNECTION_AGE_MAX);
        idle.pop()
    }
}

impl Transaction<'_> {
    pub(super) async fn query(
        &self,
        statement: &str,
        arguments: &Arguments<'_>,
    ) -> Result<Vec<Row>, Failure> {
        Ok(self.connection.client.query_typed(statement, arguments).await?)
    }

    /// Commits if the work has succeeded, and rolls back otherwise.
    pub(super) async fn end<T>(self, work: Result<T, Failure>) -> Result<T, Failure> {
        let client = &self.connection.client;
        // The statement timeout does not cover the checks that COMMIT itself runs.
        let commit = "SET CONSTRAINTS ALL IMMEDIATE; COMMIT";
        let result = match work {
            Ok(value) => client.batch_execute(commit).await.map(|()| value).map_err(Failure::from),
            failed => failed,
        };
        let is_reusable = match &result {
            Ok(_) => true,
            // After a failover the server may have become a standby.
            Err(Failure::Outage(_)) => false,
            Err(_) => client.batch_execute("ROLLBACK").await.is_ok(),
        };
        if is_reusable {
            self.release();
        }
        result
    }

    fn release(self) {
        self.pool.idle.lock().push(self.connection);
    }
}
