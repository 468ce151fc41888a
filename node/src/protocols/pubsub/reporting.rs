//! Decides which of the [expiries](super::expiries) that this node sees it reports, and when.

use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use rumour_crdt::{Entry, Expiry, Stamp};
use tokio::time::Instant;

use super::expiries::{Kept, Verdict, id_of};
use super::keyspace::notifications;
use super::{Audience, PubSubService, PublishedMessage};
use crate::base::timeouts::{FAILOVER_PATIENCE, SLOW_REPLY_TIMEOUT};
use crate::cluster::slot::slot_of;
use crate::cluster::slot_set::SlotSet;
use crate::protocols::routing::Primary;
use crate::replica::key_signals::Signal;

/// The time within which all members notice a crash. Until then, the first to notice it finds a relay to the primary.
const RELAY_PATIENCE: Duration = SLOW_REPLY_TIMEOUT;

impl PubSubService {
    /// Publishes the expiries that the store has signalled, or keeps them for later.
    pub(super) fn submit_signals(self: &Arc<Self>) {
        self.submit_or_keep(&mut self.kept.lock());
    }

    /// Like [`submit_signals`](Self::submit_signals), after a command has written `keys`. Their expiries cannot be
    /// left to the primary, because they must precede the command's events.
    pub(crate) fn submit_signals_before<'a>(self: &Arc<Self>, keys: impl Iterator<Item = &'a [u8]>) {
        let mut kept = self.kept.lock();
        self.submit_or_keep(&mut kept);
        for key in keys {
            for signal in kept.take(key) {
                if self.judge(key, signal, self.report_patience()) != Verdict::Forget {
                    self.report(key, signal);
                }
            }
        }
    }

    /// Returns how long the primary's report may take. Its clock may be behind, and its search takes time.
    fn report_patience(&self) -> Duration {
        self.peers.replica.clock.timeouts.notice_delay
    }

    fn submit_or_keep(self: &Arc<Self>, kept: &mut Kept) {
        let replica = &self.peers.replica;
        for (key, signal) in replica.signals.take() {
            // A foreign copy may be stale. But the owners may never see a write of this node that is replaced soon.
            let is_own =
                matches!(signal, Signal::Expired(it) if it.stamp.actor.get() == self.peers.me.incarnation);
            if replica.store.slots.is_foreign(&key) && !(is_own && replica.fanout.holds(&key)) {
                continue;
            }
            match self.judge(&key, signal, Duration::ZERO) {
                Verdict::Forget => {}
                Verdict::Keep if kept.insert(&key, signal, Instant::now()) => {}
                Verdict::Keep | Verdict::Report => self.report(&key, signal),
            }
        }
    }

    /// Reports the kept expiries that nobody else has reported in time.
    pub(super) fn review_kept(self: &Arc<Self>, now: Instant) {
        self.delivered.lock().forget_old(now);
        self.kept.lock().retain(now, |key, signal, age| {
            let verdict = self.judge(key, signal, age);
            if verdict == Verdict::Report {
                self.report(key, signal);
            }
            verdict == Verdict::Keep
        });
    }

    fn judge(&self, key: &[u8], signal: Signal, age: Duration) -> Verdict {
        let primary = || self.routing.primary(slot_of(key));
        let Signal::Expired(expiry) = signal else {
            // Nothing identifies the expiry of fields, so only the primary reports it.
            return match primary() {
                Primary::Here(_) => Verdict::Report,
                Primary::Undecided if age < FAILOVER_PATIENCE => Verdict::Keep,
                Primary::Undecided | Primary::Other(_) => Verdict::Forget,
            };
        };
        if self.is_delivered(key, expiry) {
            return Verdict::Forget;
        }
        if matches!(primary(), Primary::Here(_)) && age.is_zero() {
            return Verdict::Report;
        }
        let replica = &self.peers.replica;
        let later_write = |entry: &Entry| (entry.expiry() != expiry).then(|| entry.newest());
        let lifetime =
            Duration::from_millis(expiry.at_ms.unwrap_or(0).saturating_sub(expiry.stamp.time.millis()));
        match replica.store.peek(key, replica.clock.due_ms(), later_write).flatten() {
            // The key was renewed or deleted in time, and this node learned of it late.
            Some(write) if Some(write.time.millis()) < expiry.at_ms => Verdict::Forget,
            _ if age < self.report_patience() => Verdict::Keep,
            // This node may have missed earlier renewals. The writer knows if it had time to receive the value, and
            // has reported a real expiry unless it turns out to have crashed.
            Some(write) if lifetime > self.report_patience() && self.is_by_connected_owner(key, write) => {
                if age < FAILOVER_PATIENCE {
                    Verdict::Keep
                } else {
                    Verdict::Forget
                }
            }
            _ => Verdict::Report,
        }
    }

    fn is_delivered(&self, key: &[u8], expiry: Expiry) -> bool {
        let id = id_of(key, expiry);
        let events = self.events();
        let count = if events.has('x') { u64::from(events.has('K')) + u64::from(events.has('E')) } else { 0 };
        let delivered = self.delivered.lock();
        (0..count).all(|at| delivered.contains(id.wrapping_add(at)))
    }

    fn is_by_connected_owner(&self, key: &[u8], write: Stamp) -> bool {
        self.peers.by_incarnation(write.writer().get()).is_some_and(|peer| {
            self.peers.replica.cluster.lock().owners_among(slot_of(key), from_ref(peer.node())) > 0
        })
    }

    fn report(self: &Arc<Self>, key: &[u8], signal: Signal) {
        let replica = &self.peers.replica;
        let events = self.events();
        let submit =
            |class, event| notifications(events, class, event, key).for_each(|it| drop(self.submit(it)));
        match signal {
            Signal::Expired(expiry) => {
                let id = id_of(key, expiry);
                for (at, message) in (0..).zip(notifications(events, 'x', "expired", key)) {
                    self.submit(PublishedMessage {
                        audience: Audience::Expiry(id.wrapping_add(at)),
                        ..message
                    });
                }
            }
            Signal::FieldsExpired => {
                submit('h', "hexpired");
                if replica.store.key_use(key, replica.clock.now_ms()).is_none() {
                    submit('g', "del");
                }
            }
        }
    }

    /// Disconnects the subscribers of expiries if this node gets neither the primary's writes nor its reports.
    /// `relayed_since` holds the time since which that has been so.
    pub(super) fn check_relay(&self, relayed_since: &mut Option<Instant>) {
        if !(self.reports_expiries() && self.routing.has_one_primary() && self.routing.needs_relay(0)) {
            *relayed_since = None;
        } else if relayed_since.get_or_insert_with(Instant::now).elapsed() >= RELAY_PATIENCE {
            self.subscribers.disconnect_notified();
        }
    }

    fn reports_expiries(&self) -> bool {
        self.peers.replica.signals.is_notifying() && self.events().has('x')
    }

    /// Disconnects the subscribers of expiries if some keys have no connected owner that could report them.
    pub(super) fn check_reporters(&self) {
        let replica = &self.peers.replica;
        if !self.reports_expiries() || replica.store.slots.holds_all() {
            return;
        }
        let mut nodes = Vec::from_iter(self.peers.connected().iter().map(|peer| peer.node().clone()));
        nodes.push(self.peers.me.node.clone());
        let cluster = replica.cluster.lock();
        let lacks_owner = cluster.fewest_owners_among(&SlotSet::all(), &nodes) == Some(0);
        drop(cluster);
        if lacks_owner {
            self.subscribers.disconnect_notified();
        }
    }
}
