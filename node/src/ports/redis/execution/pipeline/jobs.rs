//! Sends held requests to another node as a job, and relays their replies.

use bytes::{Bytes, BytesMut};
use rumour_transport::Peer;
use tokio::time::Instant;

use super::Pipeline;
use super::turns::may_change_any_key;
use crate::cluster::slot::slot_of;
use crate::ports::redis::command::category;
use crate::ports::redis::command_table::COMMANDS;
#[cfg(feature = "scripts")]
use crate::ports::redis::commands::scripts::keep_source;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::execution::job_options::JobOptions;
use crate::ports::redis::execution::route_choice::runs_at_receiver;
use crate::ports::redis::execution::transaction::Transaction;
use crate::ports::redis::protocol::{OwnedArgs, Protocol, Reply, split_reply};
use crate::ports::redis::server_state::RedisStats;
use crate::ports::redis::session::ForwardedTracking;
use crate::protocols::forwarding::UNDECLARED_SLOT;
use crate::protocols::routing::{Capability, Hold, Job, JobResult};

impl Pipeline {
    /// Routes the leading requests that share a primary. Returns whether any was answered.
    pub(super) async fn route_to(
        &mut self,
        primary: &Peer,
        slot: u16,
        output: &mut BytesMut,
        is_gone: impl Fn() -> bool,
    ) -> bool {
        let (mut job, count, only_reads) = self.job(primary, slot);
        let slots = self.held_slots(count);
        let hold = self.routing.hold.get_or_insert_with(Hold::begin);
        let visit = self.executor.session.engine.enter_primary(primary, slots, hold).await;
        self.close_if_paused();
        self.close_if_abandoned(is_gone);
        if self.executor.session.closing || !primary.is_open() {
            return false;
        }
        let routing = self.executor.session.engine.routing().clone();
        let mut tracking = self.begin_tracking(count);
        let began = Instant::now();
        let sent = (!only_reads).then(|| routing.take_lane());
        job.extension.id = sent.as_ref().map(|sent| sent.id);
        let outcome = routing.route(primary, job).await;
        routing.count_routed(&outcome);
        let result = match (outcome, sent) {
            (Ok(result), _) => result,
            (Err(_), None) => return false,
            (Err(_), Some(sent)) => {
                self.note_handover(slot);
                Box::pin(self.recover(&sent, slot, count)).await
            }
        };
        let executed = result.executed;
        if !only_reads && executed > 0 {
            self.executor.session.written_at.insert(primary.node().clone());
            self.executor.session.engine.remember(|| slot);
            self.executor.session.engine.forwarding().note_routed_writes(primary, &visit);
        }
        drop(visit);
        let rest = self.relay_job(result, count, began, &mut tracking, output);
        self.executor.session.finish_forwarded(tracking, &rest).await;
        if self.executor.session.closing {
            self.routing.drop_held();
            self.end_blocking();
            return true;
        }
        executed > 0
    }

    /// Answers those of the first `count` held requests that another node has executed. Returns what follows their replies.
    pub(super) fn relay_job(
        &mut self,
        JobResult { executed, watched, hits, misses, replies, .. }: JobResult,
        count: usize,
        began: Instant,
        tracking: &mut ForwardedTracking,
        output: &mut BytesMut,
    ) -> Bytes {
        let stats = &self.executor.session.server.stats;
        RedisStats::add(&stats.keyspace_hits, hits);
        RedisStats::add(&stats.keyspace_misses, misses);
        self.executor.transaction.adopt_watched(watched);
        let mut rest = &replies[..];
        for _ in 0..count.min(executed as usize) {
            let reply = split_reply(&mut rest);
            let start = output.len();
            if let Some(request) = self.routing.held.pop_front() {
                if count == 1 {
                    self.log_if_slow(request.args(), began.elapsed());
                }
                self.executor.relay(
                    request.args(),
                    reply,
                    tracking,
                    &mut Reply::new(output, self.executor.session.protocol),
                );
                self.spans.execute(output, start);
                self.judge_attempt(output, start);
                self.note_unconfirmed(None, start..output.len());
            }
            self.routing.hold = None;
        }
        replies.slice_ref(rest)
    }

