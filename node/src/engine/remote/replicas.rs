//! Waits for local writes to reach other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::cluster::placement::{Configuration, Share};
use crate::cluster::slot_set::SlotSet;
use crate::engine::Engine;
use crate::protocols::routing::AwaitHolders;
use crate::replica::Replica;
use crate::replica::outbox::{AckTracker, Behind};

/// The interval for rechecking a member that was missing more than its queued changes.
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);

impl Engine {
    /// Returns a handle that records the slots that it writes to, for [`wait_for`](Self::wait_for).
    #[must_use]
    pub fn remembering(&self) -> Self {
        Self { written: Some(Arc::default()), ..self.clone() }
    }

    /// Returns the number of other members that hold all earlier writes of this node. Members that have not
    /// [caught up](crate::error::NotReady::CatchingUp) do not count. If there are more members than owners
    /// per key and this handle [remembers](Self::remembering) its writes, only the other owners of each
    /// written key count, and the minimum is returned.
    #[must_use]
    pub fn up_to_date(&self) -> usize {
        if !self.inner.append_buffered() {
            return 0;
        }
        let mut others = Others::of(&self.inner);
        others.ask();
        self.holders(&others)
    }

    /// Records a write to a slot, if this handle [remembers](Self::remembering) its writes.
    #[inline]
    pub(crate) fn remember(&self, slot: impl FnOnce() -> u16) {
        if let Some(written) = self.written.as_ref().filter(|_| !self.inner.store.slots.holds_all()) {
            written.lock().get_or_insert_with(SlotSet::none).insert(slot());
        }
    }

    /// Counts the members that hold the writes of this node, for a peer whose client has sent `WAIT`.
    pub(crate) async fn count_holders(
        self,
        AwaitHolders { members, patience_ms, slots }: AwaitHolders,
    ) -> u32 {
        let engine = Self { written: Some(Arc::new(Some(slots).into())), ..self };
        engine.wait_for(members as usize, Some(Duration::from_millis(patience_ms.into()))).await as u32
    }

    pub(crate) fn written_slots(&self) -> Option<SlotSet> {
        self.written.as_ref()?.lock().clone()
    }

    fn holders(&self, others: &Others<'_>) -> usize {
        let nodes = others.up_to_date();
        let Some(written) = self.written_slots() else { return nodes.len() };
        self.inner.cluster.lock().fewest_owners_among(&written, &nodes).unwrap_or(nodes.len())
    }

    /// Waits until `members` other members hold all earlier writes of this node, or until the optional
    /// timeout `patience` expires. Returns the number of members that are [up to date](Self::up_to_date) by
    /// then.
    pub async fn wait_for(&self, members: usize, patience: Option<Duration>) -> usize {
        let deadline = patience.map(|patience| Instant::now() + patience);
        let mut others = Others::of(&self.inner);
        loop {
            let notifier = others.news.clone();
            let changed = self.inner.progress_changed.notified();
            tokio::pin!(changed);
            // Register before checking, so that no notification is missed.
            changed.as_mut().enable();
            others.ask();
            let holders = self.holders(&others);
            if holders >= members || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return holders;
            }
            let news = async {
                tokio::select! {
                    biased;
                    () = notifier.notified() => {}
                    () = changed => {}
                }
            };
            // Sync sends no notification when it delivers a write, so poll as well.
            let until = Instant::now() + RECHECK_INTERVAL;
            let _ = timeout_at(deadline.map_or(until, |deadline| deadline.min(until)), news).await;
        }
    }
}

/// The state of the other members during one wait.
struct Others<'a> {
    engine: &'a Replica,
    /// Notified when any of the members has acknowledged changes.
    news: Arc<Notify>,
    /// What each member, by incarnation, still has to acknowledge. A member is listed only if everything that
    /// it is missing is in this node's replication queue for it.
    asked: BTreeMap<u64, MissingChanges>,
}

/// The changes that a member was missing when it was checked.
enum MissingChanges {
    Nothing,
    /// Queued changes, whose acknowledgement this tracker receives.
    Queued(Arc<AckTracker>),
}

impl MissingChanges {
    fn is_over(&self, incarnation: u64) -> bool {
        match self {
            Self::Nothing => true,
            Self::Queued(tracker) => tracker.is_held_by(incarnation),
        }
    }

    /// Returns whether no acknowledgement can arrive any more, because the queued changes were refused or the
    /// queue was replaced.
    fn is_void(&self, incarnation: u64) -> bool {
        match self {
            Self::Nothing => false,
            Self::Queued(tracker) => Arc::weak_count(tracker) == 0 && !self.is_over(incarnation),
        }
    }
}

impl<'a> Others<'a> {
    fn of(engine: &'a Replica) -> Self {
        Self { engine, news: Arc::default(), asked: BTreeMap::new() }
    }

    /// Starts tracking the members whose missing changes are not known yet.
    fn ask(&mut self) {
        let configuration = self.engine.cluster.lock().configuration().cloned();
        let members = configuration.as_ref().map_or_default(Configuration::members);
        for Share { node, incarnation, .. } in members {
            let is_known = self.asked.get(incarnation).is_some_and(|lacks| !lacks.is_void(*incarnation));
            if is_known || *incarnation == self.engine.incarnation {
                continue;
            }
            let tracker = Arc::new(AckTracker::notifying(&self.news));
            tracker.add(AckTracker::EVERYTHING);
            let lacks = match self.engine.fanout.await_all(node, &tracker) {
                Behind::Nothing => MissingChanges::Nothing,
                Behind::Awaited => MissingChanges::Queued(tracker),
                Behind::Unknown => continue,
            };
            self.asked.insert(*incarnation, lacks);
        }
    }

    /// Returns the members that hold every write: nothing was queued for them, or they have acknowledged all
    /// of it and refused nothing.
    fn up_to_date(&self) -> Vec<NodeId> {
        let over = self.asked.iter().filter(|(incarnation, lacks)| lacks.is_over(**incarnation));
        let over: BTreeSet<u64> = over.map(|(incarnation, _)| *incarnation).collect();
        let mut counting: Vec<NodeId> = {
            let cluster = self.engine.cluster.lock();
            let members = cluster.configuration().map_or_default(Configuration::members);
            let counts = |member: &&Share| {
                over.contains(&member.incarnation) && cluster.is_caught_up(member.incarnation)
            };
            members.iter().filter(counts).map(|member| member.node.clone()).collect()
        };
        counting.retain(|node| self.engine.fanout.is_all_queued(node));
        counting
    }
}
