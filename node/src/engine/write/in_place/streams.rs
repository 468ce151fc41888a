//! Adds an entry to an existing stream, and makes small changes to a consumer group.

use rumour_crdt::{Stream, StreamId};

use super::EDIT_BYTES_LIMIT;
use crate::engine::types::positioned_bytes;
use crate::engine::{Editor, Engine, GroupWriter, StreamMetadata};
use crate::replica::error::CacheError;

/// The most entries that an addition in place trims. A write record has room for their names.
const TRIMMED_LIMIT: usize = 100;

/// Given a stream and the time, returns the ID of a new entry and the number of old entries to trim.
type Plan<'a> = dyn Fn(Stream<'_>, StreamMetadata, u64) -> Option<(StreamId, usize)> + 'a;

impl Engine {
    /// Returns the new entry's ID, or `None` if nothing has changed and the addition takes a writer.
    pub(crate) fn add_entry_in_place(&self, key: &[u8], value: &[u8], plan: &Plan<'_>) -> Option<StreamId> {
        let now_ms = self.now_ms();
        let mut added = None;
        let add = |editor: &mut Editor<'_, '_>| {
            editor.check_room(positioned_bytes(value)).ok()?;
            let stream = editor.stream()?;
            let before = StreamMetadata::of(stream);
            let (id, trimmed) =
                plan(stream, before, now_ms).filter(|(_, trimmed)| *trimmed <= TRIMMED_LIMIT)?;
            if trimmed > 0 {
                let oldest = stream.iter().take(trimmed).collect();
                editor.remove_selected(oldest).ok()?;
            }
            editor.put_position(&id.name(self.inner.store.actor()), value).ok()?;
            editor.put_position(Stream::METADATA, &before.with_entry(id).encode()).ok()?;
            Some(id)
        };
        let is_done = value.len() <= EDIT_BYTES_LIMIT
            && self.rewrite_positions(key, now_ms, &mut |draft, _| {
                added = add(&mut Editor::Draft {
                    draft,
                    clock: &self.inner.clock,
                    limits: self.limits(),
                    now_ms,
                });
                added.is_some()
            });
        added.filter(|_| is_done)
    }

    /// Like [`Writer::change_group`](crate::engine::Writer::change_group), for a change that is usually small. `change`
    /// first asks whether the writer [takes](GroupWriter::takes) it. If not, it returns `None` without any effect, and
    /// is called again.
    pub(crate) fn edit_group<R, E: From<CacheError>>(
        &self,
        key: &[u8],
        name: &[u8],
        mut change: impl FnMut(&mut GroupWriter<'_, '_>) -> Result<Option<R>, E>,
    ) -> Result<Option<R>, E> {
        let now_ms = self.now_ms();
        let mut outcome = Ok(None);
        let is_done = self.rewrite_positions(key, now_ms, &mut |draft, _| {
            let editor = Editor::Draft { draft, clock: &self.inner.clock, limits: self.limits(), now_ms };
            let Some(mut writer) = GroupWriter::open_settled(editor, name, self.inner.store.actor()) else {
                return false;
            };
            outcome = change(&mut writer);
            !matches!(outcome, Ok(None)) && writer.finish(name).is_ok()
        });
        if is_done {
            return outcome;
        }
        self.write(key, |key| key.change_group(name, change))?.map(Option::flatten)
    }
}
