//! Executes the commands that another node has routed to this one.

use std::future::pending;

use bytes::BytesMut;
use tokio::time::Instant;

use super::{Batch, Pipeline};
use crate::engine::Levels;
use crate::ports::redis::acl::User;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::job_options::JobOptions;
use crate::ports::redis::execution::route_choice::runs_at_receiver;
use crate::ports::redis::protocol::{OwnedArgs, Parser, Protocol};
use crate::protocols::routing::{CLAIM_PATIENCE, Job, JobResult};
use crate::replica::waiters::HOLD_STEP;

/// The size of the replies after which the remaining commands are left to the next job.
pub(super) const REPLIES_BYTES_LIMIT: usize = 4 * 1024 * 1024;

impl Pipeline {
    /// Executes a job on a new pipeline, for as long as this node is the primary. The receiving node has
    /// checked the user's permissions.
    pub(in crate::ports::redis::execution) async fn execute_job(mut self, job: Job) -> JobResult {
        let Some(count) = self.load(&job).filter(|_| self.executor.session.engine.is_serving()) else {
            return JobResult::default();
        };
        self.routing.routed_for = Some(job.slot);
        let routing = self.executor.session.engine.routing().clone();
        let began = Instant::now();
        // An earlier job of the same request may have taken long.
        if job.deadline.is_some_and(|deadline| began >= deadline) {
            return JobResult::default();
        }
        self.executor.session.deadline = job.deadline;
        // Only the sender knows the timeout of a blocked request, so an attempt does not wait here for a takeover.
        let returns_early = job.extension.waiter.is_some() && !routing.is_routine_wait(job.slot);
        let deadline = began + if returns_early { HOLD_STEP } else { CLAIM_PATIENCE };
        let mut parser = Parser::default();
        let mut input = BytesMut::new();
        let mut output = BytesMut::new();
        let mut replies = BytesMut::new();
        if let Some(id) = job.extension.id {
            self.begin_receipts(id, job.slot);
        }
        loop {
            self.open_receipt(&output);
            match self.answer(&mut parser, &mut input, &mut output) {
                Batch::Drained | Batch::Closing => break,
                // A job never waits for an element.
                Batch::Blocked => break,
                Batch::Full if replies.len() + output.len() >= REPLIES_BYTES_LIMIT => break,
                Batch::Full => {
                    self.executor.session.settle_messages(&mut output).await;
                    self.routing.receipt.iter_mut().for_each(|draft| draft.carry(&output));
                    replies.unsplit(output.split());
                }
                // A job is never routed on: it runs here, or returns to its sender.
                Batch::Routed => {
                    if !routing.hold_job(job.slot, deadline).await {
                        break;
                    }
                }
                // The job must not delay the others of its request, nor the attempts that it waits for.
                Batch::Reserved if self.turns.is_overdue() => break,
                Batch::Reserved => {
                    _ = self.wait(Batch::Reserved, &mut output, pending).await;
                    self.executor.session.closing |= self.executor.session.is_overdue();
                }
                // A job has no client that could leave or be disconnected.
                batch => _ = self.wait(batch, &mut output, pending).await,
            }
        }
        self.let_waiters_pass().await;
        if self.needs_barrier() && !self.pass_barrier(&mut output).await {
            return JobResult { is_void: true, ..JobResult::default() };
        }
        replies.unsplit(output);
        self.append_key_log(&mut replies);
        JobResult { replies: replies.freeze(), ..self.result_of(&job, count) }
    }

    pub(super) fn append_key_log(&mut self, replies: &mut BytesMut) {
        if let Some(log) = self.executor.session.key_log.take() {
            replies.extend_from_slice(&log.finish(&self.executor.session.engine));
        }
    }

    /// Returns the result of a job with `count` requests, without the replies.
    pub(super) fn result_of(&self, job: &Job, count: usize) -> JobResult {
        let executed = (count - self.routing.held.len()) as u32;
        let (hits, misses) = self.executor.stats.lookups().take();
        let watched =
            if job.transaction.is_some() { Vec::new() } else { self.executor.transaction.watched_versions() };
        JobResult { executed, watched, hits, misses, ..JobResult::default() }
    }

    /// Takes on the state of the job's connection. Returns the number of requests, or `None` for a malformed job.
    pub(super) fn load(&mut self, job: &Job) -> Option<usize> {
        let session = &mut self.executor.session;
        let transaction = &mut self.executor.transaction;
        session.protocol = if job.resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        session.select(Some(job.database).filter(|index| *index < crate::base::database::DATABASES)?);
        session.set_consistency(Levels { read: job.read, write: job.write });
        if let Some((name, rules)) = &job.user {
            session.log_in(User::restored(name, rules)?.into());
        }
        JobOptions::apply(&job.kind, session)?;
        session.key_log.iter_mut().for_each(|log| log.subscriber = job.sender);
        self.turns.ticket = job.extension.waiter;
        if let Some(watched) = &job.transaction {
            transaction.adopt_watched(watched.clone());
            transaction.multi(&session.server.buffer_budget).ok()?;
            self.routing.held.push_back(OwnedArgs::of(&["exec"]));
        }
        let mut rest = &job.commands[..];
        while !rest.is_empty() {
            let request = OwnedArgs::decode(&mut rest)?;
            let args = request.args();
            let command = COMMANDS.named(args).filter(|it| {
                it.accepts(args.len()) && (session.is_forwarded || !runs_at_receiver(it, args))
            })?;
            if !transaction.queue(command, args).ok()? {
                self.routing.held.push_back(request);
            }
        }
        Some(self.routing.held.len())
    }
}
