//! Founds a cluster from a snapshot. Each node loads the slots that it will own before the first
//! configuration takes effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{StreamExt, stream};
use rumour_crdt::Entry;
use rumour_transport::NodeId;

use super::{Job, Outcome, Party, Snapshots, ask};
use crate::base::worker;
use crate::cluster::placement::{Configuration, Lineage, Owners};
use crate::cluster::slot_set::SlotSet;
use crate::protocols::libraries::Catalog;
use crate::replica::report::events::Event;
use crate::replica::snapshot::plan::Reading;
use crate::replica::snapshot::protocol::{Located, Reply, Request};
use crate::replica::snapshot::{Activity, Manifest, Part, SnapshotError, SnapshotId, SnapshotInfo, plan};
use crate::replica::source::journal;

/// Bytes of a file sent to a peer per request.
pub(super) const PIECE_BYTES: u64 = 4 * 1024 * 1024;
const CONCURRENT_FILES: usize = 4;
/// Maximum number of planned configurations that a node remembers.
const PLANS_LIMIT: usize = 16;

/// The progress of loading a snapshot on this node.
pub(super) struct Loading {
    id: SnapshotId,
    snapshot: SnapshotInfo,
    /// The nodes whose own locations may hold a later snapshot.
    awaited: BTreeSet<NodeId>,
    /// The slots loaded so far. Locked while more slots are loaded.
    slots: Arc<tokio::sync::Mutex<SlotSet>>,
    /// Planned configurations and their load jobs. A leader plans again when it loses a node.
    plans: VecDeque<(Configuration, Job)>,
}

impl Snapshots {
    /// Instructs `parties` to load a snapshot, and founds the cluster with them. The other parties follow
    /// when they see that the cluster is running.
    pub(super) async fn lead_load(self: &Arc<Self>, located: Located, parties: Vec<Party>) -> Outcome<()> {
        let members = parties.iter().map(|party| (&party.node, party.incarnation));
        let configuration = self.replica.cluster.lock().plan_founding(members, self.replica.clock.wall_ms());
        let configuration = configuration.map_err(SnapshotError::unavailable)?;
        let id = located.manifest.id;
        let request = Request::Load(Box::new(located), configuration.clone());
        loop {
            let replies =
                try_join_all(parties.iter().map(|party| self.call_participant(party, request.clone()))).await;
            if !replies.map_err(SnapshotError::unavailable)?.contains(&Reply::Working) {
                break;
            }
        }
        // Remove the marker first, or a node that cannot reach the new cluster would found another one.
        let final_snapshot = self.start.lock().barrier.final_snapshot;
        if final_snapshot == Some(id) {
            let _ = self.record_failure(self.archive()?.unmark_final(id).await);
        }
        self.finish_snapshot_start(configuration.lineage())
    }

    /// Locates a snapshot, and fails unless the parties have all its slots.
    pub(super) async fn locate_whole(
        self: &Arc<Self>,
        manifest: &Manifest,
        parties: &[Party],
    ) -> Outcome<Located> {
        // A node that cannot load stops by itself, and the others may continue without it.
        let located = self.locate(manifest, parties).await.map_err(SnapshotError::unavailable)?;
        plan::readings(&located, &SlotSet::all(), self.peers.me.incarnation)?;
        Ok(located)
    }

    /// Finds out which nodes have the files of a snapshot.
    pub(super) async fn locate(self: &Arc<Self>, manifest: &Manifest, parties: &[Party]) -> Outcome<Located> {
        let replies = try_join_all(
            parties.iter().map(|party| self.call_participant(party, Request::Writers(manifest.id))),
        )
        .await?;
        let mut holders: BTreeMap<NodeId, BTreeSet<u64>> = BTreeMap::new();
        for (party, reply) in parties.iter().zip(replies) {
            let Reply::Writers(writers) = reply else { return Err(party.unexpected_reply()) };
            for writer in writers {
                holders.entry(writer).or_default().insert(party.incarnation);
            }
        }
        Ok(Located { manifest: manifest.clone(), holders })
    }

