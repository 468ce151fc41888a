//! Executes the requests of one connection that another node has forwarded, as those of a client of this node.

use std::future::pending;

use bytes::{BufMut, Bytes, BytesMut};
use rumour_crdt::Hlc;
use rumour_transport::codec;

use super::primary::REPLIES_BYTES_LIMIT;
use super::{Batch, Pipeline};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::execution::executor::Executor;
use crate::ports::redis::protocol::{Args, Parser, try_split_reply};
use crate::protocols::forwarding::{ForwardedOutcome, Outcomes, Work};
use crate::protocols::routing::Job;

#[derive(Debug)]
pub(super) struct PeerRequests {
    /// The sender's time when it sent them.
    sent: Hlc,
    /// For a pipeline, whether the key of each answered request existed.
    hits: Option<Vec<bool>>,
}

impl PeerRequests {
    /// Returns whether this node may execute a request now. Otherwise it and all later ones go back to the sender.
    pub(super) fn admits(&self, Executor { session, transaction, .. }: &Executor, args: Args<'_>) -> bool {
        let engine = &session.engine;
        let Some(command) = COMMANDS.named(args) else { return false };
        let keys = transaction.keys_of(command, args);
        let writes = transaction.executed_by(command, args).any(|(command, _)| command.may_write());
        let is_timely =
            if writes { engine.check_forwarded_updates(self.sent).is_ok() } else { engine.is_serving() };
        is_timely && !keys.is_empty() && keys.iter().all(|key| engine.serves_key(key))
    }

    #[cold]
    pub(super) fn note_answered(&mut self, executor: &Executor) {
        if let Some(hits) = &mut self.hits {
            let (found, _) = executor.stats.lookups().take();
            hits.push(found > 0);
        }
    }
}

impl Pipeline {
    /// Executes forwarded work on a new pipeline. Returns `None` if nothing was executed. The reply to a job is followed
    /// by the rest of its result, and by its key log.
    pub(in crate::ports::redis::execution) async fn execute_forwarded(
        mut self,
        from: u64,
        work: Work,
        commands: Bytes,
        sent: Hlc,
    ) -> Option<Outcomes> {
        let (Work::Pipeline(header) | Work::Job(header)) = &work else { return None };
        let mut job = codec::decode::<Job>(header).ok()?;
        let mut input = BytesMut::new();
        let mut hits = None;
        if matches!(work, Work::Job(_)) {
            job.commands = commands;
        } else {
            input = commands.into();
            hits = Some(Vec::new());
            self.executor.stats.lookups().set_peer();
        }
        job.sender = Some(from);
        self.executor.session.is_forwarded = true;
        let count = self.load(&job)?;
        self.for_peer = Some(Box::new(PeerRequests { sent, hits }));

        let mut replies = Some(self.answer_peer(input).await).filter(|replies| !replies.is_empty())?;
        let Some(hits) = self.for_peer.take().and_then(|requests| requests.hits) else {
            replies.put(codec::encode(&self.result_of(&job, count)).unwrap_or_default());
            self.append_key_log(&mut replies);
            return Some(ForwardedOutcome::single(replies.freeze()));
        };
        let mut hits = hits.into_iter();
        let mut rest = &replies[..];
        let outcomes = std::iter::from_fn(|| try_split_reply(&mut rest)).map(|reply| {
            Some(ForwardedOutcome { reply_bytes: reply.len() as u32, is_hit: hits.next() == Some(true) })
        });
        Some((outcomes.collect(), replies.freeze()))
    }

    /// Answers the held requests and those in `input`, for as long as this node [admits](PeerRequests::admits) them.
    async fn answer_peer(&mut self, mut input: BytesMut) -> BytesMut {
        let mut parser = Parser::default();
        let mut output = BytesMut::new();
        let mut replies = BytesMut::new();
        loop {
            let batch = self.answer(&mut parser, &mut input, &mut output);
            // The replies to unconfirmed writes may still be replaced by errors.
            if batch != Batch::Unconfirmed {
                self.pass_barrier(&mut output).await;
                replies.unsplit(output.split());
            }
            match batch {
                Batch::Drained | Batch::Closing | Batch::Blocked | Batch::Routed => return replies,
                Batch::Full if replies.len() >= REPLIES_BYTES_LIMIT => return replies,
                _ => _ = self.wait(batch, &mut output, pending).await,
            }
            // The sender may reach owners that this node does not.
            if self.pending.as_ref().is_some_and(|request| request.lacks_majority()) {
                return replies;
            }
        }
    }
}
