//! Keeps the owners of a key consistent while they evict: what each has confirmed, and which copies may be stale.

pub(super) mod admission;
mod discard;
pub(super) mod horizon;
pub(super) mod last_writes;
pub(super) mod owners;
pub(super) mod pins;
pub(super) mod purge;
pub(super) mod recall_filter;
mod unproven;
