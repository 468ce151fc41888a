//! Founding a cluster from a snapshot: each node loads what it will own, and only then is there a configuration.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::{StreamExt, stream};
use rumour_crdt::Entry;
use rumour_transport::NodeId;

use super::{Job, Outcome, Party, Snapshots, ask};
use crate::cluster::placement::{Configuration, Lineage, Owners};
use crate::cluster::slot_set::SlotSet;
use crate::error::NodeError;
use crate::events::Event;
use crate::runtime::Runtime;
use crate::snapshot::plan::{self, Reading};
use crate::snapshot::protocol::{Located, Reply, Request};
use crate::snapshot::{Activity, Manifest, Part, SnapshotError, SnapshotId, SnapshotInfo};
use crate::source::journal;
use crate::worker;

/// So much of a file goes to a peer at a time.
pub(super) const PIECE_BYTES: u64 = 4 * 1024 * 1024;
const FILES_AT_ONCE: usize = 4;
/// Configurations that leaders have planned and that a node keeps in mind.
const PLANS_LIMIT: usize = 16;

/// What a node has loaded so far.
pub(super) struct Loading {
    id: SnapshotId,
    snapshot: SnapshotInfo,
    /// Locked while more is loaded.
    slots: Arc<tokio::sync::Mutex<SlotSet>>,
    /// A leader that loses a node plans anew.
    plans: VecDeque<(Configuration, Job)>,
}

impl Runtime {
    /// Has these nodes load a snapshot, and founds the cluster with them. The others follow when they see that it lives.
    pub(super) async fn lead_load(self: &Arc<Self>, manifest: &Manifest, parties: Vec<Party>) -> Outcome<()> {
        // A node that cannot load stops by itself, and the others may do without it.
        let located = self.locate(manifest, &parties).await.map_err(SnapshotError::unavailable)?;
        plan::readings(&located, &SlotSet::all(), self.me.incarnation)?;
        let members = parties.iter().map(|party| (&party.node, party.incarnation));
        let configuration = self.engine.cluster.lock().plan_founding(members, self.engine.clock.wall_ms());
        let configuration = configuration.map_err(SnapshotError::unavailable)?;
        let request = Request::Load(Box::new(located), configuration.clone());
        loop {
            let replies =
                try_join_all(parties.iter().map(|party| self.ask_party(party, request.clone()))).await;
            if !replies.map_err(SnapshotError::unavailable)?.contains(&Reply::Working) {
                break;
            }
        }
        self.found_as_loaded(self.snapshots()?, configuration.lineage());
        Ok(())
    }

    /// Finds out who has the files of a snapshot.
    pub(super) async fn locate(self: &Arc<Self>, manifest: &Manifest, parties: &[Party]) -> Outcome<Located> {
        let replies =
            try_join_all(parties.iter().map(|party| self.ask_party(party, Request::Writers(manifest.id))))
                .await?;
        let mut holders: BTreeMap<NodeId, BTreeSet<u64>> = BTreeMap::new();
        for (party, reply) in parties.iter().zip(replies) {
            let Reply::Writers(writers) = reply else { return Err(party.out_of_turn()) };
            for writer in writers {
                holders.entry(writer).or_default().insert(party.incarnation);
            }
        }
        Ok(Located { manifest: manifest.clone(), holders })
    }

