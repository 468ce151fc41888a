//! The state of a connection that its jobs carry, and what a primary does with it.

use rumour_transport::codec;
use serde::{Deserialize, Serialize};

use super::executor::Executor;
use crate::ports::redis::command::{Command, flag};
use crate::ports::redis::config::ScriptLimits;
use crate::ports::redis::protocol::Args;
use crate::ports::redis::session::{KeyLog, Session, ShownVersion};
use crate::protocols::routing::JobKind;

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct JobOptions {
    /// Whether the client has turned on `CLIENT TRACKING`, and whether with `NOLOOP`.
    is_tracking: bool,
    skips_own: bool,
    script_limits: ScriptLimits,
    /// Whether the client's latest `SELECT` has failed, so that `FLUSHDB` must be refused.
    select_refused: bool,
}

impl JobOptions {
    /// Returns the kind of a job for the client of `session`.
    pub(super) fn kind_for(session: &Session, may_run_script: bool) -> JobKind {
        let options = Self {
            is_tracking: session.tracking.is_some(),
            skips_own: session.tracking.as_ref().is_some_and(|tracking| tracking.skips_own),
            script_limits: if may_run_script { session.script_limits() } else { ScriptLimits::default() },
            select_refused: session.select_refused,
        };
        if options == Self::default() {
            return JobKind::Redis;
        }
        codec::encode(&options).map_or(JobKind::Redis, JobKind::RedisWith)
    }

    /// Applies the options of a job to the session that executes it. Returns `None` if they are malformed.
    pub(super) fn apply(kind: &JobKind, session: &mut Session) -> Option<()> {
        if let JobKind::RedisWith(encoded) = kind {
            let Self { is_tracking, skips_own, script_limits, select_refused } =
                codec::decode(encoded).ok()?;
            session.key_log = is_tracking.then(|| Box::new(KeyLog::new(&mut session.engine, skips_own)));
            session.forwarded_limits = Some(script_limits);
            session.select_refused = select_refused;
        }
        Some(())
    }
}

impl Executor {
    #[cold]
    pub(super) fn log_keys_before(&mut self, command: &Command, args: Args<'_>) {
        let Session { key_log: Some(log), engine, .. } = &mut self.session else { return };
        if command.reads_keys() || command.has(flag::WRITE) {
            command.key_args(args).for_each(|key| log.begin(key, ShownVersion::of(engine, key)));
        }
        if command.reads_keys() {
            command.key_args(args).for_each(|key| log.begin_read(key, engine));
        }
    }

    #[cold]
    pub(super) fn log_keys_after(&mut self, command: &Command, args: Args<'_>) {
        let Session { key_log: Some(log), engine, in_script, deferred, .. } = &mut self.session else {
            return;
        };
        if command.reads_keys() {
            command
                .key_args(args)
                .for_each(|key| log.end_read(key, ShownVersion::of(engine, key), *in_script));
        } else if command.has(flag::WRITE) {
            for key in command.key_args(args) {
                log.end_write(key, ShownVersion::of(engine, key), deferred.is_some());
            }
        }
    }
}
