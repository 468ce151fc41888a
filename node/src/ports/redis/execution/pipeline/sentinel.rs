//! The batches of a connection to the Sentinel port. Its commands use no keys, so they need neither a plan nor the
//! execution lock, and a long script does not delay them.

use bytes::BytesMut;
use tokio::time::Instant;

use super::batch::BATCH_BYTES_LIMIT;
use super::{Batch, Pipeline};
use crate::ports::redis::command::Action;
use crate::ports::redis::command_table::SENTINEL_COMMANDS;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Parser, Reply};

impl Pipeline {
    #[cold]
    pub(super) fn answer_as_sentinel(
        &mut self,
        parser: &mut Parser,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> Batch {
        self.executor.session.refresh_user();
        let batch = loop {
            let session = &self.executor.session;
            if session.closing {
                break Batch::Closing;
            } else if session.deferred.is_some() {
                break Batch::Deferred;
            } else if output.len() >= BATCH_BYTES_LIMIT {
                break Batch::Full;
            }
            let protocol = session.protocol;
            match parser.next(input, session.authenticated) {
                Ok(Some(args)) => {
                    Reply::new(output, protocol).complete(|reply| self.execute_as_sentinel(args, reply));
                }
                Ok(None) => break Batch::Drained,
                Err(error) => self.refuse_unparsed(error, output),
            }
            self.requests += 1;
        };
        parser.discard(input);
        self.executor.publish(Instant::now());
        batch
    }

    fn execute_as_sentinel(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let Some(command) = self.executor.admit_as_sentinel(args)? else { return Ok(()) };
        self.executor.session.last_command = command.name;
        match command.action {
            Some(Action::Handler(run)) => run(&mut self.executor.session, args, reply),
            Some(Action::Introspection(introspect)) => introspect(&SENTINEL_COMMANDS, args, reply),
            _ => Err(CommandError::Arity { command: command.name }),
        }
    }
}
