//! The expiry of a key, and how concurrent expiries are resolved: by last writer or by another policy.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Body, ENTRY_DOTS_LIMIT, Entry, NEVER};
use crate::{Dot, DotSet, Stamp, VersionVector};

/// The rule that chooses among expiries set concurrently for one value. An expiry always replaces the
/// expiries that its writer had seen, regardless of policy.
///
/// Nodes with different settings may set concurrent expiries under different policies. The greatest of those
/// policies then chooses among all the expiries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ExpiryPolicy {
    /// The expiry with the highest stamp wins.
    #[default]
    LastWriter,
    /// The latest expiry wins. Never expiring counts as later than any time.
    Longest,
    /// The earliest expiry wins.
    Shortest,
}

/// The error returned when parsing an unknown expiry policy name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an expiry policy: use last-writer, longest or shortest")]
pub struct UnknownExpiryPolicy(String);

impl ExpiryPolicy {
    const ALL: [Self; 3] = [Self::LastWriter, Self::Longest, Self::Shortest];

    const fn name(self) -> &'static str {
        match self {
            Self::LastWriter => "last-writer",
            Self::Longest => "longest",
            Self::Shortest => "shortest",
        }
    }
}

impl fmt::Display for ExpiryPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for ExpiryPolicy {
    type Err = UnknownExpiryPolicy;

    fn from_str(name: &str) -> Result<Self, UnknownExpiryPolicy> {
        let policy = Self::ALL.into_iter().find(|policy| policy.name() == name);
        policy.ok_or_else(|| UnknownExpiryPolicy(name.into()))
    }
}

/// The expiry of an entry after it was changed separately from the value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum ExpiryRegister {
    /// The stamp of the last-writer-wins expiry. The entry itself holds the time and whether it was applied.
    LastWriter(Stamp),
    /// Expiries set under other policies, together with the last-writer-wins expiry.
    Rivals(Rivals),
}

/// Competing expiries: the last-writer-wins expiry and an observed-remove set of expiries set under other
/// policies.
///
/// Only the last-writer-wins expiry with the highest stamp is kept. It remains a candidate until a writer
/// that has seen it sets another expiry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Rivals {
    last: End,
    /// Expiries set under other policies, sorted by stamp.
    others: Vec<(ExpiryPolicy, End)>,
    /// The dots of the replaced expiries and of the expiries in `others`.
    seen: DotSet,
    /// The body from before an expiry was applied, kept because another expiry may still win, ending with the last-writer-wins expiry.
    hidden: Option<Body>,
}

/// One expiry that was set.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct End {
    stamp: Stamp,
    at_ms: u64,
    /// Whether any replica has applied this expiry.
    applied: bool,
}

impl End {
    fn join(&mut self, other: &Self) {
        // The times differ only if an invariant is broken.
        self.at_ms = self.at_ms.max(other.at_ms);
        self.applied |= other.applied;
    }
}

impl Rivals {
    /// Returns the winning expiry.
    fn resolved(&self) -> &End {
        let last = (!self.seen.contains(self.last.stamp.dot())).then_some(&self.last);
        let policy = self.others.iter().map(|(policy, _)| *policy).max().unwrap_or_default();
        let ends = || self.others.iter().map(|(_, end)| end).chain(last);
        let end = match policy {
            ExpiryPolicy::LastWriter => ends().max_by_key(|end| end.stamp),
            ExpiryPolicy::Longest => ends().max_by_key(|end| (end.at_ms, end.stamp)),
            ExpiryPolicy::Shortest => ends().min_by_key(|end| (end.at_ms, std::cmp::Reverse(end.stamp))),
        };
        // Nothing replaces the expiry with the highest stamp, so a candidate exists unless an invariant is
        // broken.
        end.unwrap_or(&self.last)
    }

    fn resolved_mut(&mut self) -> &mut End {
        let stamp = self.resolved().stamp;
        let other = self.others.iter_mut().map(|(_, end)| end).find(|end| end.stamp == stamp);
        other.unwrap_or(&mut self.last)
    }

