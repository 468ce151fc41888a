//! Tracing spans for the sampled commands of one connection.

use crate::base::traces::{OpenSpan, Tracer};
use crate::engine::Engine;
use crate::ports::redis::command::flag;
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::Args;
use crate::ports::redis::session::Session;

#[derive(Debug)]
pub(super) struct CommandSpans {
    until_next: u64,
    /// The span of the next command to execute.
    next: Option<Box<OpenSpan>>,
    /// The spans of executed commands whose replies have not been sent yet, each with the offset of its reply.
    executed: Vec<(usize, OpenSpan)>,
}

impl CommandSpans {
    pub(super) fn new(engine: &Engine) -> Self {
        Self {
            until_next: engine.tracer().map_or(u64::MAX, Tracer::commands_until_next),
            next: None,
            executed: Vec::new(),
        }
    }

    /// Records that a request was read, and starts a span if the request is sampled.
    #[inline]
    pub(super) fn arrive(&mut self, session: &Session, args: Args<'_>) {
        self.until_next -= 1;
        if self.until_next == 0 {
            self.begin(session, args);
        }
    }

    /// Returns the number of requests before the next one that is sampled.
    pub(super) fn unsampled(&self) -> usize {
        usize::try_from(self.until_next.saturating_sub(1)).unwrap_or(usize::MAX)
    }

    #[cold]
    fn begin(&mut self, session: &Session, args: Args<'_>) {
        let tracer = session.engine.tracer();
        self.until_next = tracer.map_or(u64::MAX, Tracer::commands_until_next);
        let command = COMMANDS.named(args).filter(|_| session.authenticated);
        self.next = tracer.zip(command).map(|(tracer, command)| {
            Box::new(tracer.operation(command.name, command.has(flag::WRITE), None, command.key_args(args)))
        });
    }

    /// Records that the request was executed or refused. Its reply is `output[start..]`.
    #[inline]
    pub(super) fn execute(&mut self, output: &[u8], start: usize) {
        if self.next.is_some() {
            self.next
                .iter_mut()
                .for_each(|span| span.set_error(output[start..].strip_prefix(b"-").map(code)));
            self.executed.extend(self.next.take().map(|span| (start, *span)));
        }
    }

    /// Records that `error` has replaced the unsent reply at the offset `start`.
    pub(super) fn fail(&mut self, start: usize, error: &str) {
        for (_, span) in self.executed.iter_mut().filter(|(offset, _)| *offset == start) {
            span.set_error(Some(code(error.as_bytes())));
        }
    }

    #[inline]
    pub(super) fn answered(&mut self) {
        self.executed.clear();
    }
}

/// Returns only the error code, because the rest of an error may quote the request.
fn code(error: &[u8]) -> &str {
    error.split(u8::is_ascii_whitespace).next().and_then(|code| str::from_utf8(code).ok()).unwrap_or("ERR")
}
