//! Tracking of the keys that a client caches, for `CLIENT TRACKING`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::invalidations::Invalidations;
use super::messages::PUSHED_BYTES_LIMIT;
use super::{ReplyMode, Session, ShownVersion};
use crate::base::database::name_of;
use crate::engine::Engine;
use crate::ports::redis::protocol::{Protocol, Reply};
use crate::ports::redis::server_state::Redirect;
use crate::replica::tracking::{Changed, ListenerGuard};

/// The channel on which RESP2 clients receive invalidations.
const INVALIDATIONS: &str = "__redis__:invalidate";

/// The mode that determines which keys are tracked for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    All,
    /// Only reads preceded by `CLIENT CACHING YES` are tracked.
    OptIn,
    /// All reads are tracked except those preceded by `CLIENT CACHING NO`.
    OptOut,
    /// All keys with certain prefixes are tracked, whether or not the client reads them.
    Broadcast,
}

/// The tracking options and state of one client.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) mode: TrackingMode,
    pub(crate) prefixes: Vec<Bytes>,
    pub(crate) skips_own: bool,
    /// Whether the client has sent `CLIENT CACHING` for the next request.
    pub(crate) caching: bool,
    pub(super) listening: ListenerGuard,
    pub(super) invalidations: Arc<Invalidations>,
    /// With `NOLOOP`, the versions at which the client has read foreign keys through their primaries.
    pub(super) foreign_reads: BTreeMap<Bytes, ShownVersion>,
    /// The number of change notices received from peers when keys were last fetched for this client.
    fetched_after: Option<u64>,
}

impl Session {
    /// Starts sending invalidations to this client, or to the `redirect` client.
    pub(crate) fn start_tracking(
        &mut self,
        mode: TrackingMode,
        redirect: Option<Redirect>,
        prefixes: Vec<Bytes>,
        skips_own: bool,
    ) {
        let invalidations = Arc::new(Invalidations::new(Arc::clone(&self.client), redirect));
        // As in Redis, tracking covers all databases, whichever one is selected.
        let listening = match self.tracking.take() {
            Some(Tracking { listening, .. }) => {
                listening.change(Arc::clone(&invalidations), skips_own, None, prefixes.clone());
                listening
            }
            None => self.engine.listen(Arc::clone(&invalidations), skips_own, None, prefixes.clone()),
        };
        // Earlier losses concern another redirection.
        self.client.take_lost_invalidations();
        self.engine.write_as(Some(&listening));
        let tracking = Tracking {
            mode,
            prefixes,
            skips_own,
            caching: false,
            listening,
            invalidations,
            foreign_reads: BTreeMap::new(),
            fetched_after: None,
        };
        self.tracking = Some(tracking);
    }

    pub(crate) fn stop_tracking(&mut self) {
        self.engine.write_as(None);
        self.tracking = None;
    }

    /// Records the notice count before keys are fetched, because change notices from their owners may
    /// overtake the response.
    pub(crate) fn begin_fetch(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.fetched_after = Some(self.engine.replica().tracked.notices());
        }
    }

    /// Tracks the keys that the client is about to read, if its mode says that it caches them.
    #[inline]
    pub(crate) fn track<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        if let Some(tracking) = self.tracking.as_ref().filter(|tracking| tracking.keeps_copies()) {
            for key in keys {
                if !track_key(&self.engine, key, tracking.fetched_after, &tracking.listening) {
                    tracking.invalidations.invalidate(key);
                }
            }
        }
    }

    /// Returns whether the client caches what its current request reads.
    pub(crate) fn keeps_copies(&self) -> bool {
        self.tracking.as_ref().is_some_and(Tracking::keeps_copies)
    }

    /// Sets whether `CLIENT CACHING` applies to the next request.
    pub(crate) fn set_caching(&mut self, caching: bool) {
        self.tracking.iter_mut().for_each(|tracking| tracking.caching = caching);
    }

    /// Invalidates `key` immediately, because the client received a value that is not stored and so would
    /// never be invalidated.
    pub(crate) fn invalidate_now(&self, key: &Bytes) {
        if let Some(tracking) = self.tracking.as_ref().filter(|tracking| tracking.prefixes.is_empty()) {
            tracking.invalidations.invalidate(key);
        }
    }

    /// Invalidates a strong key that the client reads, in every mode, because its changes are not reported.
    pub(crate) fn invalidate_strong(&self, key: &[u8]) {
        self.tracking.iter().for_each(|tracking| tracking.invalidations.invalidate(key));
    }

    /// Notifies the client of each invalidation that was lost because its redirect target has disconnected. This needs
    /// RESP3 push messages.
    fn write_broken_redirection(&self, reply: &mut Reply<'_>) {
        let Some(&Redirect { id, .. }) = self.tracking.as_ref().and_then(Tracking::redirect) else { return };
        let lost = self.client.take_lost_invalidations();
        if self.protocol == Protocol::Resp2 {
            return;
        }
        for _ in 0..lost {
            reply.push(2);
            reply.bulk("tracking-redir-broken");
            reply.integer(i64::try_from(id).unwrap_or(i64::MAX));
        }
    }

    /// Writes pending messages and monitor lines, and pending invalidations if the client can receive them between
    /// replies.
    pub(crate) fn write_pushes(&mut self, reply: &mut Reply<'_>) {
        // Take the inbox first, so that any later loss, line or message wakes the connection again.
        let changed = self.client.inbox.take();
        self.write_broken_redirection(reply);
        if self.is_monitor {
            let lines = self.server.monitors.take(self.client.id);
            if self.reply_mode != ReplyMode::Off {
                reply.written(lines.as_bytes());
            }
        }
        if self.subscribed {
            // The user may have lost a channel since the latest request.
            self.refresh_user();
            self.write_messages(reply, PUSHED_BYTES_LIMIT);
        }
        let Some(changed) = changed else { return };
        if self.protocol == Protocol::Resp3 {
            reply.push(2);
            reply.bulk("invalidate");
        } else if self.subscribed {
            reply.array(3);
            reply.bulk("message");
            reply.bulk(INVALIDATIONS);
        } else {
            return;
        }
        match changed {
            Changed::Everything => reply.null(),
            Changed::Keys(keys) => {
                let names: BTreeSet<&[u8]> = keys.iter().map(|key| name_of(key)).collect();
                reply.array(names.len());
                names.into_iter().for_each(|name| reply.bulk(name));
            }
        }
    }
}

impl Tracking {
    /// Returns the client that receives the invalidations instead of this one.
    pub(crate) fn redirect(&self) -> Option<&Redirect> {
        self.invalidations.redirect.as_ref()
    }

    fn keeps_copies(&self) -> bool {
        match self.mode {
            TrackingMode::All => true,
            TrackingMode::OptIn => self.caching,
            TrackingMode::OptOut => !self.caching,
            TrackingMode::Broadcast => false,
        }
    }
}

/// Notifies a listener of the next change to `key`. Returns `false` if this node might miss that change.
/// For a foreign key, `fetched_after` is the count of notices from peers before the key was
/// fetched, or `None` if it was not fetched.
pub(super) fn track_key(
    engine: &Engine,
    key: &[u8],
    fetched_after: Option<u64>,
    listening: &ListenerGuard,
) -> bool {
    listening.track(key);
    engine.replica().store.slots.serves(key)
        || fetched_after.is_some_and(|notices| !engine.replica().tracked.has_notice_after(key, notices))
}
