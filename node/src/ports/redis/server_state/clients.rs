//! The list of clients, for `CLIENT LIST` and `CLIENT INFO`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::base::lock_order::{Mutex, rank};
use crate::ports::redis::acl::{DEFAULT_USER, User};
use crate::ports::redis::protocol::Protocol;
use crate::protocols::pubsub::BacklogGauge;
use crate::replica::tracking::Inbox;

/// The number of lost invalidations that are reported at once. One report already makes a client drop its whole cache.
const LOST_INVALIDATIONS_LIMIT: usize = 1024;
/// The number of waits after which a connection keeps its buffers. A handshake and a first request need fewer.
const BUSY_WAITS: u8 = 8;
/// The time without a request after which a connection frees its buffers.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(1);

/// The open connections by their identifiers.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    last_id: AtomicU64,
    open: Mutex<BTreeMap<u64, Arc<Client>>, rank::RedisClients>,
}

impl Clients {
    /// Creates the list of the server that listens on `addr`. Its identifiers count up from a point that the node's
    /// incarnation determines, so that one from another node or an earlier start matches none of them. The point has
    /// 52 bits, because JavaScript represents integers exactly only below 2^53.
    pub(crate) fn new(incarnation: u64, addr: SocketAddr) -> Self {
        let start = xxh3_64_with_seed(addr.to_string().as_bytes(), incarnation) >> (u64::BITS - 52);
        Self { last_id: AtomicU64::new(start), open: Mutex::default() }
    }

    /// Adds a connection.
    pub(crate) fn add(&self, peer: SocketAddr, local: SocketAddr, now: Instant) -> Arc<Client> {
        let client = self.unlisted(peer, local, now);
        self.open.lock().insert(client.id, Arc::clone(&client));
        client
    }

    /// Creates a client with a unique identifier, without adding it to the list.
    pub(crate) fn unlisted(&self, peer: SocketAddr, local: SocketAddr, now: Instant) -> Arc<Client> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        Arc::new(Client {
            id,
            peer,
            local,
            since: now,
            inbox: Arc::default(),
            lost_invalidations: AtomicUsize::new(0),
            closed: CancellationToken::new(),
            task: OnceLock::new(),
            unsent_bytes: AtomicUsize::new(0),
            unparsed_bytes: AtomicUsize::new(0),
            waits: AtomicU8::new(0),
            unblocked: Notify::new(),
            details: Mutex::new(Details { descriptor: -1, last_command: "NULL", ..Details::default() }),
        })
    }

    pub(crate) fn remove(&self, id: u64) {
        let Some(removed) = self.open.lock().remove(&id) else { return };
        removed.closed.cancel();
        // Redirected invalidations may have arrived just before the server noticed that the client had left.
        if removed.inbox.take().is_some() {
            for client in self.list().iter().filter(|client| client.redirect_id() == Some(id)) {
                client.note_lost_invalidation();
            }
        }
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        self.open.lock().get(&id).cloned()
    }

    /// Returns a redirection of invalidations to the client with this identifier.
    pub(crate) fn redirect_to(&self, id: u64) -> Option<Redirect> {
        let client = self.get(id).filter(|client| !client.closed.is_cancelled())?;
        Some(Redirect { id, client: Arc::downgrade(&client) })
    }

    /// Wakes the connections that have become idle, so that they free their buffers.
    pub(crate) fn wake_idle(&self, now: Instant) {
        for client in self.open.lock().values() {
            let last_at = || client.details.lock().last_at.unwrap_or(client.since);
            // The first wait is the one that follows this wake-up.
            if client.waits.load(Ordering::Relaxed) <= 1 || last_at() + IDLE_TIME > now {
                continue;
            }
            // A connection that was not busy has freed its buffers already.
            if client.waits.swap(0, Ordering::Relaxed) >= BUSY_WAITS {
                client.inbox.arrive();
            }
        }
    }

    /// Passes the details of each client to `read`, which must not use the list.
    pub(crate) fn for_each(&self, mut read: impl FnMut(&Details)) {
        for client in self.open.lock().values() {
            read(&client.details.lock());
        }
    }

    /// Returns all clients, oldest first.
    pub(crate) fn list(&self) -> Vec<Arc<Client>> {
        self.open.lock().values().cloned().collect()
    }
}

