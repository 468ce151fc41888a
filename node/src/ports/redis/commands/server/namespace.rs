//! `RUMOUR.NAMESPACE`: manages this node's namespaces at run time.

use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::replica::config::NamespaceSettings;
use crate::replica::error::CacheError;

/// `RUMOUR.NAMESPACE SET name prefix [rule value ...]`
///
/// Replaces all rules of the namespace on this node, until the node stops, and replies `OK`. Fails for an
/// unknown rule or an invalid value.
///
/// Example: `RUMOUR.NAMESPACE SET sessions session: ttl 30m write quorum`
pub(crate) fn set(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    // Reject invalid UTF-8, because a lossy conversion would produce a different prefix.
    let [name, prefix] = [2, 3].map(|at| std::str::from_utf8(args.at(at)).map_err(|_| CommandError::Syntax));
    let mut settings = NamespaceSettings::new(name?, prefix?);
    for at in (4..args.len()).step_by(2) {
        let rule = settings.rule(&text(args.at(at)), &text(args.at(at + 1)));
        settings = rule.map_err(|error| CacheError::InvalidNamespace { problem: error.to_string() })?;
    }
    session.engine.set_namespace(settings)?;
    reply.ok();
    Ok(())
}

/// `RUMOUR.NAMESPACE DEL name`
///
/// Replies 1 if the namespace existed on this node, and 0 otherwise.
///
/// Example: `RUMOUR.NAMESPACE DEL sessions`
pub(crate) fn del(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let removed = session.engine.remove_namespace(&text(args.at(2)))?;
    reply.integer(removed.into());
    Ok(())
}

/// `RUMOUR.NAMESPACE LIST`
///
/// Replies with an array that has a map of settings for each namespace. The map includes `source` if the
/// namespace has one.
///
/// Example: `RUMOUR.NAMESPACE LIST`
pub(crate) fn list(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let namespaces = session.engine.namespace_settings();
    reply.array(namespaces.len());
    for settings in namespaces {
        let mut rules = settings.rules();
        // The prefix itself is a key of the namespace.
        let key = settings.prefix.as_bytes();
        if session.engine.needs_source(key, false) {
            let access = if session.engine.goes_to_source(key) { "read-write" } else { "read-only" };
            rules.push(("source", access.to_owned()));
        }
        reply.map(rules.len() + 2);
        let own = [("name", settings.name), ("prefix", settings.prefix)];
        reply.text_fields(own.into_iter().chain(rules));
    }
    Ok(())
}
