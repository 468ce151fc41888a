//! Loads the latest snapshot before a join, if all survivors of the running cluster have missed its data.
//!
//! Survivors of an earlier reign then roll back to it. Otherwise sync merges both, as after a partition. An older
//! snapshot is never loaded, because the survivors may have removed the tombstones of the keys that were deleted since.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use rumour_crdt::{ActorId, Hlc};
use rumour_transport::NodeId;
use tokio::time::{Instant, timeout};

use super::{Outcome, Party, Snapshots};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::cluster::slot_set::SlotSet;
use crate::replica::progress::Transfer;
use crate::replica::report::events::Event;
use crate::replica::snapshot::protocol::{Reply, Request, State};
use crate::replica::snapshot::{Manifest, SnapshotError, SnapshotId, plan};

/// A snapshot that this node brings into a running cluster.
pub(super) struct Merging {
    pub(super) id: SnapshotId,
    pub(super) is_loaded: bool,
    /// Keeps the snapshot's tombstones until this node has synced with the survivors.
    _tombstones: Transfer,
}

impl Snapshots {
    /// Records up to which time this node has the data of a majority, and thus every answered write. Call it
    /// periodically, because the progress with a member is dropped when that member restarts.
    pub(in crate::runtime) fn record_completeness(&self) {
        if !self.records_completeness() {
            return;
        }
        let Some(owners) = self.replica.cluster.lock().owners().cloned() else { return };
        let mut pulled = self.replica.progress().pulled_until();
        pulled.insert(ActorId::new(self.peers.me.incarnation), self.replica.clock.send_time());

        let mut times = Vec::new();
        for member in owners.configuration().members() {
            times.push(pulled.get(&ActorId::new(member.incarnation)).copied().unwrap_or_default());
        }
        times.sort_unstable();
        let of_majority = times.iter().rev().nth(times.len() / 2).copied().unwrap_or_default();
        let mut complete_until = self.complete_until.lock();
        *complete_until = of_majority.max(*complete_until);
    }

    /// Returns the [recorded](Self::record_completeness) time, unless this node's settings keep no such record.
    pub(super) fn complete_until(&self) -> Option<Hlc> {
        self.records_completeness().then(|| *self.complete_until.lock())
    }

    fn records_completeness(&self) -> bool {
        self.archive.is_some() && self.replica.needs_latest_data()
    }

    /// Loads the latest snapshot if the running cluster lacks its data. Returns whether this node may join now.
    pub(super) async fn prepare_to_follow(
        self: &Arc<Self>,
        states: &mut BTreeMap<NodeId, State>,
    ) -> Outcome<bool> {
        // A broken location must not keep a node out of its cluster.
        if self.is_survey_due()
            && let Err(error) = self.survey().await
        {
            tracing::warn!(%error, "joining without knowing whether this node has a later snapshot");
        }
        self.update_own_state(&self.parties(), states).await;
        let merging = self.start.lock().merging.as_ref().map(|merging| (merging.id, merging.is_loaded));
        let manifest = match (plan::latest(states), merging) {
            (_, Some((_, true))) | (None, None) => return Ok(true),
            (None, Some((id, false))) => {
                return Err(SnapshotError::Unavailable(format!(
                    "this node has loaded only a part of snapshot {}: start a node that has it, or restart this \
                     node to continue without it",
                    id.number
                )));
            }
            (Some(manifest), _) => manifest,
        };
        if !plan::may_survivors_lack(manifest, states) {
            return Ok(true);
        }

        self.start.lock().members.clone_from(&manifest.members);
        // Check this first, so that every node that is not silent is among the parties.
        let awaits_seeds = self.runtime()?.poll_seed_wait();
        let mut parties = self.parties();
        let answers = join_all(parties.iter().map(|party| self.has_data_of(party, manifest))).await;
        if answers.contains(&Some(true)) {
            return Ok(true);
        }
        if awaits_seeds || answers.contains(&None) {
            return Ok(false);
        }

        parties.retain(|party| matches!(states.get(&party.node), Some(State::Waits(_) | State::Undecided)));
        self.load_for_survivors(manifest, &parties).await?;
        // The states are outdated after a long load.
        Ok(false)
    }

    /// Returns whether a party may have all writes from before a snapshot, or `None` if it does not answer.
    async fn has_data_of(self: &Arc<Self>, party: &Party, manifest: &Manifest) -> Option<bool> {
        match timeout(SILENCE_LIMIT, self.call_participant(party, Request::CompleteUntil)).await {
            Ok(Ok(Reply::CompleteUntil(time))) => {
                Some(time.is_none_or(|time| time.millis() >= manifest.began_ms))
            }
            _ => None,
        }
    }

    async fn load_for_survivors(self: &Arc<Self>, manifest: &Manifest, holders: &[Party]) -> Outcome<()> {
        let id = manifest.id;
        // Taking the snapshot's reign disconnects the other holders, so this node's own copy comes first.
        let located = match self.locate_whole(manifest, &[self.own_party()]).await {
            Ok(located) => located,
            Err(_) => self.locate_whole(manifest, holders).await?,
        };
        let mut reign = None;
        for holder in
            holders.iter().filter(|it| located.holders.values().any(|all| all.contains(&it.incarnation)))
        {
            reign = reign.or(self.reign_of(holder, manifest).await.map_err(SnapshotError::unavailable)?);
        }
        let readings = plan::readings(&located, &SlotSet::all(), self.peers.me.incarnation)?;
        let tombstones = self.replica.progress().begin_transfer(Instant::now());
        {
            let mut start = self.start.lock();
            if start.loading.is_some() {
                return Err(SnapshotError::unavailable("another node has begun to load a snapshot"));
            }
            start.merging = Some(Merging { id, is_loaded: false, _tombstones: tombstones });
        }

        tracing::warn!(
            number = id.number,
            "the running nodes lack the data of a snapshot: loading it before joining them"
        );
        let routing = &self.services.routing;
        self.replica.clock.resume_after(manifest.until());
        if let Err(error) = routing.prepare_to_load(reign, manifest.flushed(), &self.services).await {
            // The node is in the snapshot's reign now, and may still hold a flush of an earlier one.
            self.start_again("this node cannot prepare to load its snapshot");
            return Err(SnapshotError::unavailable(error));
        }
        let loaded = self.load_files(manifest, readings, true).await;
        self.status.lock().progress = None;
        loaded?;
        routing.handle_loaded();
        if let Some(merging) = &mut self.start.lock().merging {
            merging.is_loaded = true;
        }
        self.replica.emit(Event::SnapshotLoaded { number: id.number, keys: manifest.info().keys });
        Ok(())
    }
}
