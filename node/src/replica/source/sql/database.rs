//! The operations that each database implements.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;

use super::failure::Failure;
use super::layout::{Column, Layout, Names};
use crate::replica::source::{Delete, Write, WriteStamp};

/// A database backend. Keys are passed in the canonical spelling for their column. A batch is written
/// atomically.
#[async_trait]
pub(super) trait Database: Send + Sync {
    /// Returns the table's columns, or an empty list if the table does not exist.
    async fn columns(&self, names: &Names) -> Result<Vec<Column>, Failure>;

    async fn select(&self, layout: &Layout, keys: &[&[u8]]) -> Result<Found, Failure>;

    /// Updates the rows that exist and inserts only the others, because an insert has to satisfy the constraints of all
    /// columns. With `clear_first` the values that will be replaced are set to `NULL` before any is written.
    async fn upsert(&self, layout: &Layout, changes: &[Change<'_>], clear_first: bool)
    -> Result<(), Failure>;

    /// Deletes rows, and returns how many. With `below`, only those that still are delete markers below that stamp.
    async fn delete(
        &self,
        layout: &Layout,
        keys: &[&[u8]],
        below: Option<WriteStamp>,
    ) -> Result<usize, Failure>;

    /// Returns one [page](Layout::marker_page) of the keys of delete markers below a stamp.
    async fn markers(&self, layout: &Layout, below: WriteStamp, skip: usize)
    -> Result<Vec<Vec<u8>>, Failure>;

    /// Checks that writes would be allowed, without changing anything.
    async fn dry_run_writes(&self, layout: &Layout) -> Result<(), Failure>;
}

/// The rows that exist, by key. A value may be `NULL`.
pub(super) type Found = BTreeMap<Vec<u8>, Option<Bytes>>;

/// A write, or a delete if it has no value.
pub(super) struct Change<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: Option<&'a [u8]>,
    pub(super) stamp: Vec<u8>,
}

/// Length of a delete's stamp, which has a zero byte appended. That distinguishes a delete marker from a row
/// whose value another program set to `NULL`, which must not be purged.
pub(super) const DELETE_STAMP_BYTES: usize = size_of::<WriteStamp>() + 1;

impl<'a> From<&'a Write> for Change<'a> {
    fn from(write: &'a Write) -> Self {
        Self { key: &write.key, value: Some(&write.value), stamp: write.stamp.0.into() }
    }
}

impl<'a> From<&'a Delete> for Change<'a> {
    fn from(delete: &'a Delete) -> Self {
        Self { key: &delete.key, value: None, stamp: [&delete.stamp.0[..], &[0]].concat() }
    }
}
