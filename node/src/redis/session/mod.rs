//! The state of one connection, as far as commands may use it.

mod identity;
mod key_search;
mod long_change;
mod tracking;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

pub(crate) use key_search::{KeySearch, Matches, SCAN_COUNT_LIMIT, keys_from, write_keys, write_page};
pub(crate) use long_change::{LongChange, RemovedElements, finish_long_change};
pub(crate) use tracking::{INVALIDATIONS, Tracking, TrackingMode};

use crate::counters::Lookups;
use crate::engine::{Built, Engine, KeyChange, Levels, LoadTurn};
use crate::invalidations::Scope;
use crate::loads::{Keep, Outcome};
use crate::redis::acl::User;
use crate::redis::protocol::{CommandError, Protocol, Reply};
use crate::redis::server_state::{Client, ServerState, TrackingDetails};
use long_change::FIRST_STEP;

/// A reply that the command leaves to the connection, because it takes long or has to wait. Other connections are served meanwhile.
#[derive(Debug)]
pub(crate) enum DeferredReply {
    /// `WAIT` replies how many other members hold what was written.
    Members {
        /// How many members it waits for.
        members: usize,
        /// For how long it waits at most. `None`: for ever.
        timeout: Option<Duration>,
    },
    /// `SCAN`, `KEYS` and `RANDOMKEY` look for keys on several nodes, or among many.
    Keys(KeySearch),
    /// The further steps of a long change.
    LongChange(Box<dyn LongChange>),
    /// There is none: a client that writes waits for the disk before more of it is read.
    DiskBacklog,
    /// `GET` and `MGET` ask sources for what they have not found.
    ReadThrough { found: Vec<(Bytes, Option<Bytes>)>, is_array: bool },
    /// `SET`, `DEL` and their like go to sources.
    WriteToSources { changes: Vec<KeyChange>, ends_at_ms: Option<u64> },
    /// `SAVE` waits for a snapshot.
    Save,
    /// `RUMOUR.FETCH` asks who may load the key.
    Fetch { key: Bytes, refreshes: bool },
    /// `RUMOUR.INVALIDATE` waits for other owners.
    Invalidate { scopes: Vec<Scope>, soft: bool },
    /// `RUMOUR.SET` and `RUMOUR.RELEASE` hand on what a load came to.
    Loaded { turn: Box<LoadTurn>, outcome: Outcome, keep: Keep },
}

/// The value that `RENAME` gives to the target, unless either key has changed since it was copied.
#[derive(Debug)]
pub(crate) struct PreparedRename {
    /// The version of the source when it was copied.
    pub(crate) source: Option<u64>,
    pub(crate) target: Built,
}

/// State of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) server: Arc<ServerState>,
    /// Reads and writes at the consistency levels of the connection.
    pub(crate) engine: Engine,
    /// The connection's entry in the list of clients.
    pub(crate) client: Arc<Client>,
    pub(crate) protocol: Protocol,
    pub(crate) authenticated: bool,
    /// Who the client is, if it is authenticated.
    pub(crate) user: Arc<User>,
    /// How many changes of users that has behind it.
    user_changes: u64,
    /// It has said `MONITOR`.
    pub(crate) is_monitor: bool,
    /// The connection is closed after the reply to the present request.
    pub(crate) closing: bool,
    /// The present command is one that `EXEC` executes.
    pub(crate) in_transaction: bool,
    /// The database that the client has selected. Its requests come here with that in their keys.
    pub(crate) database: u8,
    /// Which keys the client keeps copies of, if it has said so.
    pub(crate) tracking: Option<Tracking>,
    /// It hears of changes between replies although it speaks RESP2.
    pub(crate) subscribed: bool,
    /// The latest `SELECT` was refused, so that the client may believe to be in another database.
    pub(crate) select_refused: bool,
    /// The reply to the latest request, if the command left it to the connection.
    pub(crate) deferred: Option<DeferredReply>,
    /// What `RENAME` prepares while other connections are still served.
    pub(crate) prepared_rename: Option<PreparedRename>,
    pub(crate) last_command: &'static str,
}

