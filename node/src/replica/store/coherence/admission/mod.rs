//! Decides what becomes of an entry that arrives, given how it came and what this node knows of its key.
//!
//! [`Admission::verdict`] has all the rules, and `docs/internals/eviction.md` shows them as a table. [`facts`] reads
//! their inputs from the store, and [`apply`](crate::replica::store::apply) carries out the verdict.

mod facts;

/// An entry that has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) struct Admission {
    pub(in crate::replica::store) standing: Standing,
    pub(in crate::replica::store) form: Form,
    pub(in crate::replica::store) source: Source,
    pub(in crate::replica::store) evidence: Evidence,
}

/// What this node knows of the entry's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Standing {
    /// This node holds the slot, and stores the key or cannot have evicted it.
    Intact,
    /// This node holds the slot, lacks the key, and may have evicted it.
    Lost,
    /// The stored key was recreated from empty, and the entry would replace it although an evicted state may be newer.
    Recreated,
    /// This node does not hold the slot. It stores a copy of the key, or no node has evicted anything.
    Foreign,
    /// This node does not hold the slot and lacks the key, and the owners may have evicted it.
    Stray,
}

/// How much of its key an entry has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Form {
    Whole,
    Delta,
    Patch,
}

/// Where an entry comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Source {
    /// A peer's log. That peer can be asked for the whole key.
    Replication,
    Sync,
    /// A peer's answer to a read.
    Answer,
    /// This node's snapshot, logs or disk.
    Own,
}

/// How an entry relates to the writes that this node may have lost of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Evidence {
    /// It began after all of them.
    Later,
    /// It provably has them all, or the policy does not allow this node to evict it.
    Covers,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::replica::store) enum Verdict {
    /// Merge the change if the stored key is its base, and otherwise ask for the whole key.
    Continue,
    /// Ask the sender for the whole key.
    Ask,
    Merge,
    /// Merge the entry, and then the entries that were held for its key.
    Restore,
    /// Keep the entry out of sight until a recall has judged it together with the other answers.
    Hold,
    /// Treat the entry as merged and evicted at once.
    Discard,
    /// Evict the stored entry, and decide again. It has lost to an entry that cannot be served.
    Evict,
}

impl Admission {
    /// The first row that matches decides.
    #[rustfmt::skip]
    #[inline]
    pub(in crate::replica::store) const fn verdict(self) -> Verdict {
        use {Evidence::*, Form::*, Source::*, Standing::*};
        match (self.standing, self.form, self.source, self.evidence) {
            (Intact,           Delta | Patch, Replication, _)      => Verdict::Continue,
            (_,                Patch,         _,           _)      => Verdict::Ask,
            (Intact | Foreign, _,             _,           _)      => Verdict::Merge,
            (Stray,            Whole,         _,           _)      => Verdict::Merge,
            (Lost,             Delta,         Replication, Later)  => Verdict::Ask,
            (Lost,             _,             Own,         _)      => Verdict::Restore,
            (Lost,             _,             _,           Later)  => Verdict::Restore,
            (Lost,             Whole,         _,           Covers) => Verdict::Restore,
            (Lost | Stray,     _,             Answer,      _)      => Verdict::Hold,
            (Lost | Stray,     _,             _,           _)      => Verdict::Discard,
            (Recreated,        Delta,         Replication, Later)  => Verdict::Continue,
            (Recreated,        _,             Own,         _)      => Verdict::Merge,
            (Recreated,        _,             _,           Later)  => Verdict::Merge,
            (Recreated,        Whole,         _,           Covers) => Verdict::Merge,
            (Recreated,        _,             _,           _)      => Verdict::Evict,
        }
    }
}

#[cfg(test)]
mod tests;
