//! Executes the commands that write a large value, such as `RENAME`, `RESTORE` and the `STORE` commands.
//!
//! The handler runs on snapshots, without the execution lock, and its writes are only built. They take effect under
//! the exclusive lock if the snapshots still count as current.
//!
//! No command is isolated from other nodes, so a peer's write to a key that is only read counts as later than the command.
//! A peer's write to a key that is replaced or deleted could be lost, so only the last attempt accepts it. Building under
//! the lock would lose it too, because the lock does not stop replication.

use std::sync::Arc;

use bytes::BytesMut;

use super::executor::Executor;
use crate::base::execution_lock::ExecutionGuard;
use crate::base::worker;
use crate::engine::Version;
use crate::ports::redis::command::{Command, KeyUse};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::PreparedStore;
use crate::replica::tracking::InterferenceWatch;

const ATTEMPTS: usize = 3;

/// The state of a request's keys when their snapshots were taken.
struct Baseline {
    versions: Vec<Version>,
    watch: InterferenceWatch,
}

impl Executor {
    /// Runs a command while only the writers of its keys wait. If this node still keeps changing the keys, all wait.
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
        for attempt in 1..=ATTEMPTS {
            // This also waits for the running batches, which have not seen the reservation.
            let Some(before) = guard.exclusive(|| self.snapshot_keys(command, args)) else { break };
            self.without_lock(guard, |it| it.prepare_store(command, args));

            let result = guard.exclusive(|| {
                let is_final = self.session.is_overdue() || self.is_current(command, args, &before, attempt);
                is_final.then(|| self.run_unless_overdue(command, args, reply))
            });
            if let Some(unused) = self.session.prepared_store.take() {
                self.without_lock(guard, |_| drop(unused));
            }
            if let Some(result) = result {
                return result;
            }
            // A batch that began before the reservation can disturb the first attempt. Anything else is likely to go on.
            if attempt > 1 && before.watch.is_disturbed() {
                break;
            }
        }
        guard.exclusive(|| {
            // The deadline can pass during this build too.
            command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key));
            worker::occupy(|| self.prepare_store(command, args));
            let result = self.run_unless_overdue(command, args, reply);
            self.session.prepared_store = None;
            result
        })
    }

    /// Ends the job instead if its sender may have given up, because the write could undo the client's later ones.
    fn run_unless_overdue(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if self.session.is_overdue() {
            self.session.closing = true;
            return Err(CommandError::Overdue);
        }
        self.run(command, args, reply)
    }

    /// Takes snapshots of a request's keys. Their versions are read first, because the lock does not stop a peer's write.
    fn snapshot_keys(&mut self, command: &Command, args: Args<'_>) -> Option<Baseline> {
        let watch = self.session.engine.watch_interference(command.key_args(args));
        let versions = self.versions(command, args)?;
        command.key_args(args).for_each(|key| self.session.engine.take_snapshot(key));
        Some(Baseline { versions, watch })
    }

    /// Returns whether the outcome of an attempt may take effect.
    fn is_current(&self, command: &Command, args: Args<'_>, before: &Baseline, attempt: usize) -> bool {
        let Some(versions) = self.versions(command, args) else { return false };
        let mut changed = (0..versions.len()).filter(|at| versions.get(*at) != before.versions.get(*at));
        if before.watch.is_disturbed() {
            return changed.next().is_none();
        }
        attempt == ATTEMPTS
            || changed.all(|at| command.stores_result && command.use_of_key(args, at) == KeyUse::Read)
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
            && !engine.commit_built(&key, built.merging())
        {
            // The handler would build the result again, and write it even after the job's deadline.
            return self.session.deadline.map(|_| Err(CommandError::Overdue));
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

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};

    use bytes::Bytes;
    use tokio::time::Instant;

    use super::*;
    use crate::engine::testing::engines;
    use crate::ports::redis::command_table::COMMANDS;
    use crate::ports::redis::protocol::{OwnedArgs, Protocol};
    use crate::ports::redis::server_state::ServerState;
    use crate::replica::Replica;

    fn executor(replica: &Arc<Replica>) -> Executor {
        let addr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let server = Arc::new(ServerState::new(replica.engine(), addr, Arc::default(), COMMANDS.names()));
        Executor::new(server.clone(), server.clients.unlisted(addr, addr, Instant::now()))
    }

    /// Adds a member to `key` after each build. Returns the attempt that took effect, and the sizes of `a` and `b`.
    fn race(words: &[&'static str], key: &str, is_local: bool) -> Option<(usize, [Option<usize>; 2])> {
        let [here, peer] = engines();
        let engine = here.engine();
        let send = |from: &Replica, to: &Replica| {
            if let Some(entry) = from.store.copy(key.as_bytes(), engine.now_ms(), Bytes::copy_from_slice) {
                to.apply_reply(&Bytes::copy_from_slice(key.as_bytes()), entry).expect("the clocks agree");
            }
        };
        engine.add_members("a", 0..10);
        let mut executor = executor(&here);
        let request = OwnedArgs::of(words);
        let args = request.args();
        let command = COMMANDS.named(args).expect("it exists");

        for (attempt, member) in (1..=ATTEMPTS).zip(10..) {
            let before = executor.snapshot_keys(command, args).expect("it serves");
            executor.prepare_store(command, args);
            if is_local {
                engine.add_members(key, member..member + 1);
            } else {
                peer.follow(here.clock.send_time(), rumour_crdt::Stamp::ZERO);
                peer.engine().add_members(key, member..member + 1);
                send(&peer, &here);
            }
            if executor.is_current(command, args, &before, attempt) {
                let mut output = BytesMut::new();
                let result =
                    executor.commit_store(command, args, &mut Reply::new(&mut output, Protocol::Resp2));
                assert!(matches!(result, Some(Ok(()))));
                return Some((attempt, ["a", "b"].map(|key| engine.member_count(key))));
            }
        }
        None
    }

    #[tokio::test]
    async fn writes_of_a_peer_force_no_build_under_the_lock() {
        assert_eq!(race(&["copy", "a", "b"], "a", false), Some((1, [Some(11), Some(10)])));
        assert_eq!(race(&["rename", "a", "b"], "a", false), Some((3, [None, Some(12)])));
        assert_eq!(race(&["sunionstore", "b", "a"], "b", false), Some((3, [Some(10), Some(11)])));
    }

    #[tokio::test]
    async fn routed_job_does_not_rebuild_a_refused_result() {
        let [here] = engines();
        let engine = here.engine();
        engine.add_members("a", 0..10);
        engine.add_members("b", 0..1);
        let mut executor = executor(&here);
        executor.session.deadline = Some(Instant::now());
        let request = OwnedArgs::of(&["rename", "a", "b"]);
        let args = request.args();
        let command = COMMANDS.named(args).expect("it exists");

        executor.snapshot_keys(command, args).expect("it serves");
        executor.prepare_store(command, args);
        engine.delete(b"b").expect("it serves");
        let mut output = BytesMut::new();
        let result = executor.handle(command, true, args, &mut Reply::new(&mut output, Protocol::Resp2));
        assert!(matches!(result, Err(CommandError::Overdue)));
        assert_eq!(["a", "b"].map(|key| engine.member_count(key)), [Some(10), None]);
    }

    #[tokio::test]
    async fn local_write_outdates_every_attempt() {
        assert_eq!(race(&["copy", "a", "b"], "a", true), None);
        assert_eq!(race(&["rename", "a", "b"], "a", true), None);
    }
}