    fn put(&mut self, policy: ExpiryPolicy, end: End) {
        for (_, replaced) in self.others.drain(..) {
            self.seen.insert(replaced.stamp.dot());
        }
        if policy == ExpiryPolicy::LastWriter {
            self.last = end;
        } else {
            self.seen.insert(self.last.stamp.dot());
            self.seen.insert(end.stamp.dot());
            self.others.push((policy, end));
        }
    }

    fn join(&mut self, other: &Self) {
        if other.last.stamp > self.last.stamp {
            self.last = other.last;
        } else if other.last.stamp == self.last.stamp {
            self.last.join(&other.last);
        }
        self.others.retain(|(_, end)| {
            other.others.iter().any(|(_, theirs)| theirs.stamp == end.stamp)
                || !other.seen.contains(end.stamp.dot())
        });
        for (policy, theirs) in &other.others {
            match self.others.iter_mut().find(|(_, end)| end.stamp == theirs.stamp) {
                Some((ours, end)) => {
                    *ours = (*ours).max(*policy);
                    end.join(theirs);
                }
                None if self.seen.contains(theirs.stamp.dot()) => {}
                None => self.others.push((*policy, *theirs)),
            }
        }
        self.others.sort_unstable_by_key(|(_, end)| end.stamp);
        self.seen.join(&other.seen);
        if self.hidden.is_none() {
            self.hidden.clone_from(&other.hidden);
        }
    }

    fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.others.iter().map(|(_, end)| end.stamp).chain([self.last.stamp])
    }

    /// Returns a fingerprint that ignores whether the expiries were applied.
    fn fingerprint(&self) -> u64 {
        self.stamps().fold(self.seen.fingerprint(), |hash, stamp| {
            let words = [stamp.time.bits(), stamp.actor.get(), stamp.seq];
            xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), hash)
        })
    }

    fn is_well_formed(&self, epoch: Stamp) -> bool {
        let in_order = |pair: &[(ExpiryPolicy, End)]| pair[0].1.stamp < pair[1].1.stamp;
        let others = self.others.iter().all(|(policy, end)| {
            let dot = end.stamp.dot();
            *policy != ExpiryPolicy::LastWriter && dot.seq > 0 && end.stamp > epoch && self.seen.contains(dot)
        });
        others && self.others.windows(2).all(in_order) && self.last.stamp >= epoch
    }
}

impl ExpiryRegister {
    /// Returns the body from before an expiry was applied, if it was kept.
    pub(super) fn hidden_mut(&mut self) -> Option<&mut Body> {
        match self {
            Self::Rivals(rivals) => rivals.hidden.as_mut(),
            Self::LastWriter(_) => None,
        }
    }

    /// Returns whether a value was kept when an expiry was applied.
    pub(super) fn hides_value(&self) -> bool {
        matches!(self, Self::Rivals(Rivals { hidden: Some(Body::Value(_)), .. }))
    }

    /// Returns the stamps of all expiries that may still win.
    pub(super) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        let (last, others) = match self {
            Self::LastWriter(stamp) => (*stamp, &[][..]),
            Self::Rivals(rivals) => (rivals.last.stamp, &rivals.others[..]),
        };
        others.iter().map(|(_, end)| end.stamp).chain([last])
    }

    /// Returns the dots of all expiries that have competed, and of those under other policies that may still win.
    pub(super) fn rival_dots(&self) -> Option<(&DotSet, impl Iterator<Item = Dot>)> {
        let Self::Rivals(rivals) = self else { return None };
        Some((&rivals.seen, rivals.others.iter().map(|(_, end)| end.stamp.dot())))
    }

    /// Returns the stamp of the winning expiry.
    pub(super) fn stamp(&self) -> Stamp {
        match self {
            Self::LastWriter(stamp) => *stamp,
            Self::Rivals(rivals) => rivals.resolved().stamp,
        }
    }

    /// Returns the highest stamp of any expiry.
    pub(super) fn newest(&self) -> Stamp {
        match self {
            Self::LastWriter(stamp) => *stamp,
            Self::Rivals(rivals) => rivals.stamps().max().unwrap_or(Stamp::ZERO),
        }
    }

    pub(super) fn fingerprint(&self) -> u64 {
        match self {
            Self::LastWriter(_) => 0,
            Self::Rivals(rivals) => rivals.fingerprint(),
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::LastWriter(_) => 0,
                Self::Rivals(rivals) => {
                    let others = rivals.others.len() * size_of::<(ExpiryPolicy, End)>();
                    let hidden = match &rivals.hidden {
                        Some(Body::Value(value)) => value.len(),
                        _ => 0,
                    };
                    others + hidden + rivals.seen.runs() * 24
                }
            }
    }
}

