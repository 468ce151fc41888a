//! A ring buffer of records in one file. The index is kept only in memory.
//!
//! A position counts all bytes ever written, so no position is reused. A record leaves the index before it is
//! overwritten. If a reader still finds the record at the same position after reading, it has read the right
//! bytes.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use crate::base::lock_order::{Mutex, rank};

/// The number of bytes that may be rewritten per new byte to keep records that were read. This bounds flash
/// wear.
const CREDIT_PER_BYTE: u64 = 3;
/// The maximum rewrite credit, which bounds the time and memory that one write spends on rewriting.
const CREDIT_BYTES_MAX: u64 = 16 << 20;
/// The bytes of file size per allowed record. Without this bound, the index of tiny records would be as large
/// as the file.
const RECORD_SHARE_BYTES: u64 = 1024;

pub(super) struct Ring {
    file: File,
    size_bytes: u64,
    /// Held for a whole write.
    writer: Mutex<RingWriter, rank::DiskWriter>,
    /// Never held while waiting for the disk.
    index: Mutex<Index>,
}

#[derive(Default)]
struct RingWriter {
    next_position: u64,
    /// The `(number, position)` of each record, oldest first. Includes records that have since been removed
    /// or rewritten.
    order: VecDeque<(u64, u64)>,
    credit_bytes: u64,
}

#[derive(Default)]
struct Index {
    /// A B-tree, because resizing a hash table with millions of entries would block all callers.
    places: BTreeMap<u64, Place>,
    /// The records that are being rewritten. They stay readable here, or readers would miss exactly the
    /// hottest records.
    moving: BTreeMap<u64, Bytes>,
}

#[derive(Clone, Copy)]
struct Place {
    position: u64,
    len: u32,
    was_read: bool,
}

impl Ring {
    pub(super) fn new(file: File, size_bytes: u64) -> Self {
        Self { file, size_bytes, writer: Mutex::default(), index: Mutex::default() }
    }

    /// Writes all of `records` or none. Records dropped to make room for a failed write stay dropped, and the
    /// next write uses that space.
    pub(super) fn write(&self, records: &[(u64, Bytes)]) -> io::Result<()> {
        let new_bytes: u64 = records.iter().map(|(_, record)| record.len() as u64).sum();
        if new_bytes > self.size_bytes.min(u32::MAX.into()) {
            let message = format!("{new_bytes} bytes are more than the disk tier can write at once");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut writer = self.writer.lock();
        let kept = self.make_room(&mut writer, records.len(), new_bytes);
        let parts: Vec<&[u8]> = kept.iter().chain(records).map(|(_, record)| &record[..]).collect();
        if let Err(error) = self.write_at(writer.next_position, &parts.concat()) {
            self.index.lock().moving.clear();
            return Err(error);
        }
        for (number, record) in &kept {
            let place = writer.advance(*number, record);
            let mut index = self.index.lock();
            // The record may have been removed as damaged in the meantime.
            if index.moving.remove(number).is_some() {
                index.places.insert(*number, place);
            }
        }
        for (number, record) in records {
            let place = writer.advance(*number, record);
            self.index.lock().places.insert(*number, place);
        }
        Ok(())
    }

    pub(super) fn read(&self, number: u64, is_use: bool) -> io::Result<Option<Bytes>> {
        loop {
            let mut index = self.index.lock();
            let Some(place) = index.places.get_mut(&number) else {
                return Ok(index.moving.get(&number).cloned());
            };
            place.was_read |= is_use;
            let place = *place;
            drop(index);
            let record = self.read_at(place)?;
            if self.still_at(number, place.position).is_some() {
                return Ok(Some(record));
            }
        }
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        let index = self.index.lock();
        index.places.contains_key(&number) || index.moving.contains_key(&number)
    }

    pub(super) fn records(&self) -> usize {
        self.index.lock().places.len()
    }

    pub(super) fn remove(&self, number: u64) {
        let mut index = self.index.lock();
        index.places.remove(&number);
        index.moving.remove(&number);
    }

    /// Drops the oldest records until the new ones fit. Returns the old records to rewrite along with the new
    /// ones.
    fn make_room(&self, writer: &mut RingWriter, new_records: usize, new_bytes: u64) -> Vec<(u64, Bytes)> {
        writer.credit_bytes = CREDIT_BYTES_MAX.min(writer.credit_bytes + CREDIT_PER_BYTE * new_bytes);
        let mut kept = Vec::new();
        let mut left_bytes = self.size_bytes - new_bytes;
        let mut left_records = (self.size_bytes / RECORD_SHARE_BYTES).saturating_sub(new_records as u64);
        while let Some(&(number, position)) = writer.order.front() {
            if writer.next_position - position <= left_bytes && writer.order.len() as u64 <= left_records {
                break;
            }
            writer.order.pop_front();
            let Some(place) = self.still_at(number, position) else { continue };
            let len = u64::from(place.len);
            let stays = place.was_read && left_records > 0 && len <= left_bytes.min(writer.credit_bytes);
            // An old record that cannot be read is no reason to refuse new ones.
            let record = if stays { self.read_at(place).ok() } else { None };
            let mut index = self.index.lock();
            if let (Some(_), Some(record)) = (index.places.remove(&number), record) {
                index.moving.insert(number, record.clone());
                kept.push((number, record));
                left_bytes -= len;
                left_records -= 1;
                writer.credit_bytes -= len;
            }
        }
        kept
    }

    fn still_at(&self, number: u64, position: u64) -> Option<Place> {
        self.index.lock().places.get(&number).copied().filter(|place| place.position == position)
    }

    fn read_at(&self, place: Place) -> io::Result<Bytes> {
        let mut record = vec![0; place.len as usize];
        let (offset, before_end) = self.locate(place.position, record.len());
        self.file.read_exact_at(&mut record[..before_end], offset)?;
        self.file.read_exact_at(&mut record[before_end..], 0)?;
        Ok(record.into())
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        let (offset, before_end) = self.locate(position, bytes.len());
        self.file.write_all_at(&bytes[..before_end], offset)?;
        self.file.write_all_at(&bytes[before_end..], 0)
    }

    /// Returns the file offset of `position`, and how many of `len` bytes fit before the end of the file.
    fn locate(&self, position: u64, len: usize) -> (u64, usize) {
        let offset = position % self.size_bytes;
        (offset, (self.size_bytes - offset).min(len as u64) as usize)
    }
}

impl RingWriter {
    fn advance(&mut self, number: u64, record: &[u8]) -> Place {
        let position = self.next_position;
        self.next_position += record.len() as u64;
        self.order.push_back((number, position));
        Place { position, len: record.len() as u32, was_read: false }
    }
}
