//! Executes a run of pipelined pushes or pops on one list as a single write. Such requests would otherwise
//! compete for the key's lock, and each would replicate its own delta.

use bytes::BytesMut;

use super::Pipeline;
use crate::ports::redis::command::{Command, Repeatable};
use crate::ports::redis::protocol::{Args, Parser, Reply};

/// The size of a request or a reply above which its followers are executed one by one.
const ELEMENT_BYTES_LIMIT: usize = 4096;

/// A request that its followers may repeat.
pub(super) struct Run {
    command: &'static Command,
    operation: Repeatable,
    key: Vec<u8>,
}

impl Run {
    /// Starts a run with an executed request. Its success shows that the followers are permitted and routed
    /// correctly, and that the key is a list in memory.
    pub(super) fn after(command: &'static Command, args: Args<'_>, reply: &[u8]) -> Option<Self> {
        let has_succeeded =
            matches!(reply, [b':' | b'$', b'0'..=b'9', ..]) && reply.len() <= ELEMENT_BYTES_LIMIT;
        let operation = command.repeatable.filter(|it| has_succeeded && args.len() == it.arity())?;
        Some(Self { command, operation, key: args.at(1).to_vec() })
    }

    fn includes(&self, args: Args<'_>) -> bool {
        args.len() == self.operation.arity()
            && args.at(0).eq_ignore_ascii_case(self.command.name.as_bytes())
            && args.at(1) == self.key
            && args.get(2).is_none_or(|value| value.len() <= ELEMENT_BYTES_LIMIT)
    }
}

impl Pipeline {
    /// Executes the requests that continue a run, and returns their number. If that fails, they stay in `input`,
    /// so that each gets its own result.
    pub(super) fn continue_run(
        &mut self,
        run: &Run,
        parser: &mut Parser,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> u64 {
        let session = &self.executor.session;
        let is_observed = session.engine.notifies() || session.engine.tracer().is_some();
        if is_observed || session.engine.asks_others() || session.database != 0 || self.fetched.followers > 0
        {
            return 0;
        }
        let requests = Vec::from_iter(parser.ahead(input).take_while(|args| run.includes(*args)));
        let count = requests.len();
        let start = output.len();
        if count < 2 || session.server.monitors.has_any() || session.engine.waiters().may_list(&run.key) {
            return 0;
        }
        let mut reply = Reply::new(output, session.protocol);
        if run.operation.repeat(&session.engine, &requests, &mut reply).is_err() || reply.overflowed() {
            output.truncate(start);
            return 0;
        }
        for args in requests {
            self.executor.stats.begin(&self.executor.session.engine, run.command, args);
            self.executor.finish(run.command, args, false);
        }
        for _ in 0..count {
            // The requests were read ahead, so this cannot fail.
            let _ = parser.next(input, true);
        }
        count as u64
    }
}
