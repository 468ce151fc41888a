//! `CL.THROTTLE`, the rate limiter of the redis-cell module.
//!
//! It implements the generic cell rate algorithm. The key holds the theoretical arrival time, at which the whole
//! burst is available again, in nanoseconds since the Unix epoch. The key expires at that time.

use std::time::Duration;

use crate::engine::SetExpiry;
use crate::ports::redis::commands::arguments::{integer, string};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::rate_limits::Decision;

const NANOS_PER_MILLI: u128 = 1_000_000;
const NANOS_PER_SECOND: u128 = 1_000_000_000;
/// The longest time that a whole burst may take to refill, so that arrival times fit a 64-bit integer.
const REFILL_NS_MAX: u128 = 100 * 365 * 24 * 3600 * NANOS_PER_SECOND;

/// Handles `CL.THROTTLE key max_burst count period [quantity]`.
pub(crate) fn throttle(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 6 {
        return Err(CommandError::Arity { command: "cl.throttle" });
    }
    let rate = Rate::parse(args)?;
    let quantity = args.get(5).map_or(Ok(1), |quantity| at_least(0, quantity, "quantity"))?;
    let decision = session.engine.write(args.at(1), |key| {
        let now_ns = u128::from(key.now_ms()) * NANOS_PER_MILLI;
        let arrival_ns = string(key.view())?.map_or(Ok(0), |stored| integer(&stored))?;
        let backlog_ns = u128::try_from(arrival_ns).unwrap_or(0).saturating_sub(now_ns);
        let decision = rate.decide(backlog_ns, quantity);
        if decision.is_allowed && quantity > 0 {
            let arrival_ns = now_ns + decision.reset_after.as_nanos();
            let expiry = SetExpiry::At(arrival_ns.div_ceil(NANOS_PER_MILLI) as u64);
            key.set(arrival_ns.to_string().into(), expiry);
        }
        Ok::<_, CommandError>(decision)
    })??;
    // Times are rounded up, so that a client that waits for them does not return too early.
    let seconds = |time: Duration| time.as_nanos().div_ceil(NANOS_PER_SECOND) as i64;
    reply.array(5);
    reply.integer((!decision.is_allowed).into());
    reply.integer(decision.limit as i64);
    reply.integer(decision.remaining as i64);
    reply.integer(decision.retry_after.map_or(-1, seconds));
    reply.integer(seconds(decision.reset_after));
    Ok(())
}

#[derive(Debug, Clone, Copy)]
struct Rate {
    /// The number of units that may be taken at once.
    limit: u128,
    /// The time in which one unit is refilled.
    interval_ns: u128,
}

impl Rate {
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let limit = at_least(0, args.at(2), "max_burst")? + 1;
        let count = at_least(1, args.at(3), "count")?;
        let period_s = at_least(1, args.at(4), "period")?;
        let interval_ns = period_s * NANOS_PER_SECOND / count;
        let problem = match interval_ns.saturating_mul(limit) {
            0 => "the rate must be at most one per nanosecond",
            1..=REFILL_NS_MAX => return Ok(Self { limit, interval_ns }),
            _ => "the burst must refill within 100 years; lower max_burst or raise the rate",
        };
        Err(CommandError::Other(problem.to_owned()))
    }

    /// Decides on a request for `quantity` units, when earlier requests take another `backlog_ns` to refill.
    fn decide(self, backlog_ns: u128, quantity: u128) -> Decision {
        let capacity_ns = self.limit * self.interval_ns;
        let wanted_ns = backlog_ns + quantity * self.interval_ns;
        let is_allowed = wanted_ns <= capacity_ns;
        let backlog_ns = if is_allowed { wanted_ns } else { backlog_ns };
        let duration = |nanos: u128| Duration::from_nanos(nanos as u64);
        Decision {
            is_allowed,
            limit: self.limit as u64,
            remaining: (capacity_ns.saturating_sub(backlog_ns) / self.interval_ns) as u64,
            retry_after: (!is_allowed && quantity <= self.limit).then(|| duration(wanted_ns - capacity_ns)),
            reset_after: duration(backlog_ns),
        }
    }
}

fn at_least(min: u128, argument: &[u8], name: &str) -> Result<u128, CommandError> {
    let number = u128::try_from(integer(argument)?).ok().filter(|number| *number >= min);
    number.ok_or_else(|| CommandError::Other(format!("{name} must be at least {min}")))
}
