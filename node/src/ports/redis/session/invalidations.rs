//! Delivers the invalidations of one tracking client to the connection that receives them.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::lock_order::{Mutex, rank};
use crate::ports::redis::server_state::{Client, Redirect};
use crate::replica::tracking::{Inbox, Notices, Reason, Recipient};

/// The recipient of a tracking client's listener.
#[derive(Debug)]
pub(super) struct Invalidations {
    own: Arc<Client>,
    pub(super) redirect: Option<Redirect>,
    /// The invalidations that wait for a [`Hold`] to end.
    held: Mutex<Option<Inbox>, rank::HeldInvalidations>,
}

impl Invalidations {
    pub(super) fn new(own: Arc<Client>, redirect: Option<Redirect>) -> Self {
        Self { own, redirect, held: Mutex::default() }
    }

    /// Makes the client drop a key, whether or not it has changed.
    pub(super) fn invalidate(&self, key: &[u8]) {
        self.push(Bytes::copy_from_slice(key), Reason::default());
    }

    /// Delays all invalidations until the returned guard is dropped.
    pub(super) fn hold(self: &Arc<Self>) -> Hold {
        *self.held.lock() = Some(Inbox::default());
        Hold(Arc::clone(self))
    }

    fn deliver(&self, push: impl FnOnce(&Inbox)) {
        if let Some(held) = &*self.held.lock() {
            return push(held);
        }
        match self.redirect.as_ref().map(Redirect::target) {
            None => push(&self.own.inbox),
            Some(Some(target)) => push(&target.inbox),
            Some(None) => self.own.note_lost_invalidation(),
        }
    }
}

impl Recipient for Invalidations {
    fn push(&self, key: Bytes, reason: Reason) {
        self.deliver(|inbox| inbox.push(key, reason));
    }

    fn push_everything(&self, reason: Reason) {
        self.deliver(|inbox| inbox.push_everything(reason));
    }
}

/// A guard that delays a client's invalidations. Dropping it delivers them.
#[derive(Debug)]
pub(super) struct Hold(Arc<Invalidations>);

impl Hold {
    /// Ends the delay, and discards the invalidations of the keys that `is_discarded` selects.
    pub(super) fn release(&self, mut is_discarded: impl FnMut(&[u8]) -> bool) {
        let held = self.0.held.lock().take();
        match held.and_then(|held| held.take_notices()) {
            Some(Notices::Keys(keys)) => {
                let kept = keys.into_iter().filter(|(key, _)| !is_discarded(key));
                kept.for_each(|(key, reason)| self.0.push(key, reason));
            }
            Some(Notices::Everything(reason)) => self.0.push_everything(reason),
            None => {}
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.release(|_| false);
    }
}
