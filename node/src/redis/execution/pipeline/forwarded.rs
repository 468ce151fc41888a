//! Lets an owner execute a held request or transaction, and relays its reply.

use bytes::{Bytes, BytesMut};
use rumour_transport::codec;
use tokio::time::Instant;

use super::Pipeline;
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::Access;
use crate::redis::command::Command;
use crate::redis::execution::executor::Executor;
use crate::redis::execution::plan::Tried;
use crate::redis::protocol::{Args, CommandError, split_reply};
use crate::services::forwarding::{ForwardedAnswer, ForwardedCommands, TurnUse, Work};
use crate::services::routing::JobResult;

impl Pipeline {
    /// Forwards the oldest held request. It stays held if no owner executes it.
    pub(super) async fn forward_held(&mut self, output: &mut BytesMut) {
        let Some(request) = self.routing.held.pop_front() else { return };
        let command = match self.executor.admit(request.args()) {
            Ok(Some(command)) => command,
            Ok(None) => return,
            Err(error) => return self.refuse(request.args(), error, output),
        };
        let mut forwarded = ForwardedCommands::default();
        let work = self.add_job(command, request.args(), &mut forwarded);
        self.routing.held.push_front(request);

        let mut tracking = self.begin_tracking(1);
        let mut key_log = &[][..];
        let began = Instant::now();
        let turn = if self.window.is_open() { TurnUse::Held } else { TurnUse::Follow };
        let session = &mut self.executor.session;
        session.engine.forward(&mut forwarded, work.clone(), || work, turn).await;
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
