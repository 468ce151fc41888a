//! Which keys a client keeps copies of, as `CLIENT TRACKING` has it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::Session;
use crate::database::name_of;
use crate::redis::protocol::{Protocol, Reply};
use crate::tracked_keys::{Changed, Inbox, Listening};

/// The channel on which clients of RESP2 hear of changes.
pub(crate) const INVALIDATIONS: &str = "__redis__:invalidate";

/// Of which reads a client keeps copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    All,
    /// Of those before which it says `CLIENT CACHING YES`.
    OptIn,
    /// Of all but those before which it says `CLIENT CACHING NO`.
    OptOut,
    /// It hears of all keys that begin in some way, whether it reads them or not.
    Broadcast,
}

/// What a client has asked for.
#[derive(Debug)]
pub(crate) struct Tracking {
    pub(crate) mode: TrackingMode,
    /// The client that is told in its place.
    pub(crate) redirect: Option<u64>,
    pub(crate) prefixes: Vec<Bytes>,
    pub(crate) skips_own: bool,
    /// It has said `CLIENT CACHING` for the next request.
    pub(crate) caching: bool,
    listening: Listening,
    inbox: Arc<Inbox>,
    /// It was told that the other client is gone.
    is_told_alone: bool,
    /// How many notices had come from peers when keys were last fetched for it.
    fetched_after: Option<u64>,
}

impl Session {
    /// Starts to tell the client, or another one, of changes.
    pub(crate) fn start_tracking(
        &mut self,
        mode: TrackingMode,
        redirect: Option<u64>,
        prefixes: Vec<Bytes>,
        skips_own: bool,
    ) {
        let other = redirect.and_then(|id| self.server.clients.get(id));
        let inbox = Arc::clone(&other.as_ref().unwrap_or(&self.client).inbox);
        // Whichever database it selects, as in Redis.
        let listening = match self.tracking.take() {
            Some(Tracking { listening, .. }) => {
                listening.change(Arc::clone(&inbox), skips_own, None, prefixes.clone());
                listening
            }
            None => self.engine.listen(Arc::clone(&inbox), skips_own, None, prefixes.clone()),
        };
        self.engine.write_as(Some(&listening));
        let (caching, is_told_alone) = (false, false);
        let tracking = Tracking {
            mode,
            redirect,
            prefixes,
            skips_own,
            caching,
            listening,
            inbox,
            is_told_alone,
            fetched_after: None,
        };
        self.tracking = Some(tracking);
    }

    pub(crate) fn stop_tracking(&mut self) {
        self.engine.write_as(None);
        self.tracking = None;
    }

    /// Keys are about to be fetched from their owners, whose notices may overtake them.
    pub(crate) fn begin_fetch(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.fetched_after = Some(self.engine.notices());
        }
    }

    /// The client is about to read keys, and keeps copies if it said so. An owner that answers a whole command does not track its key.
    #[inline]
    pub(crate) fn track<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, is_answered_by_owner: bool) {
        if let Some(tracking) = self.tracking.as_ref().filter(|tracking| tracking.keeps_copies()) {
            let fetched_after = tracking.fetched_after.filter(|_| !is_answered_by_owner);
            keys.for_each(|key| self.engine.track(key, fetched_after, &tracking.listening, &tracking.inbox));
        }
    }

    /// The client was given something that is not stored, so that nothing would tell of its end.
    pub(crate) fn drop_copy(&self, key: &Bytes) {
        if let Some(tracking) = self.tracking.as_ref().filter(|tracking| tracking.prefixes.is_empty()) {
            tracking.inbox.push(key.clone());
        }
    }

    /// Says that the client is gone that was told of changes, once and if this one can read that beside replies.
    fn write_broken_redirection(&mut self, reply: &mut Reply<'_>) {
        if self.protocol == Protocol::Resp3
            && let Some(tracking) = self.tracking.as_mut().filter(|tracking| !tracking.is_told_alone)
            && let Some(id) = tracking.redirect.filter(|id| self.server.clients.get(*id).is_none())
        {
            tracking.is_told_alone = true;
            reply.push(2);
            reply.bulk("tracking-redir-broken");
            reply.integer(i64::try_from(id).unwrap_or(i64::MAX));
        }
    }

    /// Writes what has changed since the last time, if the client can read that beside replies.
    pub(crate) fn write_news(&mut self, reply: &mut Reply<'_>) {
        self.write_broken_redirection(reply);
        let changed = self.client.inbox.take();
        // After the inbox: what comes later wakes the connection again.
        if self.is_monitor {
            reply.written(self.server.monitors.take(self.client.id).as_bytes());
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
    fn keeps_copies(&self) -> bool {
        match self.mode {
            TrackingMode::All => true,
            TrackingMode::OptIn => self.caching,
            TrackingMode::OptOut => !self.caching,
            TrackingMode::Broadcast => false,
        }
    }
}
