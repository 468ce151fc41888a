//! The part of a connection's state that commands may use.

mod deferred;
mod forwarded_tracking;
mod forwarded_writes;
mod identity;
mod invalidations;
mod key_log;
mod key_search;
mod messages;
mod reply_mode;
mod shown_version;
mod tracking;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use forwarded_writes::ForwardedWrites;
pub(crate) use forwarded_writes::ask_for_holders;
use messages::Outgoing;
use rumour_transport::NodeId;
pub(crate) use shown_version::ShownVersion;
use tokio::time::Instant;

use crate::base::counters::Lookups;
use crate::base::route::Route;
use crate::engine::{Built, Engine, Levels, Writer};
use crate::ports::redis::acl::User;
use crate::ports::redis::config::ScriptLimits;
use crate::ports::redis::protocol::{CommandError, Protocol};
use crate::ports::redis::server_state::cluster_view::routes_by_default;
use crate::ports::redis::server_state::{
    Client, InputDetails, ServerState, TrackingDetails, TransactionDetails,
};
use crate::protocols::forwarding::InboundBarrier;
use crate::protocols::pubsub::Subscriber;

pub(crate) use deferred::DeferredReply;
pub(crate) use forwarded_tracking::ForwardedTracking;
pub(crate) use key_log::KeyLog;
pub(crate) use key_search::{KeySearch, SCAN_COUNT_LIMIT, redis_type};
pub(crate) use reply_mode::ReplyMode;
pub(crate) use tracking::{Tracking, TrackingMode};

/// The outcome that a command has computed from snapshots.
#[derive(Debug, Default)]
pub(crate) struct PreparedStore {
    pub(crate) destination: Option<(Bytes, Built)>,
    /// The key that is deleted once the destination has its value.
    pub(crate) source: Option<Bytes>,
    pub(crate) reply: BytesMut,
    pub(crate) error: Option<CommandError>,
}

/// State of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) server: Arc<ServerState>,
    /// The engine handle, which reads and writes at the connection's consistency levels.
    pub(crate) engine: Engine,
    /// The connection's entry in the list of clients.
    pub(crate) client: Arc<Client>,
    pub(crate) protocol: Protocol,
    pub(crate) reply_mode: ReplyMode,
    /// The pushes that commands of the current batch have written while replies are off.
    kept_pushes: BytesMut,
    pub(crate) authenticated: bool,
    /// The client's user. Only meaningful if `authenticated` is set.
    pub(crate) user: Arc<User>,
    /// The value of the users' change counter when `user` was last refreshed.
    user_changes: u64,
    /// Whether the client has sent `MONITOR`.
    pub(crate) is_monitor: bool,
    /// Whether the client has connected to the Sentinel port.
    pub(crate) is_sentinel: bool,
    /// Whether the connection closes after the reply to the current request.
    pub(crate) closing: bool,
    /// Whether the current command is being executed by `EXEC` or by a script, so that it cannot wait.
    pub(crate) in_transaction: bool,
    pub(crate) in_script: bool,
    /// The route that the client has chosen. `None` uses that of the key's namespace, or of the node.
    pub(crate) route: Option<Route>,
    /// Whether this node executes the current command as its primary.
    pub(crate) is_routed: bool,
    /// Whether this node is then the primary of all slots. A handover waits until the command has ended.
    pub(crate) leads_all_slots: bool,
    /// The inbound barrier that has been passed since the unanswered requests arrived.
    pub(crate) passed_barrier: Option<InboundBarrier>,
    /// The barrier after which the request that has just failed is executed again.
    pub(crate) due_barrier: Option<InboundBarrier>,
    /// Whether the requests that have arrived were behind one that other nodes did not answer in time.
    pub(crate) has_waited_in_vain: bool,
    /// Whether this node executes the commands for another node's client, as an owner.
    pub(crate) is_forwarded: bool,
    /// The primaries that have executed routed writes of this connection.
    pub(crate) written_at: BTreeSet<NodeId>,
    pub(crate) forwarded_writes: ForwardedWrites,
    /// The watched strong keys, each with its version when it was first watched.
    pub(crate) strong_watches: BTreeMap<Bytes, u64>,
    /// The selected database. Handlers receive keys that already carry its prefix.
    pub(crate) database: u8,
    /// The client-side caching state, if `CLIENT TRACKING` is on.
    pub(crate) tracking: Option<Tracking>,
    /// At a primary, the keys that a job uses, if its client tracks them at another node.
    pub(crate) key_log: Option<Box<KeyLog>>,
    /// At a primary, the limits that the client's node sets for scripts.
    pub(crate) forwarded_limits: Option<ScriptLimits>,
    /// Whether the client has any subscription. It then receives invalidations even with RESP2.
    subscribed: bool,
    subscriber: Option<Box<Subscriber>>,
    pub(crate) outgoing: Outgoing,
    /// Whether the latest `SELECT` was refused, in which case the client may assume that it is in another
    /// database.
    pub(crate) select_refused: bool,
    /// The reply to the latest request, if the command deferred it.
    pub(crate) deferred: Option<DeferredReply>,
    /// Set while a large result is built, and until it is applied.
    pub(crate) prepared_store: Option<Box<PreparedStore>>,
    /// For the requests of another node, the time after which that node may have given up on them.
    pub(crate) deadline: Option<Instant>,
    /// The command of the latest request, even if it was queued or refused.
    pub(crate) last_command: &'static str,
    /// The latest command that ran, which may be one of a transaction.
    pub(crate) last_executed: &'static str,
    /// Whether a command that may need memory has run since the client last had the chance to wait for room.
    pub(crate) has_grown: bool,
    /// The state that [`publish`](Self::publish) shows for the buffer and the transaction, which are kept elsewhere.
    pub(crate) input: InputDetails,
    pub(crate) transaction: TransactionDetails,
}

