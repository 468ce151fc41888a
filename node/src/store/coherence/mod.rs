//! Keeps the owners of a key consistent while they evict: what each has confirmed, and which copies may be stale.

pub(super) mod confirmations;
pub(super) mod debts;
pub(super) mod doubt;
pub(super) mod horizon;
pub(super) mod key_filter;
pub(super) mod last_writes;
pub(super) mod pins;
pub(super) mod purge;
pub(super) mod recent_evictions;
mod unproven;
