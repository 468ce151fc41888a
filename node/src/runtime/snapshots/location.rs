//! This node's snapshot location: whether it is writable, and which of its snapshots are final or must be kept.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rumour_crdt::Hlc;
use tokio::time::timeout;

use super::{Outcome, Snapshots, ask};
use crate::cluster::placement::Configuration;
use crate::replica::error::NotReady;
use crate::replica::snapshot::SnapshotError;
use crate::replica::snapshot::protocol::{Reply, Request};

/// How long the probe of the location may delay the start. It continues in the background after that.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// Number of recent snapshots that a review reads. The cluster may have added some since this node started.
const REVIEW_LIMIT: usize = 4;

impl Snapshots {
    /// Reports the outcome of an operation on this node's location, if the storage failed.
    pub(super) fn record_failure<T>(&self, outcome: Outcome<T>) -> Outcome<T> {
        if let Err(SnapshotError::Storage(error)) = &outcome {
            tracing::error!(%error, "this node cannot write snapshots: check the space and permissions of its location");
            self.status.lock().location_error = Some(error.clone());
        }
        outcome
    }

    pub(super) fn report_possible_loss(&self, warning: String) {
        tracing::warn!("{warning}");
        self.status.lock().possible_loss = Some(warning);
    }

    pub(super) async fn probe_location(self: &Arc<Self>) {
        let snapshots = self.clone();
        let probe = self.detached(async move {
            snapshots.record_failure(snapshots.archive()?.probe(snapshots.peers.me.node.as_str()).await)
        });
        let _ = timeout(PROBE_WAIT, probe).await;
    }

    /// Records beside the latest snapshot that all members have said goodbye, so that nodes with other names
    /// may load it.
    pub(super) async fn mark_final(&self) {
        let Some(latest) = self.status.lock().latest.clone() else { return };
        let mark = async {
            let manifest = self.archive()?.find(Some(latest.number)).await?;
            self.archive()?.mark_final(manifest.id).await
        };
        if let Err(error) = mark.await {
            tracing::warn!(%error, "the snapshot is not marked as final: nodes with new names may need `rumour snapshot restore`");
        }
    }

    pub(super) async fn review_task(self: Arc<Self>) {
        self.start_decided().await;
        if let Err(error) = self.review_once().await {
            tracing::debug!(%error, "earlier snapshots will be reviewed after the next one");
        }
    }

    /// Protects a snapshot whose data the cluster may lack. It must succeed before any snapshot is removed.
    pub(super) async fn review_once(&self) -> Outcome<()> {
        self.reviewed.get_or_try_init(|| self.review()).await.copied()
    }

    async fn review(&self) -> Outcome<()> {
        let lineage = self.replica.cluster.lock().configuration().map(Configuration::lineage);
        let lineage = lineage.ok_or_else(|| SnapshotError::unavailable(NotReady::NoCluster))?;
        // A cluster that started empty has a new origin, and retention spares the snapshots of other origins.
        let Some(loaded) = self.loaded().await? else { return Ok(()) };

        let archive = self.archive()?;
        let mut folders = archive.folders().await?;
        folders.retain(|_, folder| folder.has_manifest);
        for (id, folder) in folders.into_iter().rev().take(REVIEW_LIMIT) {
            let manifest = match archive.manifest(id).await {
                Err(SnapshotError::Unreadable { .. }) => continue,
                read => read?,
            };
            let was_loaded = manifest.until() == loaded;
            if !was_loaded && manifest.began_ms >= lineage.founded_ms {
                continue;
            }
            if !was_loaded && (folder.is_final || manifest.until() > loaded) {
                self.report_possible_loss(format!(
                    "the cluster started without snapshot {0}, which may have later data: run `rumour snapshot \
                     restore {0}` on this node, with --overwrite to replace existing keys, and then delete {1}",
                    id.number,
                    archive.path(id)
                ));
                archive.mark_kept(id).await?;
            }
            if folder.is_final {
                archive.unmark_final(id).await?;
            }
            break;
        }
        Ok(())
    }

    /// Returns the time of the snapshot that the cluster was founded from. Nodes that joined later fetch it.
    async fn loaded(&self) -> Outcome<Option<Hlc>> {
        if self.loaded.get().is_none() {
            let peers = self.peers.met_owners();
            let request = Request::Loaded;
            for reply in try_join_all(peers.iter().map(|peer| ask(peer, &request))).await? {
                if let Reply::Loaded(Some(time)) = reply {
                    self.loaded.get_or_init(|| time);
                }
            }
        }
        Ok(self.loaded.get().copied())
    }
}
