//! Finds keys in a log. Most writes are acknowledged without ever being indexed.

use std::collections::VecDeque;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

use super::log::{Log, Segment};
use super::record::PayloadForm;

/// An empty table with a larger capacity is freed.
const IDLE_CAPACITY: usize = 4096;

/// A key's hash, and the offset of one of its records.
type Place = (u64, u64);

/// The keys of all records, by hash. It is brought up to date only when it is asked.
#[derive(Default)]
pub(super) struct KeyIndex {
    /// The last record of each key.
    last: HashTable<Place>,
    /// All indexed records, in the order of the log.
    indexed: VecDeque<Place>,
    until: u64,
}

impl KeyIndex {
    /// Returns whether the log has a record of `key`, or of another key with the same hash.
    pub(super) fn contains(&mut self, log: &Log, key: &[u8]) -> bool {
        self.update(log);
        let hash = xxh3_64(key);
        self.last.find(hash, |(other, _)| *other == hash).is_some()
    }

    /// Returns the number of different keys in the log.
    pub(super) fn len(&mut self, log: &Log) -> usize {
        self.update(log);
        self.last.len()
    }

    fn update(&mut self, log: &Log) {
        if self.until == log.end() {
            return;
        }
        for (offset, record) in log.records_from(self.until.max(log.acknowledged())) {
            let hash = xxh3_64(record.key);
            self.last.entry(hash, |(other, _)| *other == hash, |(other, _)| *other).insert((hash, offset));
            self.indexed.push_back((hash, offset));
        }
        self.until = log.end();
    }

    /// Forgets the records before `offset`. Call it whenever records leave the log.
    pub(super) fn acknowledge(&mut self, offset: u64) {
        while let Some(place) = self.indexed.pop_front_if(|(_, at)| *at < offset) {
            remove(&mut self.last, place);
        }
        if self.indexed.is_empty() && self.indexed.capacity() > IDLE_CAPACITY {
            *self = Self { until: self.until, ..Self::default() };
        }
    }
}

/// For each key that is logged [by key](PayloadForm::Key), its last such record.
#[derive(Default)]
pub(super) struct WholeKeys(HashTable<Place>);

impl WholeKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the offset of the key's last record by key.
    pub(super) fn find(&self, log: &Log, key: &[u8]) -> Option<u64> {
        if self.is_empty() {
            return None;
        }
        let hash = xxh3_64(key);
        let (_, offset) = *self.0.find(hash, |(other, _)| *other == hash)?;
        // A write would be lost if it were left to the record of another key.
        log.records_from(offset).next().filter(|(_, record)| record.key == key).map(|_| offset)
    }

    pub(super) fn insert(&mut self, key: &[u8], offset: u64) {
        let hash = xxh3_64(key);
        self.0.entry(hash, |(other, _)| *other == hash, |(other, _)| *other).insert((hash, offset));
    }

    /// Forgets the records of a segment that has left the log.
    pub(super) fn acknowledge(&mut self, segment: &Segment) {
        if !segment.summary.has_references {
            return;
        }
        for (offset, record) in segment.records().filter(|(_, record)| record.form() == PayloadForm::Key) {
            remove(&mut self.0, (xxh3_64(record.key), offset));
        }
        if self.0.is_empty() && self.0.capacity() > IDLE_CAPACITY {
            *self = Self::default();
        }
    }
}

fn remove(table: &mut HashTable<Place>, place: Place) {
    if let Ok(found) = table.find_entry(place.0, |other| *other == place) {
        found.remove();
    }
}
