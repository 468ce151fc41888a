//! The mark of a value that a conditional write has created. Nodes use it to tell locks from cached values.
//!
//! The mark belongs to the epoch, and is no part of the version. A copy may lose it, and regains it in a merge.

use super::{Entry, Marks};

impl Entry {
    /// Marks the value as the result of a conditional write, until it is replaced. Does nothing unless the entry has
    /// an uncompressed value, or had one until it expired.
    pub fn mark_conditional(&mut self) {
        if self.is_value() && !self.is_compressed() && !self.is_patch() {
            self.marks.get_or_insert_default().is_conditional = true;
        }
    }

    /// Removes the [mark](Self::mark_conditional), for a format that cannot hold it.
    pub fn unmark_conditional(&mut self) {
        if let Some(marks) = self.marks.take() {
            self.marks = Marks { is_conditional: false, ..*marks }.boxed();
        }
    }

    /// Returns whether the value is [marked](Self::mark_conditional), or was when it expired.
    #[inline]
    pub fn is_conditional(&self) -> bool {
        self.marks.as_ref().is_some_and(|marks| marks.is_conditional)
    }

    /// Returns whether a [header](Self::header) can represent all marks.
    #[inline]
    pub(super) fn has_only_header_marks(&self) -> bool {
        self.marks
            .as_ref()
            .is_none_or(|marks| marks.tags.is_empty() && !marks.is_compressed && !marks.is_patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ActorId, Minter, PackedEntry, Tags, WriteRecord};

    const WRITER: ActorId = ActorId::new(1);

    fn plain_and_marked(minter: &mut Minter) -> (Entry, Entry) {
        let plain = Entry::value("token".into(), Some(9_000), minter.mint(1, None), None);
        let mut marked = plain.clone();
        marked.mark_conditional();
        (plain, marked)
    }

    #[test]
    fn mark_changes_neither_the_version_nor_the_size_of_the_compact_forms() {
        let (plain, marked) = plain_and_marked(&mut Minter::new(WRITER));
        let lengths = [&plain, &marked].map(|entry| {
            let (mut record, mut packed) = (Vec::new(), Vec::new());
            assert!(
                WriteRecord::encode(entry, WRITER, &mut record) && entry.pack(&mut packed, &mut |_| Some(0))
            );
            assert_eq!(WriteRecord::parse(&record, WRITER).unwrap().to_entry(), *entry);
            assert_eq!(PackedEntry::new(&packed).unpack(&|_| WRITER), *entry);
            (record.len(), packed.len())
        });
        assert_eq!((lengths[0], plain.version()), (lengths[1], marked.version()));
    }

    #[test]
    fn tags_and_the_mark_are_independent() {
        let (plain, marked) = plain_and_marked(&mut Minter::new(WRITER));
        for tags in [Tags::default(), Tags::new(vec![1], Vec::new()).unwrap()] {
            let mut tagged = marked.clone().tagged(tags.clone());
            assert!(tagged.is_conditional());
            tagged.unmark_conditional();
            assert_eq!(tagged, plain.clone().tagged(tags));
        }
    }

    #[test]
    fn mark_survives_a_renewal_of_an_unmarked_copy_and_ends_with_its_value() {
        let mut minter = Minter::new(WRITER);
        let (mut renewed, marked) = plain_and_marked(&mut minter);
        assert!(renewed.set_expiry(Some(20_000), minter.mint(2, None)));
        let replaced = Entry::value("other".into(), None, minter.mint(3, None), Some(&renewed));
        for (other, is_conditional) in [(renewed, true), (replaced, false)] {
            let (mut one_way, mut other_way) = (marked.clone(), other.clone());
            let _ = (one_way.merge(&other), other_way.merge(&marked));
            assert_eq!((one_way.is_conditional(), &one_way), (is_conditional, &other_way));
        }
    }
}
