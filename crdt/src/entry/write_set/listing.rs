//! The writes in a counter, a collection or a value with a changed expiry. Its rules follow those of the merge.

use serde::{Deserialize, Serialize};

use super::observed::{Observed, insert_sorted, places_within};
use crate::contents::Contents;
use crate::counter::{Counter, ShareVersion};
use crate::{Data, Dot, Entry, Fields, Kind, Payload, Stamp};

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Listing {
    /// The version of a state that has exactly these writes, or 0.
    pub(super) version: u64,
    pub(super) epoch: Stamp,
    /// The latest write that can outlive the epoch.
    pub(super) latest: Stamp,
    /// The last-writer-wins expiry, or the epoch.
    expiry: Stamp,
    /// The expiries that were set under other policies.
    rival_expiries: Observed,
    kind: Option<Kind>,
    /// A removal has no dot. It shows as a put that is seen and no longer held.
    puts: Observed,
    /// The puts whose expiry was changed, sorted, each with the stamp of its latest change.
    put_expiries: Vec<(Dot, Stamp)>,
    /// The shares of all counters, sorted by their first dot.
    shares: Vec<ShareVersion>,
}

impl Listing {
    pub(super) fn of(entry: &Entry, version: u64) -> Self {
        let register = entry.expiry_register.as_deref();
        let mut listing = Self {
            version,
            epoch: entry.stamp,
            latest: entry.last_lasting_write(),
            expiry: register.and_then(|register| register.stamps().last()).unwrap_or(entry.stamp),
            rival_expiries: Observed::default(),
            kind: entry.contents().map(Contents::kind),
            puts: Observed::default(),
            put_expiries: Vec::new(),
            shares: Vec::new(),
        };
        if let Some((seen, held)) = register.and_then(|register| register.rival_dots()) {
            listing.rival_expiries = Observed { seen: seen.clone(), held: held.collect() };
        }
        match entry.contents().map(Contents::data) {
            None => {}
            Some(Data::Counter(counter)) => listing.shares.extend(counter.share_versions()),
            Some(Data::Values(fields) | Data::Map(fields)) => listing.add_elements(fields),
            Some(Data::Set(fields)) => listing.add_elements(fields),
            Some(Data::SortedSet(fields)) => listing.add_elements(fields),
        }
        listing.rival_expiries.held.sort_unstable();
        listing.puts.held.sort_unstable();
        listing.put_expiries.sort_unstable();
        listing.shares.sort_unstable_by_key(ShareVersion::first);
        listing
    }

    fn add_elements<P: Payload>(&mut self, fields: &Fields<P>) {
        self.puts.seen.clone_from(fields.seen());
        self.puts.held.extend(fields.plain().map(|element| element.stamp.dot()));
        for field in fields.table_fields() {
            for put in field.puts() {
                self.puts.held.push(put.stamp.dot());
                self.put_expiries.extend(put.expiry_change().map(|change| (put.stamp.dot(), change)));
            }
            self.shares.extend(field.counter().into_iter().flat_map(Counter::share_versions));
        }
    }

    pub(super) fn is_sorted(&self) -> bool {
        self.rival_expiries.held.is_sorted()
            && self.puts.held.is_sorted()
            && self.put_expiries.is_sorted()
            && self.shares.is_sorted_by_key(ShareVersion::first)
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.rival_expiries.heap_bytes()
            + self.puts.heap_bytes()
            + size_of_val::<[(Dot, Stamp)]>(&self.put_expiries)
            + size_of_val::<[ShareVersion]>(&self.shares)
    }

    /// Returns whether a write of the whole key at `epoch` leaves none of these writes.
    pub(super) fn is_replaced_by(&self, epoch: Stamp) -> bool {
        self.epoch < epoch && self.latest <= epoch
    }

