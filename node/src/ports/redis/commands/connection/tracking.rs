//! `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO` and `GETREDIR`, and `SUBSCRIBE` to the invalidation channel.

use bytes::Bytes;

use crate::ports::redis::commands::arguments::{integer, owned, text};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::server_state::Redirect;
use crate::ports::redis::session::{Session, TrackingMode};

/// The options of `CLIENT TRACKING`.
#[derive(Default)]
struct Options {
    redirect: Option<Redirect>,
    prefixes: Vec<Bytes>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    skips_own: bool,
}

impl Options {
    fn parse(session: &Session, args: Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut at = 3;
        while let Some(word) = args.get(at) {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            match args.get(at + 1) {
                Some(id) if is("redirect") => {
                    if options.redirect.is_some() {
                        return Err(CommandError::Tracking(
                            "A client can only redirect to a single other client",
                        ));
                    }
                    let redirect = u64::try_from(integer(id)?)
                        .ok()
                        .and_then(|id| session.server.clients.redirect_to(id));
                    options.redirect = Some(redirect.ok_or(CommandError::Tracking(
                        "The client ID you want redirect to does not exist",
                    ))?);
                    at += 1;
                }
                Some(prefix) if is("prefix") => {
                    options.prefixes.push(owned(prefix));
                    at += 1;
                }
                _ if is("bcast") => options.broadcast = true,
                _ if is("optin") => options.opt_in = true,
                _ if is("optout") => options.opt_out = true,
                _ if is("noloop") => options.skips_own = true,
                _ => return Err(CommandError::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }

    /// Returns the requested mode. Fails if the options conflict with each other or with the `present` mode.
    fn mode(&self, present: Option<TrackingMode>) -> Result<TrackingMode, CommandError> {
        let refuse = |problem| Err(CommandError::Tracking(problem));
        if !self.broadcast && !self.prefixes.is_empty() {
            return refuse("PREFIX option requires BCAST mode to be enabled");
        }
        if present.is_some_and(|present| (present == TrackingMode::Broadcast) != self.broadcast) {
            return refuse(
                "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.",
            );
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return refuse("OPTIN and OPTOUT are not compatible with BCAST");
        }
        if self.opt_in && self.opt_out {
            return refuse("You can't specify both OPTIN mode and OPTOUT mode");
        }
        let mode = match (self.broadcast, self.opt_in, self.opt_out) {
            (true, ..) => TrackingMode::Broadcast,
            (_, true, _) => TrackingMode::OptIn,
            (.., true) => TrackingMode::OptOut,
            _ => TrackingMode::All,
        };
        let is_other = |one, other| present == Some(one) && mode == other;
        if is_other(TrackingMode::OptIn, TrackingMode::OptOut)
            || is_other(TrackingMode::OptOut, TrackingMode::OptIn)
        {
            return refuse(
                "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.",
            );
        }
        Ok(mode)
    }
}

/// Fails if a new prefix overlaps a present or another new prefix, that is, if one starts with the other.
fn check_prefixes(present: &[Bytes], new: &[Bytes]) -> CommandResult {
    // Each comes with its position among the new ones. In sorted order, a prefix directly precedes all that extend it.
    let new = new.iter().enumerate().map(|(at, prefix)| (prefix, Some(at)));
    let mut all = Vec::from_iter(present.iter().map(|prefix| (prefix, None)).chain(new));
    all.sort_unstable();
    let mut shortest: Option<(&Bytes, Option<usize>)> = None;
    for next in all {
        let Some(before) = shortest.filter(|(before, _)| next.0.starts_with(before)) else {
            shortest = Some(next);
            continue;
        };
        let (prefix, which, other) = match (before.1, next.1) {
            (None, None) => continue,
            (Some(_), None) => (before.0, "an existing", next.0),
            (None, Some(_)) => (next.0, "an existing", before.0),
            (one, other) if one < other => (before.0, "another provided", next.0),
            _ => (next.0, "another provided", before.0),
        };
        return Err(CommandError::PrefixesOverlap { prefix: text(prefix), which, other: text(other) });
    }
    Ok(())
}

pub(crate) fn tracking(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut options = Options::parse(session, args)?;
    if args.at(2).eq_ignore_ascii_case(b"on") {
        let present = session.tracking.as_ref();
        let mode = options.mode(present.map(|tracking| tracking.mode))?;
        let prefixes = present.map_or(&[][..], |tracking| &tracking.prefixes);
        check_prefixes(prefixes, &options.prefixes)?;
        if mode == TrackingMode::Broadcast && options.prefixes.is_empty() {
            // The empty prefix matches all keys.
            options.prefixes.push(Bytes::new());
        }
        options.prefixes.splice(..0, prefixes.iter().cloned());
        session.start_tracking(mode, options.redirect, options.prefixes, options.skips_own);
    } else if args.at(2).eq_ignore_ascii_case(b"off") {
        session.stop_tracking();
    } else {
        return Err(CommandError::Syntax);
    }
    reply.ok();
    Ok(())
}

/// Handles `CLIENT CACHING`, which says whether the client caches the keys that its next request reads.
pub(crate) fn caching(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(tracking) = &mut session.tracking else {
        return Err(CommandError::Tracking(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let (wanted, problem) = match args.at(2) {
        yes if yes.eq_ignore_ascii_case(b"yes") => {
            (TrackingMode::OptIn, "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
        }
        no if no.eq_ignore_ascii_case(b"no") => {
            (TrackingMode::OptOut, "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
        }
        _ => return Err(CommandError::Syntax),
    };
    if tracking.mode != wanted {
        return Err(CommandError::Tracking(problem));
    }
    tracking.caching = true;
    reply.ok();
    Ok(())
}

pub(crate) fn info(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut flags = vec!["off"];
    let mut prefixes = &[][..];
    if let Some(tracking) = &session.tracking {
        let is_broken = tracking.redirect().is_some_and(Redirect::is_broken);
        flags = vec!["on"];
        flags.extend(match tracking.mode {
            TrackingMode::All => None,
            TrackingMode::Broadcast => Some("bcast"),
            TrackingMode::OptIn => Some("optin"),
            TrackingMode::OptOut => Some("optout"),
        });
        flags.extend(tracking.caching.then_some(match tracking.mode {
            TrackingMode::OptIn => "caching-yes",
            _ => "caching-no",
        }));
        flags.extend(tracking.skips_own.then_some("noloop"));
        flags.extend(is_broken.then_some("broken_redirect"));
        prefixes = &tracking.prefixes;
    }
    reply.map(3);
    reply.field("flags").set(flags.len());
    flags.into_iter().for_each(|flag| reply.bulk(flag));
    reply.field("redirect").integer(redirection(session));
    reply.field("prefixes").array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    Ok(())
}

pub(crate) fn get_redirection(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(redirection(session));
    Ok(())
}

/// Returns the ID of the client that receives the invalidations: 0 for this client, or -1 if tracking is off.
fn redirection(session: &Session) -> i64 {
    let redirect = session.tracking.as_ref().map(|tracking| tracking.redirect().map_or(0, |it| it.id));
    redirect.map_or(-1, |id| i64::try_from(id).unwrap_or(i64::MAX))
}