/// Keeps a replaced expiry among the entry's [dots](Entry::dots), or a stale copy with that expiry could pass for
/// a renewal once the entry's record is gone. Returns whether the version vector changed.
pub(super) fn record_replaced_expiry(seen: &mut VersionVector, replaced: Stamp, by: Stamp) -> bool {
    let is_implied = replaced.actor == by.actor && !by.is_derived() || seen.covers(replaced.dot());
    let is_new = !is_implied && !replaced.is_derived();
    if is_new {
        seen.insert_after_front(replaced.dot());
        seen.prune(ENTRY_DOTS_LIMIT);
    }
    is_new
}

impl Entry {
    /// Sets or removes the value's expiry as a separate write, like [`set_expiry`](Self::set_expiry).
    /// `policy` decides the winner if another expiry is set concurrently.
    pub fn set_expiry_by(&mut self, policy: ExpiryPolicy, at_ms: Option<u64>, stamp: Stamp) -> bool {
        if !self.is_visible() || stamp <= self.newest() {
            return false;
        }
        self.put_expiry(policy, at_ms, stamp);
        true
    }

    /// Sets the expiry without checks. `stamp` must be later than every stamp in the entry.
    pub(super) fn put_expiry(&mut self, policy: ExpiryPolicy, at_ms: Option<u64>, stamp: Stamp) {
        let at_ms = at_ms.unwrap_or(NEVER);
        for replaced in SmallVec::<Stamp, 2>::from_iter(self.expiry_stamps()) {
            record_replaced_expiry(&mut self.seen, replaced, stamp);
        }
        if policy == ExpiryPolicy::LastWriter && !self.has_rivals() {
            self.expires_at_ms = at_ms;
            self.expiry_register = Some(Box::new(ExpiryRegister::LastWriter(stamp)));
            return;
        }
        let mut rivals = self.rivals();
        rivals.put(policy, End { stamp, at_ms, applied: false });
        self.resolve(rivals);
    }

    /// If both states have changed their expiry, adds the write that lost to the version vector. Call this after
    /// joining the two vectors. Returns whether the vector changed.
    pub(super) fn record_losing_expiry(&mut self, other: &Self) -> bool {
        let expiries = self.losing_expiry(other);
        let is_new =
            expiries.is_some_and(|(losing, winning)| record_replaced_expiry(&mut self.seen, losing, winning));
        if is_new {
            // The vector now lists the node whose expiry lost, and `other` may know a later write by that node.
            // Taking that write now means that merging `other` a second time changes nothing.
            self.seen.join(&other.seen);
            self.seen.prune(ENTRY_DOTS_LIMIT);
        }
        is_new
    }

    /// Returns the stamps of the last-writer-wins expiries of two states of one epoch, the losing one first, if both
    /// have changed their expiry.
    fn losing_expiry(&self, other: &Self) -> Option<(Stamp, Stamp)> {
        let ours = self.expiry_register.as_ref()?.stamps().last()?;
        let theirs = other.expiry_register.as_ref()?.stamps().last()?;
        (self.stamp == other.stamp).then(|| (ours.min(theirs), ours.max(theirs)))
    }

    /// Adopts the expiries of `earlier`, a state of a lower epoch without a value, that were set after this epoch.
    pub(super) fn inherit_expiry(&mut self, earlier: &Self) {
        match earlier.expiry_register.as_deref().filter(|register| register.newest() > self.stamp) {
            None => {}
            Some(ExpiryRegister::LastWriter(_)) => {
                self.body = earlier.body.clone();
                self.expires_at_ms = earlier.expires_at_ms;
                self.expiry_register.clone_from(&earlier.expiry_register);
            }
            Some(ExpiryRegister::Rivals(rivals)) => {
                let mut rivals = rivals.clone();
                rivals.others.retain(|(_, end)| end.stamp > self.stamp);
                if rivals.last.stamp <= self.stamp {
                    rivals.last = End { stamp: self.stamp, at_ms: NEVER, applied: false };
                }
                // The epoch's own lack of an expiry is not a candidate.
                rivals.seen.insert(self.stamp.dot());
                self.resolve(rivals);
            }
        }
    }

