//! Forwards commands to the owners of their keys, instead of fetching the keys.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::Hlc;

use crate::base::consistency::Consistency;
use crate::base::traces::Tracer;
use crate::engine::{Access, Engine, Intent, PinGuard};
use crate::services::forwarding::{ForwardedCommands, ForwardedQuery, UPDATE_WAIT_LIMIT};
use crate::services::reads::Wanted;

impl Engine {
    /// Returns whether this node holds the complete state of a key, and can serve a read of it.
    pub(crate) fn has_full_state(&self, key: &[u8], intent: Intent) -> bool {
        self.inner.store.serves(key) && !self.lacks(key, intent.search())
    }

    /// Returns whether a recall that returned `pins` has found all that the owners hold of an owned key.
    pub(crate) fn is_recalled(&self, key: &[u8], pins: &PinGuard) -> bool {
        self.serves_key(key) && self.inner.store.is_pinned(key) && pins.has_pins() && pins.check(key).is_ok()
    }

    /// Returns whether this node owns a key's slot and has its data.
    pub(crate) fn serves_key(&self, key: &[u8]) -> bool {
        self.inner.store.serves(key)
    }

    /// Returns whether this node owns a slot and has its data.
    #[inline]
    pub(crate) fn serves_slot(&self, slot: u16) -> bool {
        self.inner.store.serves_slot(slot.into())
    }

    /// Returns whether any command may be forwarded. Sources and traces need the key to be fetched.
    pub(crate) fn may_forward(&self) -> bool {
        self.is_serving()
            && !self.has_sources()
            && !self.inner.tracer.as_ref().is_some_and(Tracer::follows_any)
    }

    /// Returns whether an owner may execute a command at level `One` on this key.
    pub(crate) fn may_forward_key(&self, key: &[u8], access: Access) -> bool {
        let replica = &self.inner;
        let namespaces = self.inner.namespaces.now();
        let needs_copy = match access {
            Access::Read => replica.near.is_some(),
            // The owner that executes the update may not be in the quorum of the next read. Running loads and
            // subscribers must learn of the change in the order of this node's commands.
            Access::Write => {
                self.is_tracked() && self.level(key, Access::Read) != Consistency::One
                    || namespaces.loads_key(key)
                    || self.notifies()
                    || replica.clock.check().is_err()
            }
        };
        // Dependent values need the version that was read or written.
        !needs_copy && replica.store.is_foreign(key) && !namespaces.cascades_key(key) && !self.is_strong(key)
    }

    /// Lets owners execute commands for which [`may_forward_key`](Self::may_forward_key) holds.
    pub(crate) async fn forward(&self, commands: &mut ForwardedCommands, resp3: bool, takes_turn: bool) {
        self.services().forwarding.forward(commands, resp3, takes_turn).await;
        if self.inner.tracked.has_listeners() || self.services().reads.has_fetches() {
            self.forget_near_copies(commands.updated_keys());
        }
        self.inner.counters.fetched.add(commands.hits());
    }

    /// Sets whether the fetches of this handle belong to a pipeline that has forwarded commands and is not complete.
    pub(crate) fn set_holds_turn(&mut self, holds_turn: bool) {
        self.holds_turn = holds_turn;
    }

    /// Returns how long updates from the incarnation `sender` may wait here before it takes this node for silent.
    pub(crate) fn forwarding_patience(&self, sender: u64) -> Duration {
        let rtt = self.services().peers.by_incarnation(sender).map(|peer| peer.rtt());
        UPDATE_WAIT_LIMIT + 2 * rtt.unwrap_or_default()
    }

    /// Calls `write`. Returns its result with a time that covers its writes, or with zero if nothing was written.
    pub(crate) fn with_time_of_writes<R>(&self, write: impl FnOnce() -> R) -> (R, Hlc) {
        let clock = &self.inner.clock;
        let minted = clock.minted();
        let result = write();
        (result, if clock.minted() == minted { Hlc::ZERO } else { clock.latest() })
    }

    /// Checks that this node may execute the updates that a peer has forwarded at its time `sent`.
    pub(crate) fn check_forwarded_updates(&self, sent: Hlc) -> Result<(), &'static str> {
        let clock = &self.inner.clock;
        if !self.is_serving() || clock.check().is_err() {
            return Err("this node does not accept writes");
        }
        let age = Duration::from_millis(clock.now_ms().saturating_sub(sent.millis()));
        if age > clock.timeouts.request_age_limit {
            Err("the updates were sent too long ago")
        } else {
            Ok(())
        }
    }

    /// [Recalls](Self::recall) the keys of the queries, except for large foreign keys. Returns an owner's answers for
    /// those.
    pub(crate) async fn fetch_or_query(
        &self,
        queries: &[&ForwardedQuery],
        intent: Intent,
        resp3: bool,
    ) -> (PinGuard, Vec<Option<Bytes>>) {
        let forwarding = &self.services().forwarding;
        let mut answers = vec![None; queries.len()];
        let mut kept = self.fetch(queries.iter().map(|query| &query.key[..]), intent, Wanted::Small).await;
        let large = Vec::from_iter((0..queries.len()).filter(|at| kept.large.contains(&queries[*at].key)));
        if !large.is_empty() {
            let replies =
                forwarding.forward_large(large.iter().map(|at| queries[*at].clone()).collect(), resp3).await;
            large.iter().zip(replies).for_each(|(at, reply)| answers[*at] = reply);
            let unanswered = large.into_iter().filter(|at| answers[*at].is_none());
            let unanswered = BTreeSet::from_iter(unanswered.map(|at| &queries[at].key[..]));
            kept.join(self.fetch(unanswered, intent, Wanted::Latest).await);
        }
        self.inner.counters.fetched.add(answers.iter().flatten().count() as u64);
        (kept, answers)
    }
}