impl Session {
    /// `lookups` counts the keys that commands read.
    pub(crate) fn new(server: Arc<ServerState>, client: Arc<Client>, lookups: &Arc<Lookups>) -> Self {
        let mut session = Self {
            engine: server.engine.remembering().counting(lookups).at(Levels::default()),
            authenticated: false,
            user_changes: server.users.changes(),
            user: server.users.default_user(),
            is_monitor: false,
            server,
            client,
            protocol: Protocol::default(),
            closing: false,
            in_transaction: false,
            database: 0,
            tracking: None,
            subscribed: false,
            select_refused: false,
            deferred: None,
            prepared_rename: None,
            last_command: "NULL",
        };
        session.log_out();
        session
    }

    /// Makes the connection as if it were new, for `RESET`.
    pub(crate) fn reset(&mut self) {
        self.protocol = Protocol::default();
        self.select_refused = false;
        self.select(0);
        self.stop_tracking();
        self.subscribed = false;
        self.set_consistency(Levels::default());
        self.log_out();
        if std::mem::take(&mut self.is_monitor) {
            self.server.monitors.remove(self.client.id);
        }
        self.client.update(|details| {
            details.name.clear();
            details.no_evict = false;
            details.no_touch = false;
        });
    }

    /// Whether every reply must look like a message, because RESP2 cannot tell the two apart on a subscribed connection.
    #[inline]
    pub(crate) fn expects_messages(&self) -> bool {
        self.subscribed && self.protocol == Protocol::Resp2
    }

    pub(crate) fn select(&mut self, database: u8) {
        self.database = database;
        self.client.update(|details| details.database = database);
    }

    /// Sets the consistency levels of later reads and writes.
    pub(crate) fn set_consistency(&mut self, levels: Levels) {
        self.engine = self.engine.at(levels);
    }

    /// Has other owners take part where namespaces say so since the latest request.
    pub(crate) fn follow_namespaces(&mut self) {
        if self.engine.is_outdated() && !self.engine.is_unconfirmed() {
            self.set_consistency(self.engine.levels());
        }
    }

    /// Whether `SCAN`, `KEYS` and `RANDOMKEY` have to ask other nodes, because this one does not hold all keys.
    pub(crate) fn spans_cluster(&self) -> Result<bool, CommandError> {
        let spans = !self.server.lists_own_keys && !self.engine.serves_all();
        if spans && self.in_transaction { Err(CommandError::KeysInTransaction) } else { Ok(spans) }
    }

    /// Whether the keys of the client's database may lie far apart among others, so that they are looked for in steps. In a transaction they are not.
    pub(crate) fn are_keys_scattered(&self) -> bool {
        self.engine.has_databases() && !self.in_transaction
    }

    /// Makes the first step of a change and leaves further ones to the connection, so that others are served in between.
    /// In a transaction, all steps are made at once.
    pub(crate) fn run_long_change(
        &mut self,
        mut change: impl LongChange + 'static,
        reply: &mut Reply<'_>,
    ) -> Result<(), CommandError> {
        while !change.step(&self.engine, FIRST_STEP)? {
            if !self.in_transaction {
                self.deferred = Some(DeferredReply::LongChange(Box::new(change)));
                return Ok(());
            }
        }
        change.write(reply);
        Ok(())
    }

    /// Updates the entry in the list of clients. `queued` is how many commands the open transaction has.
    pub(crate) fn publish(&self, now: Instant, queued: Option<usize>) {
        self.client.update(|details| {
            details.protocol = self.protocol;
            details.queued = queued;
            details.subscribed = self.subscribed;
            details.is_monitor = self.is_monitor;
            details.tracking = self.tracking.as_ref().map(|tracking| TrackingDetails {
                is_broadcast: tracking.mode == TrackingMode::Broadcast,
                redirect: tracking.redirect,
            });
            details.last_command = self.last_command;
            details.last_at = now;
        });
    }
}