/// One connection as other clients may see it.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    local: SocketAddr,
    pub(crate) since: Instant,
    /// The invalidations waiting to be sent to the client.
    pub(crate) inbox: Arc<Inbox>,
    /// The number of unreported invalidations that found the client's redirection broken.
    lost_invalidations: AtomicUsize,
    /// Cancelled to close the connection once its received requests are answered.
    pub(crate) closed: CancellationToken,
    pub(crate) task: OnceLock<AbortHandle>,
    /// The size of the replies that the socket has not accepted yet.
    pub(crate) unsent_bytes: AtomicUsize,
    /// The size of the requests that wait until the client reads those replies.
    pub(crate) unparsed_bytes: AtomicUsize,
    /// How often the connection has waited since it was last idle, up to [`BUSY_WAITS`].
    waits: AtomicU8,
    unblocked: Notify,
    details: Mutex<Details, rank::ClientDetails>,
}

/// How a blocked request ends without an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unblock {
    Timeout,
    Error,
}

/// The properties that a client has set, and its latest activity.
#[derive(Debug, Default)]
pub(crate) struct Details {
    /// The name set with `CLIENT SETNAME`, or empty.
    pub(crate) name: String,
    /// `CLIENT SETINFO LIB-NAME`.
    pub(crate) library: String,
    /// `CLIENT SETINFO LIB-VER`.
    pub(crate) library_version: String,
    /// The client's user, or `None` until it has authenticated.
    pub(crate) user: Option<Arc<User>>,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    pub(crate) database: u8,
    pub(crate) protocol: Protocol,
    /// The file descriptor of the socket, or -1.
    pub(crate) descriptor: i32,
    pub(crate) input: InputDetails,
    pub(crate) transaction: TransactionDetails,
    /// The numbers of subscribed channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    pub(crate) backlog: BacklogGauge,
    pub(crate) is_blocked: bool,
    /// The request of `CLIENT UNBLOCK`, until the connection sees it.
    unblock: Option<Unblock>,
    pub(crate) is_monitor: bool,
    /// Whether the client has connected to the Sentinel port.
    pub(crate) is_sentinel: bool,
    /// `None` unless `CLIENT TRACKING` is on.
    pub(crate) tracking: Option<TrackingDetails>,
    pub(crate) last_command: &'static str,
    /// `None` until the first batch has ended.
    pub(crate) last_at: Option<Instant>,
}

/// The buffer of requests, as it was after the latest batch.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct InputDetails {
    pub(crate) used_bytes: usize,
    pub(crate) free_bytes: usize,
}

/// The open transaction and the watched keys.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TransactionDetails {
    /// The number of commands, or `None` if no transaction is open.
    pub(crate) queued: Option<usize>,
    pub(crate) queued_bytes: usize,
    pub(crate) watched: usize,
}

/// The tracking options that `CLIENT LIST` shows.
#[derive(Debug, Clone)]
pub(crate) struct TrackingDetails {
    pub(crate) is_broadcast: bool,
    pub(crate) redirect: Option<Redirect>,
}

/// The client that receives the invalidations of another.
#[derive(Debug, Clone)]
pub(crate) struct Redirect {
    pub(crate) id: u64,
    client: Weak<Client>,
}

impl Redirect {
    /// Returns the client, unless it has disconnected.
    pub(crate) fn target(&self) -> Option<Arc<Client>> {
        self.client.upgrade().filter(|client| !client.closed.is_cancelled())
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.target().is_none()
    }
}

impl Details {
    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    pub(crate) fn user_name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT_USER, |user| &user.name)
    }
}

