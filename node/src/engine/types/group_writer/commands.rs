//! The changes that the commands for groups make. A node without the Redis port only copies groups.

use rumour_crdt::{ActorId, Element, Selection, Stream, StreamId, ValueType, varint};

use super::GroupWriter;
use crate::engine::write::elements::Projection;
use crate::engine::{Editor, Writer, check_name};
use crate::replica::consumer_groups::{ConsumerId, Cursor, Group, Name, Names, Part, Pending, id_in};
use crate::replica::error::CacheError;
use crate::replica::state::limits::allow_reserve;

/// The approximate memory size of a pending entry, and of a group or a consumer besides its name.
pub(crate) const GROUP_ITEM_BYTES: usize = 160;
/// How far groups may exceed the size limit of their key, so that a full stream can still be consumed.
const RESERVE_BYTES: usize = 16 * 1024 * 1024;
/// Puts a recreated group ahead of its predecessor, however often that was moved meanwhile.
const GENERATION_STEP: u64 = 1 << 24;
/// The most entries, and the longest name of a group or a consumer, that a change in place has room for in its record.
pub(super) const IN_PLACE_ENTRIES_LIMIT: usize = 40;
pub(super) const IN_PLACE_NAME_BYTES_LIMIT: usize = 512;
/// How long after its delivery a missed entry is awaited. A crash may have lost it for good.
const MISSED_ENTRY_MS_MAX: u64 = 24 * 60 * 60 * 1000;
const PARTS: [Part; 5] = [Part::Consumer, Part::Delivery, Part::Claim, Part::Assignment, Part::Deferred];

impl<'a> Writer<'a> {
    /// Calls `change` with a group. Returns `None` if the stream or the group does not exist.
    pub(crate) fn change_group<R, E: From<CacheError>>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut GroupWriter<'_, 'a>) -> Result<R, E>,
    ) -> Result<Option<R>, E> {
        self.expect_type(ValueType::Stream)?;
        let Some((group, cursor)) = self.stored_stream().and_then(|stream| Group::open(stream, name)) else {
            return Ok(None);
        };
        let names = Names::of(name);
        let settlement = group.has_rivals().then(|| Settlement::of(&group, name));
        let mut writer = self.group_writer(names, cursor, settlement.is_some());
        if let Some(Settlement { obsolete, unassigned, deferred }) = settlement {
            writer.remove(obsolete)?;
            deferred.iter().try_for_each(|(name, cursor)| writer.put(name, cursor))?;
            unassigned.iter().try_for_each(|it| writer.put(&names.assignment(it.consumer, it.id), b""))?;
        }
        let result = change(&mut writer);
        writer.finish(name)?;
        result.map(Some)
    }

    /// Checks that a group or a consumer with this name can be added.
    pub(crate) fn check_group_name(&self, name: &[u8]) -> Result<(), CacheError> {
        check_name(Names::cursor(name).len())?;
        allow_reserve(self.check_room(GROUP_ITEM_BYTES + name.len()), RESERVE_BYTES)
    }

    /// Removes a group, and returns whether it existed.
    pub(crate) fn destroy_group(&mut self, name: &[u8]) -> Result<bool, CacheError> {
        let Some(stream) = self.stored_stream() else { return Ok(false) };
        let Some(cursor) = stream.group_element(&Names::cursor(name)) else { return Ok(false) };
        let Some((group, Cursor { generation, .. })) = Group::open(stream, name) else { return Ok(false) };
        let mut next = Vec::new();
        varint::put(&mut next, generation.max(group.first_generation()).saturating_add(GENERATION_STEP));
        let all = PARTS.into_iter().flat_map(|part| group.elements(part)).chain([cursor]).collect();
        self.remove_selected(all)?;
        let marker = Names::of(name).generation();
        self.elements_unchecked(Projection::VALUES)?.put_position(|_, _| &marker[..], &next);
        Ok(true)
    }

    fn stored_stream(&self) -> Option<Stream<'_>> {
        self.view()?.stream()
    }
}

/// The changes that store what readers make of concurrent changes of a group.
struct Settlement {
    obsolete: Selection,
    unassigned: Vec<Pending>,
    deferred: Vec<(Name, Vec<u8>)>,
}

impl Settlement {
    fn of(group: &Group<'_>, group_name: &[u8]) -> Self {
        let names = Names::of(group_name);
        let is_acknowledged = |name: &[u8]| group.pending_entry(id_in(name)).is_none();
        let is_misassigned = |name: &[u8]| {
            group
                .pending_entry(id_in(name))
                .is_none_or(|it| names.assignment(it.consumer, it.id)[..] != *name)
        };
        let deliveries = group.elements(Part::Delivery).chain(group.elements(Part::Claim));
        let assignments = group.elements(Part::Assignment).filter(|it| is_misassigned(it.name));
        let is_unassigned =
            |it: &Pending| group.stream.group_element(&names.assignment(it.consumer, it.id)).is_none();
        Self {
            obsolete: deliveries
                .filter(|it| is_acknowledged(it.name))
                .chain(assignments)
                .chain(group.spent_cursors())
                .collect(),
            deferred: group.cursors_to_defer(group_name),
            unassigned: group.pending(StreamId::MIN).filter(is_unassigned).collect(),
        }
    }
}

