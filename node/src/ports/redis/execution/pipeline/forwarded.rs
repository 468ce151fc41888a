//! Lets an owner execute a held request or transaction, and relays its reply.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use rumour_transport::codec;
use tokio::time::Instant;

use super::Pipeline;
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::Access;
use crate::ports::redis::command::Command;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::execution::forwardable::{has_other_owner, may_split};
use crate::ports::redis::execution::plan::Tried;
use crate::ports::redis::protocol::{Args, CommandError, OwnedArgs, parse_i64, split_reply};
use crate::protocols::forwarding::{ForwardedAnswer, ForwardedCommands, TurnUse, Work};
use crate::protocols::routing::JobResult;

impl Pipeline {
    /// Forwards the oldest held request. It stays held if no owner executes it.
    pub(super) async fn forward_held(&mut self, output: &mut BytesMut) {
        let Some(request) = self.routing.held.pop_front() else { return };
        let command = match self.executor.admit(request.args()) {
            Ok(Some(command)) => command,
            Ok(None) => return,
            Err(error) => return self.refuse(request.args(), error, output),
        };
        let turn = if self.window.is_open() { TurnUse::Held } else { TurnUse::Follow };
        if let Some(jobs) = self.split_by_slot(command, request.args()) {
            self.routing.held.push_front(request);
            return self.count_at_owners(jobs, turn, output).await;
        }

        let mut forwarded = ForwardedCommands::default();
        let work = self.add_job(command, request.args(), &mut forwarded);
        self.routing.held.push_front(request);

        let mut tracking = self.begin_tracking(1);
        let mut key_log = &[][..];
        let began = Instant::now();
        self.executor.session.engine.forward(&mut forwarded, work.clone(), || work, turn).await;
        if forwarded.lacks_replies() {
            self.note_failed_wait(began);
        }
        let session = &mut self.executor.session;
        let result = match forwarded.answer(0) {
            Some(ForwardedAnswer::Reply { reply: mut rest, owner, .. }) => {
                for key in forwarded.updated_keys() {
                    session.forwarded_writes.note(owner);
                    session.engine.remember(|| slot_of(key));
                }
                let replies = Bytes::copy_from_slice(split_reply(&mut rest));
                let result = codec::decode_next(&mut rest).unwrap_or_default();
                key_log = rest;
                JobResult { replies, ..result }
            }
            Some(ForwardedAnswer::Lost) => JobResult {
                replies: format!("-{}\r\n", CommandError::OwnerLost).into(),
                ..JobResult::default()
            },
            None => return self.tried = Some(Tried::Owners),
        };
        self.relay_job(JobResult { executed: 1, ..result }, 1, began, &mut tracking, output);
        self.executor.session.finish_forwarded(tracking, key_log).await;
    }

    /// Returns a job for each slot of a request that counts keys without a common owner. Keys with one hash tag thus
    /// stay in one command.
    fn split_by_slot(
        &self,
        command: &'static Command,
        args: Args<'_>,
    ) -> Option<Vec<(ForwardedCommands, Work)>> {
        let Executor { session, transaction, .. } = &self.executor;
        if !may_split(session, transaction, command, args)
            || has_other_owner(session, transaction, command, args)
        {
            return None;
        }
        let mut requests = BTreeMap::<u16, Vec<&[u8]>>::new();
        for key in args.from(1) {
            requests.entry(slot_of(key)).or_insert_with(|| vec![args.at(0)]).push(key);
        }

        let mut jobs = Vec::new();
        for words in requests.values() {
            let mut forwarded = ForwardedCommands::default();
            let work = self.add_job(command, OwnedArgs::of(words.as_slice()).args(), &mut forwarded);
            jobs.push((forwarded, work));
        }
        Some(jobs)
    }

    /// Answers the oldest held request with the sum of its jobs' replies. It stays held if any job fails.
    async fn count_at_owners(
        &mut self,
        jobs: Vec<(ForwardedCommands, Work)>,
        turn: TurnUse,
        output: &mut BytesMut,
    ) {
        let began = Instant::now();
        let engine = &self.executor.session.engine;
        let mut counts = Vec::new();
        for (mut forwarded, work) in jobs {
            counts.push(async move {
                engine.forward(&mut forwarded, work.clone(), || work, turn).await;
                count_of(&forwarded)
            });
        }
        let counts = join_all(counts).await;

        let mut sum = 0_i64;
        let mut total = JobResult { executed: 1, ..JobResult::default() };
        for counted in counts {
            let Some((count, result)) = counted else { return self.tried = Some(Tried::Owners) };
            sum = sum.saturating_add(count);
            total.hits = total.hits.saturating_add(result.hits);
            total.misses = total.misses.saturating_add(result.misses);
        }
        total.replies = format!(":{sum}\r\n").into();
        let mut tracking = self.begin_tracking(1);
        self.relay_job(total, 1, began, &mut tracking, output);
    }

    /// Adds a request to `forwarded`, and returns the state of its connection.
    fn add_job(&self, command: &'static Command, args: Args<'_>, forwarded: &mut ForwardedCommands) -> Work {
        let Executor { session, transaction, .. } = &self.executor;
        let keys = transaction.keys_of(command, args);
        let writes = transaction.executed_by(command, args).any(|(command, _)| command.may_write());
        forwarded.push(keys.iter().map(|key| (*key, slot_of(key))), writes, |out| match transaction.open() {
            Some(_) => _ = self.encode_transaction(out),
            None => args.encode(out),
        });

        let mut job = self.empty_job(transaction.open().is_some());
        // The namespaces of the client's node decide.
        let level = |access| keys.iter().map(|key| session.engine.level(key, access)).max();
        job.read = level(Access::Read);
        job.write = level(Access::Write);
        forwarded.needs_quorum = job.write != Some(Consistency::One);
        Work::Job(codec::encode(&job).unwrap_or_default())
    }
}

/// Returns the reply to a job if it is an integer, and the rest of the job's result.
fn count_of(forwarded: &ForwardedCommands) -> Option<(i64, JobResult)> {
    let ForwardedAnswer::Reply { reply: mut rest, .. } = forwarded.answer(0)? else { return None };
    let digits = split_reply(&mut rest).strip_prefix(b":")?;
    let count = parse_i64(digits.trim_ascii_end())?;
    Some((count, codec::decode_next(&mut rest).unwrap_or_default()))
}
