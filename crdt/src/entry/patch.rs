//! Patches, which replicate a small change of a large value.
//!
//! A patch is the writer's entry with a list of edits in place of its value. The list is empty if only the expiry has
//! changed. A patch is never merged or stored: its receiver [rebuilds](Entry::patched) the writer's entry from it.
//!
//! An edit is encoded as its base in 8 bytes, the value's new length, its offset and its length in 4 bytes each, and
//! its bytes. Numbers are little-endian.

use std::ops::Range;

use bytes::{Buf, BufMut, BytesMut};

use super::{Body, Entry, Marks};
use crate::Stamp;

/// Values of at most this many bytes have no [patches](Entry::to_patch).
pub const UNPATCHED_BYTES: usize = 768;
/// The most that a patch may add to a value, which bounds the memory that a short message can claim.
const GROWTH_BYTES_LIMIT: usize = 64 * 1024 * 1024;

/// The byte ranges that a writer has changed in a value, in the order of its writes.
#[derive(Debug, Default)]
pub struct ValueEdits(Vec<u8>);

/// Overwrites a range of a value, which is first truncated or padded with zeros to `value_len`.
struct Edit<'a> {
    /// The [version](Entry::version_written) of the value before the write. One write may have several edits.
    base: u64,
    value_len: usize,
    offset: usize,
    bytes: &'a [u8],
}

impl ValueEdits {
    /// Adds a write that has produced `value` by changing `ranges` of the value written at `base`. There must be at
    /// least one range. Added bytes outside the ranges must be zero. Returns `None` if a patch would save little.
    pub fn with_write(mut self, base: Stamp, value: &[u8], ranges: &[Range<usize>]) -> Option<Self> {
        for range in ranges {
            if value.len() <= UNPATCHED_BYTES || self.0.len() + range.len() > value.len() / 2 {
                return None;
            }
            self.0.put_u64_le(Entry::version_written(base));
            self.0.put_u32_le(value.len().try_into().ok()?);
            self.0.put_u32_le(range.start.try_into().ok()?);
            self.0.put_u32_le(range.len().try_into().ok()?);
            self.0.put_slice(value.get(range.clone())?);
        }
        Some(self)
    }
}

impl<'a> Edit<'a> {
    fn take(from: &mut &'a [u8]) -> Option<Self> {
        let base = from.try_get_u64_le().ok()?;
        let value_len = from.try_get_u32_le().ok()? as usize;
        let offset = from.try_get_u32_le().ok()? as usize;
        let len = from.try_get_u32_le().ok()? as usize;
        let bytes = from.split_off(..len)?;
        (offset.checked_add(len)? <= value_len).then_some(Self { base, value_len, offset, bytes })
    }
}

impl Entry {
    /// Returns the patch of a value that has changed only in its expiry and by `edits`. Returns `None` unless the entry
    /// is a large value without contributions.
    pub fn to_patch(&self, edits: ValueEdits) -> Option<Self> {
        if self.value_bytes() <= UNPATCHED_BYTES || self.contents.is_some() {
            return None;
        }
        let mut patch = Self { body: Body::Value(edits.0.into()), ..self.clone() };
        patch.marks.get_or_insert_default().is_patch = true;
        Some(patch)
    }

    /// Returns whether this is a [patch](Self::to_patch). A patch must not be merged or stored.
    pub fn is_patch(&self) -> bool {
        self.marks.as_ref().is_some_and(|marks| marks.is_patch)
    }

