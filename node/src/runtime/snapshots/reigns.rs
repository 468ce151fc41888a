//! Keeps the unanswered writes of a replaced primary from returning through snapshots.
//!
//! Each writer stores its [reign](Reign) beside its parts. A snapshot from a later reign wins, whenever it was taken.

use std::collections::BTreeMap;

use rumour_transport::NodeId;
use tokio::time::timeout;

use super::{Outcome, Party, Snapshots, ask};
use crate::base::timeouts::SILENCE_LIMIT;
use crate::protocols::routing::Reign;
use crate::replica::snapshot::protocol::{Reply, Request, State};
use crate::replica::snapshot::{Manifest, REIGN_PART, SnapshotError, plan};

impl Snapshots {
    /// Returns the reign in which a snapshot was taken, as the location of `holder` records it. Snapshots of earlier
    /// releases, and of clusters without reigns, have none.
    pub(super) async fn reign_of(&self, holder: &Party, manifest: &Manifest) -> Outcome<Option<Reign>> {
        let archive = self.archive()?;
        let id = manifest.id;
        let writers = manifest.portions.iter().filter(|portion| !portion.slots.is_empty());
        for writer in writers.map(|portion| &portion.writer) {
            let read = match &holder.peer {
                None => archive.read_part(id, writer, REIGN_PART, None).await.map(Reply::Read),
                Some(peer) => {
                    ask(peer, &Request::Read { id, writer: writer.clone(), number: REIGN_PART, offset: 0 })
                        .await
                }
            };
            match read {
                Ok(Reply::Read(file)) => return Ok(archive.open_reign(&file)),
                Ok(_) => return Err(holder.unexpected_reply()),
                Err(SnapshotError::Unreadable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Removes the snapshots from `states` that one of a later reign supersedes.
    pub(super) async fn hide_superseded(&self, parties: &[Party], states: &mut BTreeMap<NodeId, State>) {
        if !self.replica.needs_latest_data() || !plan::have_several_snapshots(states) {
            return;
        }
        let mut reigns = BTreeMap::new();
        for party in parties {
            let Some(State::Waits(Some(manifest))) = states.get(&party.node) else { continue };
            match timeout(SILENCE_LIMIT, self.reign_of(party, manifest)).await {
                Ok(Ok(reign)) => reigns.extend(reign.map(|reign| (&party.node, reign))),
                _ => drop(states.insert(party.node.clone(), State::Undecided)),
            }
        }
        for (node, reign) in &reigns {
            if reigns.values().any(|other| other.succeeds(reign))
                && let Some(State::Waits(Some(hidden))) = states.insert((*node).clone(), State::Waits(None))
            {
                self.start.lock().barrier.handle_superseded(hidden.began_ms);
            }
        }
    }

    /// Fails if this node's location has a snapshot of a later reign than that of the running nodes. A new snapshot would
    /// take its place, and lack its answered writes.
    pub(super) async fn check_not_superseded(&self) -> Outcome<()> {
        let Some(own) = self.services.routing.reign() else { return Ok(()) };
        // A location that cannot be read fails the round at a later step, if this node must write to it.
        let Ok(latest) = self.archive()?.find(None).await else { return Ok(()) };
        let saved = self.reign_of(&self.own_party(), &latest).await.ok().flatten();
        if saved.is_some_and(|saved| saved.succeeds(&own)) {
            return Err(SnapshotError::Unavailable(format!(
                "snapshot {} was taken under a later primary than the running nodes know, so it stays the latest: \
                 start the other members",
                latest.id.number
            )));
        }
        Ok(())
    }
}
