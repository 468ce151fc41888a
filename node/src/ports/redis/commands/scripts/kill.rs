//! `SCRIPT KILL` and `FUNCTION KILL`.

use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::protocols::long_scripts::{Kill, KillOutcome};

pub(crate) fn script(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    kill(session, Kill { is_function: false }, reply)
}

pub(crate) fn function(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    kill(session, Kill { is_function: true }, reply)
}

/// A script runs at its primary, so the other nodes are asked unless one runs here.
fn kill(session: &mut Session, request: Kill, reply: &mut Reply<'_>) -> CommandResult {
    let scripts = session.server.engine.services().long_scripts.clone();
    match scripts.kill_here(request) {
        KillOutcome::Idle if !session.in_transaction => {
            session.defer(move |_, reply| {
                Box::pin(async move { report(scripts.kill_elsewhere(request).await, request, reply) })
            });
            Ok(())
        }
        outcome => report(outcome, request, reply),
    }
}

fn report(outcome: KillOutcome, request: Kill, reply: &mut Reply<'_>) -> CommandResult {
    let error = match outcome {
        KillOutcome::Killed => {
            reply.ok();
            return Ok(());
        }
        KillOutcome::Idle => "NOTBUSY No scripts in execution right now.",
        KillOutcome::OtherKind if request.is_function => "BUSY A script is running: use SCRIPT KILL",
        KillOutcome::OtherKind => "BUSY A function is running: use FUNCTION KILL",
        KillOutcome::HasWritten => {
            "UNKILLABLE The script has already written. It ends by itself, or at its step or time limit"
        }
    };
    Err(CommandError::Answered(error.to_owned()))
}
