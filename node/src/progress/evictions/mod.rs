//! The writes that this node has evicted before every owner had confirmed them.
//!
//! Such a write is first [recent]. If no confirmation comes, it becomes a [debt](debts). In both states it gives
//! rise to a [doubt] about the copies of the owners that may lack it.

pub(crate) mod debts;
pub(crate) mod doubt;
pub(crate) mod key_filter;
pub(crate) mod recent;
