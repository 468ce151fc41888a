//! Transactions: the commands that a connection has queued since `MULTI`, and the keys that it watches.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::engine::{Engine, Version};
use crate::ports::redis::command::{Command, Control, flag};
use crate::ports::redis::commands::arguments::database_index;
use crate::ports::redis::protocol::{
    Args, BufferBudget, BufferShare, CommandError, CommandResult, OwnedArgs, REQUEST_BYTES_LIMIT,
};
use crate::ports::redis::server_state::TransactionDetails;
use crate::replica::error::CacheError;

/// The maximum size in bytes of the watched keys.
const WATCHED_BYTES_LIMIT: usize = REQUEST_BYTES_LIMIT;

/// The transaction and the watched keys of one connection.
#[derive(Debug, Default)]
pub(crate) struct TransactionState {
    /// The open transaction, from `MULTI` until `EXEC` or `DISCARD`.
    open: Option<Transaction>,
    watched: Watched,
}

impl TransactionState {
    pub(crate) fn open(&self) -> Option<&Transaction> {
        self.open.as_ref()
    }

    /// Returns the database for the next request: the one chosen by a queued `SELECT`, or else `selected`.
    #[inline]
    pub(crate) fn database(&self, selected: u8) -> u8 {
        self.open.as_ref().and_then(|open| open.database).unwrap_or(selected)
    }

    pub(crate) fn details(&self) -> TransactionDetails {
        TransactionDetails {
            queued: self.open.as_ref().map(|open| open.queue.len()),
            queued_bytes: self.open.as_ref().map_or(0, |open| open.bytes),
            watched: self.watched.versions.len(),
        }
    }

    /// Returns the commands that a request executes: none if it is only queued, and the queued ones for `EXEC`.
    pub(crate) fn executed_by<'a>(
        &'a self,
        command: &'static Command,
        args: Args<'a>,
    ) -> impl Iterator<Item = (&'static Command, Args<'a>)> + Clone {
        let queue =
            self.open.as_ref().filter(|_| command.is(Control::Exec)).map_or(&[][..], |open| &open.queue);
        let own = self.open.is_none().then_some((command, args));
        queue.iter().map(|queued| (queued.command, queued.args.args())).chain(own)
    }

    /// Returns the keys that a request uses when it is executed, including the watched ones for `EXEC`.
    pub(crate) fn keys_of<'a>(&'a self, command: &'static Command, args: Args<'a>) -> SmallVec<&'a [u8], 4> {
        let mut keys = SmallVec::new();
        self.executed_by(command, args).for_each(|(command, args)| keys.extend(command.key_args(args)));
        if command.is(Control::Exec) {
            keys.extend(self.watched_keys().map(|key| &key[..]));
        }
        keys
    }

    #[inline]
    pub(crate) fn is_watching(&self) -> bool {
        !self.watched.versions.is_empty()
    }

    /// Returns the watched keys.
    pub(crate) fn watched_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.watched.versions.keys()
    }

    /// Returns the watched keys with their versions.
    pub(crate) fn watched_versions(&self) -> Vec<(Bytes, Version)> {
        self.watched.versions.iter().map(|(key, version)| (key.clone(), *version)).collect()
    }

    /// Watches keys whose versions another node has read. A key that is watched already keeps its version.
    pub(crate) fn adopt_watched(&mut self, watched: Vec<(Bytes, Version)>) {
        for (key, version) in watched {
            self.watched.is_incomplete |= self.watched.watch(&key, || Ok(version)).is_err();
        }
    }

    /// Queues a command. Returns `false` if no transaction is open.
    #[inline]
    pub(crate) fn queue(&mut self, command: &'static Command, args: Args<'_>) -> Result<bool, CommandError> {
        let Some(transaction) = &mut self.open else { return Ok(false) };
        transaction.queue(command, args)?;
        Ok(true)
    }

    /// Marks the open transaction, if any, as failed, so that `EXEC` refuses it.
    pub(crate) fn fail(&mut self) {
        if let Some(transaction) = &mut self.open {
            transaction.fail();
        }
    }

    /// Drops the queued commands and forgets the watched keys.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }

    pub(crate) fn multi(&mut self, budget: &Arc<BufferBudget>) -> CommandResult {
        if self.open.is_some() {
            return Err(CommandError::NestedMulti);
        }
        self.open = Some(Transaction {
            queue: Vec::new(),
            bytes: 0,
            share: BufferShare::of(budget),
            failed: self.watched.is_incomplete,
            database: None,
        });
        Ok(())
    }

    /// Ends the transaction and returns its commands. Returns `None` if a watched key has changed, in which
    /// case nothing is executed.
    pub(crate) fn exec(&mut self, engine: &Engine) -> Result<Option<Vec<Queued>>, CommandError> {
        let has_changed = self.watched.changed(engine);
        let commands = self.take_commands()?;
        Ok((!has_changed?).then_some(commands))
    }

    /// Ends the transaction and returns its commands, without checking the watched keys.
    pub(crate) fn take_commands(&mut self) -> Result<Vec<Queued>, CommandError> {
        let transaction = self.open.take().ok_or(CommandError::WithoutMulti { command: "EXEC" })?;
        self.unwatch();
        if transaction.failed { Err(CommandError::ExecAborted) } else { Ok(transaction.queue) }
    }

    pub(crate) fn discard(&mut self) -> CommandResult {
        if self.open.is_none() {
            return Err(CommandError::WithoutMulti { command: "DISCARD" });
        }
        self.reset();
        Ok(())
    }

    /// Watches keys. If one fails, the earlier keys stay watched.
    pub(crate) fn watch<'a>(
        &mut self,
        engine: &Engine,
        mut keys: impl Iterator<Item = &'a [u8]>,
    ) -> CommandResult {
        if self.open.is_some() {
            return Err(CommandError::WatchInsideMulti);
        }
        keys.try_for_each(|key| self.watched.watch(key, || engine.version(key)))
    }

    pub(crate) fn unwatch(&mut self) {
        self.watched = Watched::default();
    }
}

