//! Answers the queries that nodes of wire version 4 send for large keys.

use bytes::{Bytes, BytesMut};

use super::{Patience, QueryExecutor, REPLIES_BYTES_LIMIT, has_state, read};
use crate::base::worker;
use crate::redis::command_table::COMMANDS;
use crate::redis::execution::forwardable::short_command;
use crate::redis::protocol::Parser;

impl QueryExecutor {
    /// Returns the reply to each command. A reply is `None` if the command is not a single-key read, if this
    /// node does not hold the whole key, or if the replies are too long.
    pub(crate) async fn answer(&self, commands: Vec<Bytes>, resp3: bool) -> Vec<Option<Bytes>> {
        let mut executor = self.executor(resp3);
        let mut replies = Vec::with_capacity(commands.len());
        let mut room = REPLIES_BYTES_LIMIT;
        for command in commands {
            if !replies.is_empty() {
                // Yield between commands, so that other tasks can run.
                worker::yield_between_steps().await;
            }
            let mut parser = Parser::new(&self.server.buffer_budget);
            let mut input = BytesMut::from(command);
            let args = parser.next(&mut input, true).ok().flatten();
            let mut output = BytesMut::new();
            let outcome = args.and_then(|args| {
                let (command, key) = short_command(COMMANDS.find(args.at(0))?, args)?;
                has_state(&executor.session.engine, command, key, args, None).then_some(())?;
                read(&mut executor, command, args, Patience::Long, &mut output, room)
            });
            let reply = outcome.map(|_| output.freeze());
            room -= reply.as_ref().map_or(0, Bytes::len);
            replies.push(reply);
        }
        replies
    }
}
