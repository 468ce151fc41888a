//! Executes the commands that write a large value, such as `RENAME`, `RESTORE` and the `STORE` commands.
//!
//! The handler runs on snapshots, without the execution lock, and its writes are only built. They take effect under
//! the exclusive lock if no key has changed meanwhile.

use std::sync::Arc;

use bytes::BytesMut;

use super::executor::Executor;
use crate::base::execution_lock::ExecutionGuard;
use crate::base::worker;
use crate::engine::Version;
use crate::redis::command::{Command, KeyUse};
use crate::redis::protocol::{Args, CommandResult, Reply};
use crate::redis::session::PreparedStore;

/// A batch that began before the reservation can outdate the first attempt. Whatever outdates the second, such as a
/// peer's writes, is likely to go on.
const ATTEMPTS: usize = 2;

impl Executor {
    /// Runs a command while only the writers of its keys wait. If the keys change during every attempt, all wait.
    #[inline(never)]
    pub(super) fn write_from_snapshots(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
        guard: &mut ExecutionGuard<'_>,
    ) -> CommandResult {
        let lock = Arc::clone(&self.session.server.execution_lock);
        let _reservation = lock.reserved_keys.reserve(command.key_args(args));
        for _ in 0..ATTEMPTS {
            // This also waits for the running batches, which have not seen the reservation.
            let Some(before) = guard.exclusive(|| self.snapshot_keys(command, args)) else { break };
            self.without_lock(guard, |it| it.prepare_store(command, args));

            let result = guard.exclusive(|| {
                let is_current = self.versions(command, args) == Some(before);
                is_current.then(|| self.run(command, args, reply))
            });
            let unused = self.session.prepared_store.take();
            if let Some(result) = result {
                return result;
            }
            self.without_lock(guard, |_| drop(unused));
        }
        guard.exclusive(|| self.run(command, args, reply))
    }

    /// Takes snapshots of a request's keys, and returns their versions. These are read first, because the lock does
    /// not stop a peer's write.
    fn snapshot_keys(&mut self, command: &Command, args: Args<'_>) -> Option<Vec<Version>> {
        let versions = self.versions(command, args)?;
        command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key));
        Some(versions)
    }

    /// Returns the versions of a request's keys, or `None` if one of them cannot be written.
    fn versions(&self, command: &Command, args: Args<'_>) -> Option<Vec<Version>> {
        command.key_args(args).map(|key| self.session.engine.version(key).ok()).collect()
    }

    /// Does slow work without the execution lock, unless that would separate a routed job's writes from their receipt.
    fn without_lock(&mut self, guard: &mut ExecutionGuard<'_>, work: impl FnOnce(&mut Self)) {
        if self.session.engine.has_unfinished_unit() {
            worker::occupy(|| work(self));
        } else {
            guard.interrupted(|| worker::occupy(|| work(self)));
        }
    }

    /// Computes the outcome of a command from its snapshots, and stores nothing.
    fn prepare_store(&mut self, command: &Command, args: Args<'_>) {
        self.session.prepared_store = Some(Box::default());
        let mut output = BytesMut::new();
        let result = self.call(command, args, &mut Reply::new(&mut output, self.session.protocol));
        if let Some(prepared) = &mut self.session.prepared_store {
            prepared.reply = output;
            prepared.error = result.err();
        }
        // The store then has the last references to the replaced values, and frees them in the background.
        drop(self.session.engine.drop_snapshots());
    }

    /// Applies the prepared outcome of a command. Returns `None` if there is no valid one.
    pub(super) fn commit_store(
        &mut self,
        command: &Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Option<CommandResult> {
        let PreparedStore { destination, source, reply: output, error } =
            *self.session.prepared_store.take()?;
        let engine = &self.session.engine;
        for (at, key) in command.key_args(args).enumerate() {
            if command.use_of_key(args, at) == KeyUse::Read {
                // This counts the hit or miss.
                engine.inspect(key, |_| ());
            }
        }
        if let Some(error) = error {
            return Some(Err(error));
        }

        if let Some((key, built)) = destination
            && !engine.commit_built(&key, built)
        {
            return None;
        }
        if let Some(key) = source
            && let Err(error) = engine.delete(&key)
        {
            return Some(Err(error.into()));
        }
        reply.written(&output);
        Some(Ok(()))
    }
}
