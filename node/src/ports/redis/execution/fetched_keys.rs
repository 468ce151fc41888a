//! Keys that were fetched from their owners before the requests for them are executed.

use std::collections::BTreeMap;

use super::transaction::TransactionState;
use crate::cluster::slot::slot_of;
use crate::engine::PinGuard;
use crate::ports::redis::command::{Command, Control, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::Args;
use crate::replica::error::CacheError;

/// The fetched keys of one request and of the requests that follow it.
#[derive(Debug, Default)]
pub(crate) struct FetchedKeys {
    /// The number of following requests whose keys are already fetched or not needed.
    pub(crate) followers: usize,
    /// A guard that prevents eviction of the keys until the writes are confirmed, or the error from fetching
    /// them.
    pub(crate) pins: Option<Result<PinGuard, CacheError>>,
    /// The error of each slot that `pins` leaves out, because too few of its owners respond.
    pub(crate) unavailable: BTreeMap<u16, CacheError>,
}

impl FetchedKeys {
    /// Returns the error if fetching the keys of a request failed.
    #[inline]
    pub(crate) fn error_of(&self, args: Args<'_>) -> Option<&CacheError> {
        match self.pins.as_ref()? {
            Err(error) => Some(error),
            Ok(_) if self.unavailable.is_empty() => None,
            Ok(_) => COMMANDS.named(args)?.key_args(args).find_map(|key| self.unavailable.get(&slot_of(key))),
        }
    }

    /// Returns whether fetching the keys of any request failed.
    pub(crate) fn has_errors(&self) -> bool {
        matches!(self.pins, Some(Err(_))) || !self.unavailable.is_empty()
    }

    /// Returns whether some owners did not respond.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(&self.pins, Some(Ok(pins)) if pins.is_in_doubt())
    }

    /// Fails if fetching the keys failed. Also fails if some owners did not respond and the reply might
    /// report one of their keys as missing.
    #[inline]
    pub(crate) fn check(&self, args: Args<'_>, transaction: &TransactionState) -> Result<(), CacheError> {
        if let Some(error) = self.error_of(args) {
            return Err(error.clone());
        }
        let pins = match &self.pins {
            Some(Ok(pins)) if pins.is_in_doubt() => pins,
            _ => return Ok(()),
        };
        let check = |command: &Command, args: Args<'_>| {
            let reads = command.has(flag::READONLY);
            command.key_args(args).filter(|_| reads).try_for_each(|key| pins.check(key))
        };
        match (COMMANDS.named(args), transaction.open()) {
            (Some(command), Some(transaction)) if command.is(Control::Exec) => {
                transaction.queued().try_for_each(|queued| check(queued.command, queued.args.args()))
            }
            (Some(command), None) => check(command, args),
            _ => Ok(()),
        }
    }
}