    /// Returns the expiries as `Rivals`, even if there is only a last-writer-wins expiry.
    fn rivals(&self) -> Rivals {
        match self.expiry_register.as_deref() {
            Some(ExpiryRegister::Rivals(rivals)) => rivals.clone(),
            last => {
                let stamp = last.map_or(self.stamp, ExpiryRegister::stamp);
                let applied = matches!(self.body, Body::Expired);
                Rivals {
                    last: End { stamp, at_ms: self.expires_at_ms, applied },
                    others: Vec::new(),
                    seen: DotSet::default(),
                    hidden: None,
                }
            }
        }
    }

    /// Stores `rivals` and adopts the winning expiry, restoring the body if a losing expiry had hidden it.
    fn resolve(&mut self, mut rivals: Rivals) {
        let end = *rivals.resolved();
        self.expires_at_ms = end.at_ms;
        let expired = matches!(self.body, Body::Expired);
        if end.applied && !expired {
            rivals.hidden = Some(std::mem::replace(&mut self.body, Body::Expired));
        } else if !end.applied
            && expired
            && let Some(body) = rivals.hidden.take()
        {
            self.body = body;
        }
        if !matches!(self.body, Body::Expired) {
            rivals.hidden = None;
        }
        self.expiry_register = Some(Box::new(ExpiryRegister::Rivals(rivals)));
    }

    /// Marks the winning expiry as applied. Returns `false` and does nothing if the entry has no competing
    /// expiries.
    pub(super) fn apply_competing_expiries(&mut self) -> bool {
        let Some(ExpiryRegister::Rivals(rivals)) = self.expiry_register.as_deref() else { return false };
        let mut rivals = rivals.clone();
        rivals.resolved_mut().applied = true;
        self.resolve(rivals);
        true
    }

    /// Returns the order in which to join the version vectors of two states of one epoch, if either has
    /// competing expiries. Unlike the order of the winning expiries, this order cannot reverse when the
    /// states merge.
    pub(super) fn expiry_join_order(&self, other: &Self) -> Option<Ordering> {
        self.has_competing_expiries(other).then(|| self.last_expiry().cmp(&other.last_expiry()))
    }

    /// Returns whether both states have the same epoch and at least one has competing expiries.
    fn has_competing_expiries(&self, other: &Self) -> bool {
        self.stamp == other.stamp && (self.has_rivals() || other.has_rivals())
    }

    #[inline]
    pub(super) fn has_rivals(&self) -> bool {
        matches!(self.expiry_register.as_deref(), Some(ExpiryRegister::Rivals(_)))
    }

    /// Merges the expiries of another state and returns whether anything changed. Returns `None` unless both
    /// states have the same epoch and at least one has competing expiries.
    pub(super) fn merge_competing_expiries(&mut self, other: &Self) -> Option<bool> {
        if !self.has_competing_expiries(other) {
            return None;
        }
        let before = (self.expiry_register.clone(), self.expires_at_ms, self.body.clone());
        let mut rivals = self.rivals();
        rivals.join(&other.rivals());
        if matches!(self.body, Body::Expired) && !matches!(other.body, Body::Expired) {
            rivals.hidden = Some(other.body.clone());
        }
        self.resolve(rivals);
        Some(before != (self.expiry_register.clone(), self.expires_at_ms, self.body.clone()))
    }

    /// Returns whether the expiry register is consistent with the rest of the entry.
    pub(super) fn expiry_is_well_formed(&self) -> bool {
        match self.expiry_register.as_deref() {
            Some(ExpiryRegister::Rivals(rivals)) => {
                let end = rivals.resolved();
                let expired = matches!(self.body, Body::Expired);
                rivals.is_well_formed(self.stamp)
                    && end.at_ms == self.expires_at_ms
                    && end.applied == expired
                    && expired == rivals.hidden.is_some()
                    && !matches!(rivals.hidden, Some(Body::Expired))
            }
            Some(ExpiryRegister::LastWriter(stamp)) => stamp.seq > 0 && *stamp > self.stamp,
            None => true,
        }
    }
}