    /// Loads what this node owns by a configuration. Gives what says how that goes.
    pub(super) fn load_for(
        self: &Arc<Self>,
        located: Located,
        configuration: Configuration,
    ) -> Outcome<impl Future<Output = Outcome<Reply>> + use<>> {
        let (snapshots, id) = (self.snapshots()?, located.manifest.id);
        let refused = || SnapshotError::Unavailable(format!("{} has other data by now", self.me.node));
        let mut start = snapshots.start.lock();
        if snapshots.decided.is_cancelled() || start.follows.is_some() {
            return Err(refused());
        }
        let loading = start.loading.get_or_insert_with(|| {
            tracing::info!(number = id.number, "loading a snapshot");
            snapshots.origin.get_or_init(|| located.manifest.origin);
            Loading {
                id,
                snapshot: located.manifest.info(),
                slots: Arc::new(SlotSet::none().into()),
                plans: VecDeque::new(),
            }
        });
        if loading.id != id {
            drop(start);
            self.start_again("this node has begun to load another snapshot than the others");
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
        let (snapshots, manifest) = (self.snapshots()?, &located.manifest);
        // An operator may choose an older snapshot. Sources may have forgotten the deletes since then, and would accept its
        // queued writes.
        let is_latest = self.is_latest_of_waiting(manifest).await;
        let mut loaded = loaded.lock().await;
        let wanted = &Owners::of(&configuration).slots_of(self.me.incarnation) & &!&*loaded;
        let readings = plan::readings(&located, &wanted, self.me.incarnation)?;
        self.engine.clock.resume_after(manifest.until());
        self.engine.store.flush(manifest.flushed());
        // All owners load the same entries, so none is owed a purge for those that do not fit here.
        self.engine.store.raise_floor(manifest.until());
        self.engine.filling.lock().note_filled(&wanted);
        let (total, mut done) = (readings.len(), 0);
        // What was invalidated has to be known before the entries come.
        let stages: (Vec<_>, Vec<_>) = readings.into_iter().partition(|reading| reading.file.slots.is_none());
        for readings in <[_; 2]>::from(stages) {
            let load = |reading| self.detached(self.clone().load_file(manifest.id, reading, is_latest));
            let mut loads = stream::iter(readings).map(load).buffered(FILES_AT_ONCE);
            while let Some(outcome) = loads.next().await {
                done += 1;
                match outcome {
                    Ok(()) => snapshots.show(Activity::Reading, done, total),
                    Err(error @ SnapshotError::Unavailable(_)) => return Err(error),
                    Err(error) => {
                        self.fail(&NodeError::Snapshot(error.clone()));
                        return Err(error);
                    }
                }
            }
        }
        *loaded = &*loaded | &wanted;
        Ok(Reply::Done)
    }

    /// Whether no node that waits has a later snapshot. Boxed, because answering a request can lead here again.
    fn is_latest_of_waiting<'a>(self: &'a Arc<Self>, manifest: &'a Manifest) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let (_, states) = self.start_states().await;
            plan::latest(&states)
                .is_none_or(|latest| (latest.until(), latest.id) <= (manifest.until(), manifest.id))
        })
    }

    async fn load_file(self: Arc<Self>, id: SnapshotId, reading: Reading, keeps_queue: bool) -> Outcome<()> {
        let mut part = self.read_part(id, &reading).await?;
        let mut writes = 0;
        for (key, entry) in part.entries.iter_mut().filter(|_| !keeps_queue) {
            if let Some(subject) = journal::subject_of(key).filter(|_| journal::unwritten(entry).is_some()) {
                // The cached value has the same stamp. It must go too, because the source may never have got it.
                (*key, *entry) =
                    (Bytes::copy_from_slice(subject), Entry::tombstone(entry.stamp(), None).invalidated());
                writes += 1;
            }
        }
        if writes > 0 {
            tracing::warn!(
                writes,
                "queued writes are not sent to their sources again, because there is a later snapshot"
            );
        }
        let _pinned = self.engine.ready_to_merge(&part.entries).await;
        // What was read for a plan that was given up must not come into the cluster that lives by now.
        if self.awaits_snapshot() {
            worker::occupy(|| self.engine.load_part(part, &reading.slots));
        }
        Ok(())
    }

    /// Reads a file from this node's storage, or from the peer that has it.
    pub(super) async fn read_part(&self, id: SnapshotId, reading: &Reading) -> Outcome<Part> {
        let (archive, Reading { writer, file, holder, .. }) = (&self.snapshots()?.archive, reading);
        let Some(holder) = holder else {
            return archive.open_part(
                id,
                writer,
                file,
                &archive.read_part(id, writer, file.number, None).await?,
            );
        };
        let peer = self.incarnation(*holder);
        let peer = peer.ok_or_else(|| {
            SnapshotError::Unavailable(format!("the node with the files of {writer} is out of reach"))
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
        archive.open_part(id, writer, file, &bytes)
    }

    /// The cluster of this lineage lives from now on, and this node has loaded something.
    pub(super) fn found_as_loaded(self: &Arc<Self>, snapshots: &Snapshots, lineage: Lineage) {
        let planned = snapshots.start.lock().loading.as_mut().and_then(|loading| {
            let at = loading.plans.iter().position(|(planned, _)| planned.lineage() == lineage)?;
            let configuration = loading.plans[at].0.clone();
            loading.plans.retain(|(planned, _)| *planned == configuration);
            Some((configuration, loading.snapshot.clone()))
        });
        if snapshots.decided.is_cancelled() {
            return;
        }
        let Some((configuration, snapshot)) = planned else {
            return self
                .start_again("this node has begun to load a snapshot, and a cluster lives without it");
        };
        if let Some(folder) = snapshots.unfinished() {
            tracing::warn!(folder, "a snapshot was not finished here");
        }
        tracing::info!(
            number = snapshot.number,
            keys = snapshot.keys,
            "the cluster is founded from a snapshot"
        );
        self.emit(Event::SnapshotLoaded { number: snapshot.number, keys: snapshot.keys });
        {
            let mut status = snapshots.status.lock();
            (status.latest, status.progress) = (Some(snapshot), None);
        }
        let heard = self.engine.cluster.lock().found_as(&configuration, self.engine.clock.wall_ms());
        self.configuration_heard(heard);
        self.decide(snapshots);
    }
}