    /// Returns the slots that the first `count` held requests may use.
    fn held_slots(&mut self, count: usize) -> Vec<u16> {
        let Executor { transaction, finder, .. } = &mut self.executor;
        let mut slots = Vec::with_capacity(count);
        for args in self.routing.held.iter().take(count).map(OwnedArgs::args) {
            let plain = finder.find(args.at(0)).filter(|command| command.subcommands.is_empty());
            let Some(command) = plain.or_else(|| COMMANDS.named(args)) else { continue };
            slots.extend(transaction.keys_of(command, args).into_iter().map(slot_of));
            if transaction.executed_by(command, args).any(|(command, args)| may_change_any_key(command, args))
            {
                slots.push(UNDECLARED_SLOT);
            }
        }
        slots
    }

    /// Prepares the client's tracking for a job of the first `count` held requests.
    pub(super) fn begin_tracking(&self, count: usize) -> ForwardedTracking {
        let Executor { session, transaction, .. } = &self.executor;
        let queued = transaction.open().into_iter().flat_map(Transaction::queued).map(|queued| &queued.args);
        let written = queued.chain(self.routing.held.iter().take(count)).flat_map(|request| {
            let command = COMMANDS.named(request.args()).filter(|command| command.may_write());
            command.into_iter().flat_map(move |command| command.key_args(request.args()))
        });
        session.begin_forwarded(written)
    }

    /// Returns the job for the leading requests that share a primary, their number, and whether they only read.
    fn job(&mut self, primary: &Peer, slot: u16) -> (Job, usize, bool) {
        let mut commands = BytesMut::new();
        let mut count = 0;
        let mut only_reads = true;
        let held = std::mem::take(&mut self.routing.held);
        // The commands of a transaction or a script are checked against the user's permissions as they run.
        let mut needs_user = self.executor.transaction.open().is_some();
        if self.executor.transaction.open().is_some() {
            only_reads = self.encode_transaction(&mut commands);
            count = 1;
        }
        for args in held.iter().skip(count).map(OwnedArgs::args) {
            let Some((command, own)) = self.slot_of(args) else { break };
            let needed = self.capability_for(command);
            let shares_primary = own == slot && needed == Capability::Commands
                || self.executor.session.engine.routing().is_primary(primary.node(), own, needed);
            if count > 0 && (!shares_primary || self.executor.admit(args).is_err()) {
                break;
            }
            args.encode(&mut commands);
            #[cfg(feature = "scripts")]
            keep_source(&self.executor.session, command, args);
            only_reads &= !command.may_write();
            needs_user |= command.categories & category::SCRIPTING != 0;
            count += 1;
        }
        self.routing.held = held;
        let mut job = Job { slot, commands: commands.freeze(), ..self.empty_job(needs_user) };
        job.extension.waiter = self.turns.ticket;
        (job, count, only_reads)
    }

    /// Appends the queued commands that another node executes. Returns whether they only read.
    pub(super) fn encode_transaction(&self, commands: &mut BytesMut) -> bool {
        let mut only_reads = true;
        for queued in self.executor.transaction.open().into_iter().flat_map(Transaction::queued) {
            let args = queued.args.args();
            #[cfg(feature = "scripts")]
            keep_source(&self.executor.session, queued.command, args);
            if !runs_at_receiver(queued.command, args) {
                args.encode(commands);
                only_reads &= !queued.command.may_write();
            }
        }
        only_reads
    }

    /// Returns a job with the state of the connection, and without commands.
    pub(super) fn empty_job(&self, needs_user: bool) -> Job {
        let Executor { session, transaction, .. } = &self.executor;
        let levels = session.engine.levels();
        Job {
            kind: JobOptions::kind_for(session, needs_user),
            database: session.database,
            resp3: session.protocol == Protocol::Resp3,
            read: levels.read,
            write: levels.write,
            transaction: transaction.open().map(|_| transaction.watched_versions()),
            user: (needs_user && !session.user.allows_all()).then(|| session.user.described()),
            ..Job::default()
        }
    }
}
