//! What a primary with wire version 4 cannot execute.

use rumour_transport::Peer;

use super::transaction::TransactionState;
use crate::error::CacheError;
use crate::peers::VERSION_5;
use crate::redis::command::Command;
use crate::redis::session::Session;

/// Such a primary returns a longer transaction unexecuted, without giving a reason.
const TRANSACTION_BYTES_LIMIT: usize = 16 * 1024 * 1024;

/// Returns whether a command must run without a primary. Version 4 returns a job with `RUMOUR.SET` unexecuted, and
/// a job may be relayed to any member.
#[inline]
pub(super) fn prevents_routing(session: &Session, command: &Command) -> bool {
    command.may_stay_unrouted() && session.engine.routing().has_old_member()
}

pub(super) fn check_transaction(primary: &Peer, transaction: &TransactionState) -> Result<(), CacheError> {
    if primary.protocol_version() < VERSION_5 && transaction.details().queued_bytes > TRANSACTION_BYTES_LIMIT
    {
        return Err(CacheError::Outdated { node: primary.node().clone() });
    }
    Ok(())
}