    /// Returns whether a state with these writes would not change by merging those of `other`.
    pub(super) fn includes(&self, other: &Self) -> bool {
        let has_expiry = |(put, change): &(Dot, Stamp)| {
            !self.puts.holds(*put)
                || self.place_of_expiry(*put).is_ok_and(|at| self.put_expiries[at].1 >= *change)
        };
        let has_share = |share: &ShareVersion| match self.place_of_share(share.first()) {
            Ok(at) => self.shares[at].includes(share),
            Err(_) => share.start <= self.epoch || self.puts.seen.covers_share(share.first()),
        };
        other.is_replaced_by(self.epoch)
            || self.epoch >= other.epoch
                && self.expiry >= other.expiry
                && other.kind.is_none_or(|kind| self.kind == Some(kind))
                && self.rival_expiries.includes(&other.rival_expiries)
                && self.puts.includes(&other.puts)
                && other.put_expiries.iter().all(has_expiry)
                && other.shares.iter().all(has_share)
                && self.shares_dropped_by(other).next().is_none()
    }

    /// Adds a write of the whole key that some of these writes outlive.
    pub(super) fn raise(&mut self, epoch: Stamp) {
        self.version = 0;
        self.epoch = self.epoch.max(epoch);
        self.expiry = self.expiry.max(epoch);
    }

    /// Returns whether both together have at most `limit` puts and shares.
    pub(super) fn can_join(&self, other: &Self, limit: usize) -> bool {
        let len = |listing: &Self| listing.puts.held.len() + listing.shares.len();
        len(self) + len(other) <= 2 * limit
    }

    pub(super) fn join(&mut self, other: &Self) {
        if self.kind.zip(other.kind).is_some_and(|(ours, theirs)| ours != theirs) {
            return self.join_other_type(other);
        }
        self.raise(other.epoch);
        self.latest = self.latest.max(other.latest);
        self.expiry = self.expiry.max(other.expiry);
        self.kind = self.kind.or(other.kind);
        self.rival_expiries.join(&other.rival_expiries);

        let dropped = Vec::from_iter(self.shares_dropped_by(other));
        if !dropped.is_empty() {
            self.shares.retain(|share| dropped.binary_search(&share.first()).is_err());
        }
        let mut added = Vec::new();
        for share in &other.shares {
            match self.place_of_share(share.first()) {
                Ok(at) => self.shares[at].join(share),
                Err(_) if self.puts.seen.covers_share(share.first()) => {}
                Err(_) => added.push(*share),
            }
        }
        insert_sorted(&mut self.shares, added, ShareVersion::first);

        self.puts.join(&other.puts);
        let mut added = Vec::new();
        for (put, change) in &other.put_expiries {
            match self.place_of_expiry(*put) {
                Ok(at) => self.put_expiries[at].1 = self.put_expiries[at].1.max(*change),
                Err(_) => added.push((*put, *change)),
            }
        }
        insert_sorted(&mut self.put_expiries, added, |(put, _)| *put);
    }

    /// Keeps the type that was written last, in an epoch that ends the other's writes.
    fn join_other_type(&mut self, other: &Self) {
        let (epoch, earlier) = (self.epoch.max(other.epoch), self.latest.min(other.latest));
        if self.latest < other.latest {
            self.clone_from(other);
        }
        self.raise(if earlier > epoch { earlier.just_after() } else { epoch });
    }

    /// Lists the first dots of the shares that `other` has seen and no longer holds, in order.
    fn shares_dropped_by<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Dot> + 'a {
        let seen = &other.puts.seen;
        let covered =
            places_within(seen, &self.shares, ShareVersion::first).flat_map(|places| &self.shares[places]);
        let is_dropped =
            move |first: &Dot| seen.covers_share(*first) && other.place_of_share(*first).is_err();
        covered.map(ShareVersion::first).filter(is_dropped)
    }

    fn place_of_share(&self, first: Dot) -> Result<usize, usize> {
        self.shares.binary_search_by_key(&first, ShareVersion::first)
    }

    fn place_of_expiry(&self, put: Dot) -> Result<usize, usize> {
        self.put_expiries.binary_search_by_key(&put, |(put, _)| *put)
    }
}
