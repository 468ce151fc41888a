//! The changes to the elements of a stream, whichever form the key has. Those to a draft cannot fail.

use rumour_crdt::{PayloadRef, Selection, Stream};

use crate::engine::Editor;
use crate::engine::write::elements::Projection;
use crate::replica::error::CacheError;

impl Editor<'_, '_> {
    pub(in crate::engine) fn stream(&self) -> Option<Stream<'_>> {
        match self {
            Self::Draft { draft, .. } => draft.stream(),
            Self::Writer { writer, .. } => writer.view()?.stream(),
        }
    }

    pub(in crate::engine) fn now_ms(&self) -> u64 {
        match self {
            Self::Draft { now_ms, .. } => *now_ms,
            Self::Writer { writer, .. } => writer.now_ms(),
        }
    }

    pub(in crate::engine) fn put_position(&mut self, name: &[u8], value: &[u8]) -> Result<(), CacheError> {
        match self {
            Self::Draft { draft, clock, now_ms, .. } => {
                let stamp = clock.mint_at(*now_ms, Some(draft.newest()));
                draft.put(name, PayloadRef::Bytes(value), stamp);
            }
            Self::Writer { writer, .. } => {
                writer.elements_unchecked(Projection::VALUES)?.put_position(|_, _| name, value);
            }
        }
        Ok(())
    }

    pub(in crate::engine) fn remove_selected(&mut self, selection: Selection) -> Result<(), CacheError> {
        match self {
            Self::Draft { .. } if selection.is_empty() => {}
            Self::Draft { draft, clock, now_ms, .. } => {
                let stamp = clock.mint_at(*now_ms, Some(draft.newest()));
                draft.remove_selected(&selection, stamp);
            }
            Self::Writer { writer, .. } => _ = writer.remove_selected(selection)?,
        }
        Ok(())
    }
}