impl Client {
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut Details) -> R) -> R {
        change(&mut self.details.lock())
    }

    /// Counts a wait for input or for an element. Returns whether the connection is busy, and keeps its buffers meanwhile.
    #[inline]
    pub(crate) fn note_wait(&self) -> bool {
        let is_busy = self.waits.load(Ordering::Relaxed) >= BUSY_WAITS;
        if !is_busy {
            self.waits.fetch_add(1, Ordering::Relaxed);
        }
        is_busy
    }

    pub(crate) fn mark_busy(&self) {
        self.waits.store(BUSY_WAITS, Ordering::Relaxed);
    }

    fn redirect_id(&self) -> Option<u64> {
        Some(self.details.lock().tracking.as_ref()?.redirect.as_ref()?.id)
    }

    pub(crate) fn note_lost_invalidation(&self) {
        self.lost_invalidations.fetch_add(1, Ordering::SeqCst);
        self.inbox.arrive();
    }

    /// Returns the number of invalidations that were lost since the last call.
    pub(crate) fn take_lost_invalidations(&self) -> usize {
        self.lost_invalidations.swap(0, Ordering::SeqCst).min(LOST_INVALIDATIONS_LIMIT)
    }

    /// Closes the connection immediately, dropping unanswered requests and unsent replies.
    pub(crate) fn kill(&self) {
        self.closed.cancel();
        self.task.get().into_iter().for_each(AbortHandle::abort);
    }

    /// Marks the client as blocked, and waits until another client unblocks it.
    pub(crate) async fn block(&self) -> Unblock {
        loop {
            let unblock = self.update(|details| {
                details.is_blocked = true;
                details.unblock.take()
            });
            match unblock {
                Some(how) => return how,
                None => self.unblocked.notified().await,
            }
        }
    }

    pub(crate) fn end_block(&self) {
        self.update(|details| {
            details.is_blocked = false;
            details.unblock = None;
        });
    }

    /// Ends the client's wait for an element. Returns whether it was blocked.
    pub(crate) fn unblock(&self, how: Unblock) -> bool {
        let mut details = self.details.lock();
        details.unblock = details.is_blocked.then_some(how);
        self.unblocked.notify_one();
        details.is_blocked
    }

    /// Returns the server address that the client connected to.
    pub(crate) fn local(&self) -> SocketAddr {
        SocketAddr::new(self.local.ip().to_canonical(), self.local.port())
    }

    /// Returns whether the client runs on the same machine as this node.
    pub(crate) fn is_here(&self) -> bool {
        let peer = self.peer.ip().to_canonical();
        peer.is_loopback() || peer == self.local().ip()
    }

    /// Returns the identifier for use in an integer reply.
    pub(crate) fn number(&self) -> i64 {
        i64::try_from(self.id).unwrap_or(i64::MAX)
    }

    /// Appends the client's `CLIENT LIST` line. Fields for unsupported features have the values that Redis
    /// shows when they are unused.
    pub(crate) fn describe(&self, now: Instant, text: &mut String) {
        let details = self.details.lock();
        let age = now.saturating_duration_since(self.since).as_secs();
        let idle = now.saturating_duration_since(details.last_at.unwrap_or(self.since)).as_secs();
        let tracking = details.tracking.as_ref();
        let TransactionDetails { queued, queued_bytes, watched } = details.transaction;
        let redirect = tracking.and_then(|tracking| tracking.redirect.as_ref());
        let flags = [
            (details.is_monitor, 'O'),
            (details.is_subscribed(), 'P'),
            (queued.is_some(), 'x'),
            (details.is_blocked, 'b'),
            (tracking.is_some(), 't'),
            (redirect.is_some_and(Redirect::is_broken), 'R'),
            (tracking.is_some_and(|tracking| tracking.is_broadcast), 'B'),
            (details.no_evict, 'e'),
            (details.no_touch, 'T'),
        ];
        let flags: String = flags.into_iter().filter_map(|(holds, flag)| holds.then_some(flag)).collect();
        let flags = if flags.is_empty() { "N" } else { &flags };
        let queued = queued.map_or_else(|| "-1".to_owned(), |queued| queued.to_string());
        let [channels, patterns, shard_channels] = details.subscriptions;
        let redirect = tracking.map_or(-1, |_| redirect.map_or(0, |redirect| i128::from(redirect.id)));
        let InputDetails { used_bytes, free_bytes } = details.input;
        let used_bytes = used_bytes + self.unparsed_bytes.load(Ordering::Relaxed);
        let unsent_bytes = self.unsent_bytes.load(Ordering::Relaxed);
        let events = if unsent_bytes > 0 { "rw" } else { "r" };
        let output_bytes = unsent_bytes + details.backlog.bytes();
        let total_bytes = used_bytes + free_bytes + queued_bytes + output_bytes;
        // Writing into a String cannot fail.
        let _ = writeln!(
            text,
            "id={} addr={} laddr={} fd={} name={} age={age} idle={idle} flags={flags} db={} sub={channels} \
             psub={patterns} ssub={shard_channels} multi={queued} watch={watched} qbuf={used_bytes} \
             qbuf-free={free_bytes} argv-mem=0 multi-mem={queued_bytes} rbs=0 rbp=0 obl=0 oll=0 omem={output_bytes} \
             tot-mem={total_bytes} events={events} cmd={} user={} redir={redirect} resp={} lib-name={} lib-ver={}",
            self.id,
            self.peer,
            self.local,
            details.descriptor,
            details.name,
            details.database,
            details.last_command,
            details.user_name(),
            details.protocol.number(),
            details.library,
            details.library_version,
        );
    }
}