    /// Returns the latest of a key's patches, with the edits of those that lead up to it without a gap. The result
    /// applies to every value on that way.
    pub fn join_patches<'a>(patches: impl IntoIterator<Item = &'a Self>) -> Option<Self> {
        let mut patches = Vec::from_iter(patches);
        patches.sort_by_key(|patch| patch.newest());
        let mut edits = Vec::new();
        let mut reached = None;
        for patch in &patches {
            let version = Self::version_written(patch.stamp);
            let base = Edit::take(&mut patch.encoded_edits()).map_or(version, |edit| edit.base);
            if reached != Some(base) {
                edits.clear();
            }
            edits.extend_from_slice(patch.encoded_edits());
            reached = Some(version);
        }
        Some(Self { body: Body::Value(edits.into()), ..patches.pop()?.clone() })
    }

    /// Returns whether this state has replaced all writes of a patch, so that their merge would change nothing.
    pub fn supersedes(&self, patch: &Self) -> bool {
        self.stamp > patch.stamp && patch.seen_with_contents().iter().all(|dot| self.seen.covers(dot))
    }

    /// Returns whether a patch is well-formed and applies to this state's value.
    pub fn is_base_of(&self, patch: &Self) -> bool {
        self.missing_edits(patch).is_some()
    }

    /// Returns the entry from which a patch was made, if this state [is its base](Self::is_base_of).
    pub fn patched(&self, patch: &Self) -> Option<Self> {
        let edits = self.missing_edits(patch)?;
        let body = if edits.is_empty() {
            self.body.clone()
        } else {
            let base = self.written_value()?;
            let capacity = edits.iter().map(|edit| edit.value_len).fold(base.len(), usize::max);
            let mut value = Vec::from(edited(copy_with_capacity(&base, capacity), &edits));
            value.shrink_to_fit();
            Body::Value(value.into())
        };
        Some(patch.with_patched_body(body))
    }

    /// Returns whether a patch replaces this state without a conflict, and can be made in the buffer of its value.
    pub fn can_lend_value_to(&self, patch: &Self) -> bool {
        let Body::Value(value) = &self.body else { return false };
        let fits = |edit: &Edit<'_>| (value.len()..=with_spare_room(value.len())).contains(&edit.value_len);
        self.is_plain()
            && value.is_unique()
            && self.newest() < patch.stamp
            && patch.seen.covers(self.stamp.dot())
            && self.missing_edits(patch).is_some_and(|edits| edits.iter().all(fits))
    }

    /// Like [`patched`](Self::patched), if this state [can lend its value](Self::can_lend_value_to). It is left with an
    /// empty value, so the result must be merged into it. Changes nothing if it returns `None`.
    pub fn take_patched(&mut self, patch: &Self) -> Option<Self> {
        let edits = self.missing_edits(patch)?;
        let mut value = BytesMut::from(self.take_value()?);
        if edits.iter().any(|edit| edit.value_len > value.capacity()) {
            value = copy_with_capacity(&value, with_spare_room(value.len()));
        }
        Some(patch.with_patched_body(Body::Value(edited(value, &edits).freeze())))
    }

    fn with_patched_body(&self, body: Body) -> Self {
        let marks = Marks::of(self.tags().clone(), self.is_compressed());
        Self { body, marks, ..self.clone() }
    }

    fn encoded_edits(&self) -> &[u8] {
        if let Body::Value(edits) = &self.body { edits } else { &[] }
    }

    /// Returns the edits that lead from this state's value to that of a patch.
    fn missing_edits<'a>(&self, patch: &'a Self) -> Option<Vec<Edit<'a>>> {
        if !matches!(self.body, Body::Value(_)) {
            return None;
        }
        if self.stamp == patch.stamp {
            return (self.is_compressed() == patch.is_compressed()).then(Vec::new);
        }

        let held = Self::version_written(self.stamp);
        let len_limit = self.payload_bytes() + GROWTH_BYTES_LIMIT;
        let mut encoded = patch.encoded_edits();
        let mut edits = Vec::new();
        while !encoded.is_empty() {
            let edit = Edit::take(&mut encoded).filter(|edit| edit.value_len <= len_limit)?;
            if edit.base == held || !edits.is_empty() {
                edits.push(edit);
            }
        }
        (!edits.is_empty() && !patch.is_compressed()).then_some(edits)
    }
}

/// Returns the capacity for a growing value, which is then copied only occasionally.
fn with_spare_room(len: usize) -> usize {
    len + len / 8
}

fn copy_with_capacity(value: &[u8], capacity: usize) -> BytesMut {
    let mut copy = BytesMut::with_capacity(capacity);
    copy.extend_from_slice(value);
    copy
}

fn edited(mut value: BytesMut, edits: &[Edit<'_>]) -> BytesMut {
    for edit in edits {
        value.resize(edit.value_len, 0);
        value[edit.offset..][..edit.bytes.len()].copy_from_slice(edit.bytes);
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ActorId, ExpiryPolicy, Minter, Tags};

    /// Returns five versions of a growing value, of which the first is compressed, and the patches between them.
    fn history() -> (Vec<Entry>, Vec<Entry>) {
        let mut minter = Minter::new(ActorId::new(1));
        let mut value = vec![9; 2_000];
        let mut states =
            vec![Entry::value(value.clone().into(), None, minter.mint(1, None), None).compressed()];
        let mut patches = Vec::new();
        for byte in 1..5 {
            let base = states.last().unwrap();
            value[7] = byte;
            value.extend([0, 0, byte]);
            let ranges = [7..8, value.len() - 1..value.len()];
            let edits = ValueEdits::default().with_write(base.stamp(), &value, &ranges).unwrap();
            let mut state = Entry::value(value.clone().into(), None, minter.mint(1, None), Some(base))
                .tagged(Tags::new(vec![1], Vec::new()).unwrap());
            state.set_expiry_by(ExpiryPolicy::Longest, Some(99), minter.mint(1, None));
            patches.push(state.to_patch(edits).unwrap());
            states.push(state);
        }
        (states, patches)
    }

    #[test]
    fn joined_patches_rebuild_the_entry_from_every_version() {
        let (states, patches) = history();
        let joined = Entry::join_patches(patches.iter().rev()).unwrap();
        for state in &states {
            assert_eq!(state.patched(&joined).as_ref(), states.last());
        }
    }

    #[test]
    fn patches_do_not_apply_across_a_gap() {
        let (states, mut patches) = history();
        patches.remove(1);
        let joined = Entry::join_patches(&patches).unwrap();
        let applies = Vec::from_iter(states.iter().map(|state| state.is_base_of(&joined)));
        assert_eq!(applies, [false, false, true, true, true]);
    }

    #[test]
    fn truncated_or_oversized_edits_do_not_apply() {
        let (states, patches) = history();
        let mut truncated = patches[0].encoded_edits().to_vec();
        let mut oversized = truncated.clone();
        truncated.pop();
        oversized[8..12].fill(0xff);
        for edits in [truncated, oversized] {
            assert_eq!(states[0].patched(&states[1].to_patch(ValueEdits(edits)).unwrap()), None);
        }
    }
}