/// The commands queued since `MULTI`.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    queue: Vec<Queued>,
    bytes: usize,
    share: BufferShare,
    failed: bool,
    /// The database chosen by the last queued `SELECT`.
    database: Option<u8>,
}

/// A command that waits for `EXEC`.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) command: &'static Command,
    pub(crate) args: OwnedArgs,
}

impl Transaction {
    /// Queues a command. After a failure commands are dropped, because `EXEC` will refuse the transaction.
    fn queue(&mut self, command: &'static Command, args: Args<'_>) -> CommandResult {
        if self.failed {
            return Ok(());
        }
        let bytes = self.bytes + args.bytes() + size_of::<Queued>();
        if let Err(overflow) = self.share.resize_for_requests(bytes) {
            self.fail();
            return Err(CommandError::TransactionTooLong(overflow));
        }
        self.bytes = bytes;
        if command.has(flag::SELECTS_DATABASE) {
            self.database = database_index(args.at(1)).ok().or(self.database);
        }
        self.queue.push(Queued { command, args: args.to_owned() });
        Ok(())
    }

    /// Marks the transaction as failed, so that `EXEC` refuses it.
    fn fail(&mut self) {
        *self = Self { failed: true, ..Self::default() };
    }

    pub(crate) fn queued(&self) -> std::slice::Iter<'_, Queued> {
        self.queue.iter()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed
    }
}

/// The watched keys, each with its version when it was first watched.
#[derive(Debug, Default)]
struct Watched {
    versions: BTreeMap<Bytes, Version>,
    /// Whether a key that a primary accepted exceeded the limit here, so that `EXEC` must fail.
    is_incomplete: bool,
    bytes: usize,
}

impl Watched {
    fn watch(&mut self, key: &[u8], version: impl FnOnce() -> Result<Version, CacheError>) -> CommandResult {
        if self.versions.contains_key(key) {
            return Ok(());
        }
        let bytes = self.bytes + key.len() + size_of::<(Bytes, Version)>();
        if bytes > WATCHED_BYTES_LIMIT {
            return Err(CommandError::WatchesTooMany { limit: WATCHED_BYTES_LIMIT });
        }
        self.versions.insert(Bytes::copy_from_slice(key), version()?);
        self.bytes = bytes;
        Ok(())
    }

    /// Returns whether any key has changed or expired since it was watched.
    fn changed(&self, engine: &Engine) -> Result<bool, CacheError> {
        for (key, version) in &self.versions {
            if version.has_passed_to(engine.version(key)?) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