    /// Starts loading the slots that this node owns in `configuration`. Returns a future that reports the
    /// state of the load.
    pub(super) fn load_for(
        self: &Arc<Self>,
        located: Located,
        configuration: Configuration,
    ) -> Outcome<impl Future<Output = Outcome<Reply>> + use<>> {
        self.archive()?;
        let id = located.manifest.id;
        let refused = || SnapshotError::Unavailable(format!("{} already has other data", self.peers.me.node));
        let mut start = self.start.lock();
        if self.decided.is_cancelled() || start.follows.is_some() {
            return Err(refused());
        }
        let awaited = &located.manifest.awaited() - &start.barrier.replaced;
        let has_other_data = start.merging.as_ref().is_some_and(|merging| merging.id != id);
        let loading = start.loading.get_or_insert_with(|| {
            tracing::info!(number = id.number, "loading a snapshot");
            self.origin.get_or_init(|| located.manifest.origin);
            self.loaded.get_or_init(|| located.manifest.until());
            Loading {
                id,
                snapshot: located.manifest.info(),
                awaited: if located.manifest.is_shared { BTreeSet::new() } else { awaited },
                slots: Arc::new(SlotSet::none().into()),
                plans: VecDeque::new(),
            }
        });
        if loading.id != id || has_other_data {
            drop(start);
            self.start_again("this node started loading a different snapshot from the other nodes");
            return Err(refused());
        }
        if let Some((_, job)) = loading.plans.iter().find(|(planned, _)| *planned == configuration) {
            return Ok(job.poll());
        }
        let job = Job::begin(self, self.clone().load(located, configuration.clone(), loading.slots.clone()));
        let polled = job.poll();
        loading.plans.truncate(PLANS_LIMIT - 1);
        loading.plans.push_front((configuration, job));
        Ok(polled)
    }

    async fn load(
        self: Arc<Self>,
        located: Located,
        configuration: Configuration,
        loaded: Arc<tokio::sync::Mutex<SlotSet>>,
    ) -> Outcome<Reply> {
        let manifest = &located.manifest;
        // An operator may choose an older snapshot. Sources may have forgotten the deletes since then, and would accept its
        // queued writes.
        let is_latest = self.is_latest_of_waiting(manifest).await;
        let mut loaded = loaded.lock().await;
        let wanted = &Owners::of(&configuration).slots_of(self.peers.me.incarnation) & &!&*loaded;
        let readings = plan::readings(&located, &wanted, self.peers.me.incarnation)?;
        // All owners load the same entries, so none is owed a purge for those that do not fit here.
        self.replica.store.raise_floor(manifest.until());
        self.replica.filling.lock().record_filled(&wanted);
        self.load_files(manifest, readings, is_latest).await?;
        *loaded = &*loaded | &wanted;
        Ok(Reply::Done)
    }

