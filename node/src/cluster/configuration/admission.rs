//! Decides when a connected node with a new name may be admitted.

use std::collections::BTreeMap;
use std::time::Duration;

use rumour_transport::NodeId;
use tokio::time::Instant;

use super::ClusterConfig;
use crate::cluster::placement::{RingEpoch, Share};

const FIRST_MINUTE_MS: u64 = 60_000;
/// The admission delay during the cluster's first minute. It lets newcomers that start together be admitted
/// together.
const INITIAL_ADMISSION_DELAY: Duration = Duration::from_secs(1);
/// How long after a graceful stop a name is admitted without a trial.
const RETURN_WINDOW: Duration = Duration::from_secs(300);

/// The names of the members that stopped gracefully, each with the time of the first tick after its stop.
pub(super) type StoppedNames = BTreeMap<NodeId, Option<Instant>>;

impl ClusterConfig {
    /// Remembers the name of a member that has announced its shutdown. It has passed a trial before, and a
    /// graceful stop is no sign of a crash loop.
    pub(super) fn note_stopped(&mut self, incarnation: u64) {
        // A member that has handed over its slots may have been removed several configurations ago.
        let earlier =
            self.peers.values().map(|peer| &peer.share).filter(|peer| self.history.knows(&peer.node));
        let member =
            self.current_and_former_members().chain(earlier).find(|one| one.incarnation == incarnation);
        if let Some(node) = member.map(|member| member.node.clone()) {
            self.stopped.insert(node, None);
        }
    }

    /// Schedules the admission of newcomers. There is no trial period in the cluster's first minute, when all
    /// nodes are new.
    pub(super) fn note_newcomers(&mut self, now: Instant, now_ms: u64) {
        let Some(known) = self.acceptor.agreed() else { return };
        // One stop exempts one admission, so that a crash loop that follows it is on trial again.
        let is_away = |node: &NodeId| known.incarnation_of(node).is_none_or(|one| self.ended.contains(one));
        self.stopped.retain(|node, since| is_away(node) && now < *since.get_or_insert(now) + RETURN_WINDOW);
        let is_young = now_ms < known.lineage().founded_ms.saturating_add(FIRST_MINUTE_MS);
        let mut newcomers = self.present();
        newcomers.retain(|incarnation| !known.names(*incarnation));
        self.admission_due.retain(|incarnation, _| newcomers.contains(incarnation));
        let wait = if !is_young {
            self.settings.trial
        } else if known.epoch() == RingEpoch::FIRST && newcomers.len() <= 2 {
            // Admit immediately, so that batching for large clusters does not slow the start of a small one.
            Duration::ZERO
        } else {
            INITIAL_ADMISSION_DELAY.min(self.settings.trial)
        };
        // An incarnation that was removed during a partition has run for longer than any trial.
        let is_back = |one: &&Share| self.stopped.contains_key(&one.node) || self.history.has_listed(one);
        let back = self.peers.values().map(|peer| &peer.share).filter(is_back).map(|one| one.incarnation);
        self.admission_due.extend(back.filter(|one| newcomers.contains(one)).map(|one| (one, now)));
        for newcomer in newcomers {
            self.admission_due.entry(newcomer).or_insert(now + wait);
        }
    }
}