impl Session {
    /// Creates a session. `lookups` counts the keys that its commands read.
    pub(crate) fn new(server: Arc<ServerState>, client: Arc<Client>, lookups: &Arc<Lookups>) -> Self {
        let mut session = Self {
            engine: server.engine.remembering().counting(lookups).at(Levels::default()),
            authenticated: false,
            user_changes: 0,
            user: server.users.default_user(),
            is_monitor: false,
            is_sentinel: client.update(|details| details.is_sentinel),
            server,
            client,
            protocol: Protocol::default(),
            reply_mode: ReplyMode::default(),
            kept_pushes: BytesMut::new(),
            closing: false,
            in_transaction: false,
            in_script: false,
            route: None,
            is_routed: false,
            leads_all_slots: false,
            passed_barrier: None,
            due_barrier: None,
            has_waited_in_vain: false,
            is_forwarded: false,
            written_at: BTreeSet::new(),
            forwarded_writes: ForwardedWrites::default(),
            strong_watches: BTreeMap::new(),
            database: 0,
            tracking: None,
            key_log: None,
            forwarded_limits: None,
            subscribed: false,
            subscriber: None,
            outgoing: Outgoing::default(),
            select_refused: false,
            deferred: None,
            prepared_store: None,
            deadline: None,
            last_command: "NULL",
            last_executed: "NULL",
            has_grown: false,
            input: InputDetails::default(),
            transaction: TransactionDetails::default(),
        };
        session.user_changes = session.users().changes();
        session.log_out();
        session
    }

    /// Restores the connection's initial state, for `RESET`.
    pub(crate) fn reset(&mut self) {
        self.protocol = Protocol::default();
        self.select_refused = false;
        self.select(0);
        self.stop_tracking();
        self.unsubscribe_all();
        self.route = None;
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

    /// Returns whether every reply must look like a message, because RESP2 cannot distinguish the two on a
    /// subscribed connection.
    #[inline]
    pub(crate) fn expects_messages(&self) -> bool {
        self.subscribed && self.protocol == Protocol::Resp2
    }

    /// Returns whether the client relies on routing, by its own choice or by that of the node or a namespace.
    pub(crate) fn routes_any(&self) -> bool {
        self.route.map_or_else(|| routes_by_default(&self.engine), |route| route != Route::Local)
    }

    /// Returns the route of a key on this connection.
    #[inline]
    pub(crate) fn route_of(&self, key: &[u8]) -> Route {
        self.route.unwrap_or_else(|| self.engine.route_of(key))
    }

    pub(crate) fn script_limits(&self) -> ScriptLimits {
        let mut limits = self.forwarded_limits.unwrap_or_else(|| *self.server.script_limits.lock());
        if limits.chosen_memory().is_none() {
            limits.memory_bytes = self.engine.replica().store.command_bytes();
        }
        limits
    }

    pub(crate) fn select(&mut self, database: u8) {
        self.database = database;
        self.client.update(|details| details.database = database);
    }

    /// Sets the consistency levels of later reads and writes.
    pub(crate) fn set_consistency(&mut self, levels: Levels) {
        self.engine = self.engine.at(levels);
    }

    /// Refreshes the engine handle if a namespace change has altered whether other owners take part in
    /// requests.
    pub(crate) fn refresh_namespaces(&mut self) {
        if self.engine.is_outdated() && !self.engine.is_unconfirmed() {
            self.set_consistency(self.engine.levels());
        }
    }

    /// Overwrites the destination of a command with a result of `elements` elements. While the command is
    /// being prepared, the change is only built.
    pub(crate) fn store_result<R>(
        &mut self,
        key: &[u8],
        elements: usize,
        write: impl Fn(&mut Writer<'_>) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let Some(prepared) = &mut self.prepared_store else {
            return self.engine.overwrite_on_copy(key, elements, write)?;
        };
        let (result, built) = self.engine.build(key, write)?;
        prepared.destination = Some((Bytes::copy_from_slice(key), built));
        result
    }

    /// Deletes the key whose value the command has [stored](Self::store_result) under another name.
    pub(crate) fn delete_source(&mut self, key: &[u8]) -> Result<(), CommandError> {
        match &mut self.prepared_store {
            Some(prepared) => prepared.source = Some(Bytes::copy_from_slice(key)),
            None => _ = self.engine.delete(key)?,
        }
        Ok(())
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Updates the entry in the client list.
    pub(crate) fn publish(&self, now: Instant) {
        self.client.update(|details| {
            details.protocol = self.protocol;
            details.input = self.input;
            details.transaction = self.transaction;
            details.is_monitor = self.is_monitor;
            details.tracking = self.tracking.as_ref().map(|tracking| TrackingDetails {
                is_broadcast: tracking.mode == TrackingMode::Broadcast,
                redirect: tracking.redirect().cloned(),
            });
            details.last_command = self.last_command;
            details.last_at = Some(now);
        });
    }
}