    /// Merges files of a snapshot into the store. Stops the node if one is damaged.
    pub(super) async fn load_files(
        self: &Arc<Self>,
        manifest: &Manifest,
        readings: Vec<Reading>,
        is_latest: bool,
    ) -> Outcome<()> {
        self.replica.clock.resume_after(manifest.until());
        self.replica.store.flush(manifest.flushed());
        let total = readings.len();
        let mut done = 0;
        // Invalidations must be loaded before the entries.
        let stages: (Vec<_>, Vec<_>) = readings.into_iter().partition(|reading| reading.file.slots.is_none());
        for readings in <[_; 2]>::from(stages) {
            let load = |reading| self.detached(self.clone().load_file(manifest.id, reading, is_latest));
            let mut loads = stream::iter(readings).map(load).buffered(CONCURRENT_FILES);
            while let Some(outcome) = loads.next().await {
                done += 1;
                match outcome {
                    Ok(()) => self.show(Activity::Reading, done, total),
                    Err(error @ SnapshotError::Unavailable(_)) => return Err(error),
                    Err(error) => {
                        self.fail(error.clone());
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether no waiting node has a later snapshot. Boxed, because answering a request can call this
    /// function recursively.
    fn is_latest_of_waiting<'a>(self: &'a Arc<Self>, manifest: &'a Manifest) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let (_, states) = self.start_states().await;
            plan::latest(&states)
                .is_none_or(|latest| (latest.until(), latest.id) <= (manifest.until(), manifest.id))
        })
    }

    async fn load_file(self: Arc<Self>, id: SnapshotId, reading: Reading, keeps_queue: bool) -> Outcome<()> {
        let mut part = self.read_part(id, &reading).await?;
        let libraries = take_libraries(&mut part)?;
        let mut writes = 0;
        for (key, entry) in part.entries.iter_mut().filter(|_| !keeps_queue) {
            if let Some(subject) = journal::subject_of(key).filter(|_| journal::unwritten(entry).is_some()) {
                // The cached value has the same stamp. Delete it too, because the source may never have
                // received it.
                *key = Bytes::copy_from_slice(subject);
                *entry = Entry::tombstone(entry.stamp(), None).invalidated();
                writes += 1;
            }
        }
        if writes > 0 {
            tracing::warn!(
                writes,
                "queued writes are not resent to their sources, because a later snapshot exists"
            );
        }
        let _pinned = self.replica.load_for_merge(&part.entries).await;
        // Data read for an abandoned plan must not enter a cluster that is already running.
        if self.awaits_snapshot() {
            let taken = self.loaded.get().copied().unwrap_or_default();
            worker::occupy(|| self.replica.load_part(part, &reading.slots, taken));
            self.services.libraries.start_with(libraries);
        }
        Ok(())
    }

    /// Reads a file from this node's storage, or from the peer that has it.
    pub(super) async fn read_part(&self, id: SnapshotId, reading: &Reading) -> Outcome<Part> {
        let archive = self.archive()?;
        let Reading { writer, file, holder, .. } = reading;
        let Some(holder) = holder else {
            return archive.open_part(
                id,
                writer,
                file,
                &archive.read_part(id, writer, file.number, None).await?,
            );
        };
        let peer = self.peers.by_incarnation(*holder);
        let peer = peer.ok_or_else(|| {
            SnapshotError::Unavailable(format!("the node with the files of {writer} is unreachable"))
        })?;
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < file.bytes {
            let request =
                Request::Read { id, writer: writer.clone(), number: file.number, offset: bytes.len() as u64 };
            match ask(&peer, &request).await? {
                Reply::Read(piece) if !piece.is_empty() => bytes.extend_from_slice(&piece),
                _ => break,
            }
        }
        archive.open_part(id, writer, file, &bytes).map_err(|error| match error {
            SnapshotError::Unreadable { file, problem } => {
                SnapshotError::Unreadable { file: format!("{}'s copy of {file}", peer.node()), problem }
            }
            other => other,
        })
    }

    /// Completes the start of a node that has loaded snapshot data, once the cluster of `lineage` is running.
    /// Stops the node if it did not load for that cluster.
    pub(super) fn finish_snapshot_start(self: &Arc<Self>, lineage: Lineage) -> Outcome<()> {
        let planned = self.start.lock().loading.as_mut().and_then(|loading| {
            let at = loading.plans.iter().position(|(planned, _)| planned.lineage() == lineage)?;
            let configuration = loading.plans[at].0.clone();
            loading.plans.retain(|(planned, _)| *planned == configuration);
            Some((configuration, loading.snapshot.clone(), loading.awaited.clone()))
        });
        if self.decided.is_cancelled() {
            return Ok(());
        }
        let Some((configuration, snapshot, mut absent)) = planned else {
            self.start_again(
                "this node started loading a snapshot, but a cluster is already running without it",
            );
            return Ok(());
        };
        absent.retain(|node| configuration.incarnation_of(node).is_none());
        if !absent.is_empty() {
            self.report_possible_loss(format!(
                "snapshot {} was loaded without {}, which may have later data: start them with their snapshot \
                 locations, and see `rumour status` there",
                snapshot.number,
                plan::names(&absent)
            ));
        }
        if let Some(folder) = self.unfinished() {
            tracing::warn!(folder, "found a snapshot that was not finished");
        }
        tracing::info!(
            number = snapshot.number,
            keys = snapshot.keys,
            "founding the cluster from a snapshot"
        );
        self.replica.emit(Event::SnapshotLoaded { number: snapshot.number, keys: snapshot.keys });
        {
            let mut status = self.status.lock();
            status.latest = Some(snapshot);
            status.progress = None;
        }
        let outcome =
            self.replica.cluster.lock().found_with_config(&configuration, self.replica.clock.wall_ms());
        self.runtime()?.handle_configuration(outcome);
        self.decide()
    }
}

/// Removes the function libraries from the entries of a file.
pub(super) fn take_libraries(part: &mut Part) -> Outcome<Catalog> {
    Catalog::take_from(&mut part.entries).map_err(|error| {
        SnapshotError::Unavailable(format!("the function libraries of the snapshot cannot be read: {error}"))
    })
}