impl<'w, 'a> GroupWriter<'w, 'a> {
    /// Opens a group for a change in place. Returns `None` if it does not exist, or if it takes a [`Writer`].
    pub(in crate::engine) fn open_settled(key: Editor<'w, 'a>, name: &[u8], actor: ActorId) -> Option<Self> {
        let (group, cursor) = Group::open(key.stream()?, name)?;
        let is_covered = !group.has_rivals() && name.len() <= IN_PLACE_NAME_BYTES_LIMIT;
        is_covered.then(|| Self { key, actor, names: Names::of(name), cursor, has_changed: false })
    }

    /// Returns whether this writer can deliver or acknowledge so many entries. `repeats` says that the change may write an
    /// element twice.
    pub(crate) fn takes(&self, consumer: &[u8], entries: usize, repeats: bool) -> bool {
        let fits = entries <= IN_PLACE_ENTRIES_LIMIT && consumer.len() <= IN_PLACE_NAME_BYTES_LIMIT;
        fits && !repeats || matches!(self.key, Editor::Writer { .. })
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.key.now_ms()
    }

    /// Returns whether a pending entry is absent and may still arrive, so that it must not be treated as deleted.
    pub(crate) fn awaits_entry(&self, pending: Pending) -> bool {
        self.now_ms().saturating_sub(pending.delivered_ms) < MISSED_ENTRY_MS_MAX
            && self.group().may_lack_entry(pending.id, self.actor)
    }

    /// Checks that there is room for a consumer and for this many pending entries.
    pub(crate) fn check_room(&self, consumer: &[u8], entries: usize) -> Result<(), CacheError> {
        check_name(consumer.len())?;
        allow_reserve(
            self.key.check_room(consumer.len() + (entries + 1).saturating_mul(GROUP_ITEM_BYTES)),
            RESERVE_BYTES,
        )
    }

    /// Removes a consumer, and returns the number of its pending entries, which are dropped.
    pub(crate) fn remove_consumer(&mut self, consumer: ConsumerId) -> Result<usize, CacheError> {
        let group = self.group();
        let pending = Vec::from_iter(group.pending_of(consumer, StreamId::MIN).map(|it| it.id));
        let record = group.stream.group_element(&self.names.of_consumer(Part::Consumer, consumer));
        let record = Selection::from_iter(record);
        self.remove(record)?;
        self.drop_pending(&pending)
    }

    /// Makes an entry pending as if for the first time.
    pub(crate) fn deliver(&mut self, pending: Pending) -> Result<(), CacheError> {
        let earlier = self.group().pending_entry(pending.id);
        match earlier {
            // A rival that knows the first delivery would take its removal for an acknowledgement.
            Some(earlier) => self.redeliver(earlier.consumer, pending),
            None => self.add_pending(pending),
        }
    }

    /// Changes an entry that is pending for the consumer `former`.
    pub(crate) fn redeliver(&mut self, former: ConsumerId, pending: Pending) -> Result<(), CacheError> {
        self.put(&self.names.of_entry(Part::Claim, pending.id), &pending.encode())?;
        if former == pending.consumer {
            return Ok(());
        }
        let stale = Selection::from_iter(
            self.group().stream.group_element(&self.names.assignment(former, pending.id)),
        );
        self.remove(stale)?;
        self.put(&self.names.assignment(pending.consumer, pending.id), b"")
    }

    /// Removes the pending entries with these IDs, none of which may be listed twice. Returns their number.
    pub(crate) fn drop_pending(&mut self, ids: &[StreamId]) -> Result<usize, CacheError> {
        let stream = self.group().stream;
        let names = self.names;
        let mut selection = Selection::default();
        let mut count = 0;
        for &id in ids {
            let Some(delivery) = stream.group_element(&names.of_entry(Part::Delivery, id)) else { continue };
            let claim = stream.group_element(&names.of_entry(Part::Claim, id));
            let latest = claim.unwrap_or(delivery);
            // A selection needs only the name. The stamp sets the order of the removals.
            let name = names.assignment(Pending::decode(id, latest.value).consumer, id);
            selection.push(delivery);
            selection.push(Element { name: &name, ..latest });
            if let Some(claim) = claim {
                selection.push(claim);
            }
            count += 1;
        }
        self.remove(selection).map(|()| count)
    }

    fn remove(&mut self, selection: Selection) -> Result<(), CacheError> {
        self.has_changed |= !selection.is_empty();
        self.key.remove_selected(selection)
    }
}
