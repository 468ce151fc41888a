//! A voter's log and state machine. Both are in memory: a restarted node is a new voter.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, LogState, RaftLogReader, RaftSnapshotBuilder, Snapshot};
use tokio::sync::Notify;

use super::Types;
use super::wire::position;
use crate::base::lock_order::Mutex;
use crate::cluster::lock_group::command::{Applied, FIELDS_BYTES};
use crate::cluster::lock_group::recovery::Sealed;
use crate::cluster::lock_group::{Image, Machine};
use crate::replica::Replica;

/// The size at which a message of entries ends. Its last entry may exceed it.
const APPEND_BYTES: usize = 256 * 1024;

#[derive(Clone)]
pub(super) struct Storage {
    pub(super) memory: Arc<Mutex<Memory>>,
    /// Notified when entries have been applied.
    pub(super) applied: Arc<Notify>,
    replica: Arc<Replica>,
}

#[derive(Default)]
pub(super) struct Memory {
    vote: Option<VoteOf<Types>>,
    log: BTreeMap<u64, EntryOf<Types>>,
    pub(super) log_bytes: usize,
    pub(super) purged: Option<LogIdOf<Types>>,
    pub(super) applied: Option<LogIdOf<Types>>,
    membership: StoredMembershipOf<Types>,
    pub(super) machine: Machine,
}

fn entry_bytes(entry: &EntryOf<Types>) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.bytes(),
        _ => FIELDS_BYTES,
    }
}

impl Memory {
    fn last(&self) -> Option<LogIdOf<Types>> {
        self.log.last_key_value().map(|(_, entry)| entry.log_id).max(self.purged)
    }

    fn meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    fn drop_entries(&mut self, entries: &BTreeMap<u64, EntryOf<Types>>) {
        self.log_bytes -= entries.values().map(entry_bytes).sum::<usize>();
    }
}

impl Storage {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { memory: Arc::default(), applied: Arc::default(), replica }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.replica.clock.steady_ms()
    }

    /// Returns the end of the log, and the state after all of it, whether it is known to be committed or not.
    /// The voter's own state is left alone, because it may still answer requests.
    pub(super) fn replay(&self) -> io::Result<(Sealed, Option<Image>)> {
        let memory = self.memory.lock();
        let now_ms = self.now_ms();
        let mut machine = memory.machine.clone();
        let mut members = memory.membership.membership();
        let next = memory.applied.map_or(0, |applied| applied.index + 1);
        for (_, entry) in memory.log.range(next..).filter(|(_, entry)| Some(entry.log_id) > memory.applied) {
            match &entry.payload {
                EntryPayload::Normal(command) => _ = machine.apply(command, now_ms)?,
                EntryPayload::Membership(later) => members = later,
                EntryPayload::Blank => {}
            }
        }
        let last = memory.last().max(memory.applied).map(position);
        let sets = members.get_joint_config().clone();
        let image = machine.state().map(|_| machine.image(now_ms)).transpose()?;
        Ok((Sealed { last, sets, ..Sealed::default() }, image))
    }
}

impl RaftLogReader<Types> for Storage {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(self.memory.lock().log.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        let memory = self.memory.lock();
        let mut bytes = 0;
        let fits = |entry: &&EntryOf<Types>| {
            let has_room = bytes < APPEND_BYTES;
            bytes += entry_bytes(entry);
            has_room
        };
        Ok(memory
            .log
            .range(start..end.max(start))
            .map(|(_, entry)| entry)
            .take_while(fits)
            .cloned()
            .collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.memory.lock().vote)
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let memory = self.memory.lock();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.memory.lock().vote = Some(*vote);
        Ok(())
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>> + Send>(
        &mut self,
        entries: I,
        done: IOFlushed<Types>,
    ) -> io::Result<()> {
        let mut memory = self.memory.lock();
        for entry in entries {
            memory.log_bytes += entry_bytes(&entry);
            let replaced = memory.log.insert(entry.log_id.index, entry);
            memory.log_bytes -= replaced.as_ref().map_or(0, entry_bytes);
        }
        drop(memory);
        done.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut memory = self.memory.lock();
        let truncated = memory.log.split_off(&last.map_or(0, |last| last.index + 1));
        memory.drop_entries(&truncated);
        Ok(())
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> io::Result<()> {
        let mut memory = self.memory.lock();
        let kept = memory.log.split_off(&(through.index + 1));
        let purged = std::mem::replace(&mut memory.log, kept);
        memory.drop_entries(&purged);
        memory.purged = Some(through);
        Ok(())
    }
}

impl RaftSnapshotBuilder<Types> for Storage {
    type SnapshotData = Image;

    /// Only permits purging the log. The state is encoded when a follower needs it, which is rare.
    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Image>> {
        Ok(Snapshot { meta: self.memory.lock().meta(), snapshot: Image::default() })
    }
}

impl RaftStateMachine<Types> for Storage {
    type SnapshotData = Image;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let memory = self.memory.lock();
        Ok((memory.applied, memory.membership.clone()))
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            let mut memory = self.memory.lock();
            let mut applied = Applied::Done;
            match entry.payload {
                EntryPayload::Normal(command) => applied = memory.machine.apply(&command, self.now_ms())?,
                EntryPayload::Membership(members) => {
                    memory.membership = StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
                EntryPayload::Blank => {}
            }
            memory.applied = Some(entry.log_id);
            drop(memory);
            if let Some(responder) = responder {
                responder.send(applied);
            }
        }
        self.applied.notify_waiters();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, image: Image) -> io::Result<()> {
        let machine = Machine::from_image(image, self.now_ms())?;
        let mut memory = self.memory.lock();
        memory.applied = meta.last_log_id;
        memory.membership = meta.last_membership.clone();
        memory.machine = machine;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Image>>> {
        let memory = self.memory.lock();
        let snapshot =
            || Ok(Snapshot { meta: memory.meta(), snapshot: memory.machine.image(self.now_ms())? });
        memory.applied.map(|_| snapshot()).transpose()
    }
}
