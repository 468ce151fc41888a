//! `CONFIG GET`, for the settings that clients ask for, `CONFIG SET` and `CONFIG RESETSTAT`.

use std::num::{NonZeroU32, NonZeroUsize};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::base::database::DATABASES;
use crate::base::glob;
use crate::base::keyspace_events::KeyspaceEvents;
use crate::base::process::{self, RESERVED_FILES};
use crate::ports::redis::commands::arguments::text;
use crate::ports::redis::commands::value_encoding::{
    COMPACT_BYTES_LIMIT, COMPACT_ELEMENTS_LIMIT, INTEGERS_LIMIT,
};
use crate::ports::redis::config::{OutputBufferLimit, parse_size};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::server_state::{ENTRIES_LIMIT, TCP_KEEPALIVE};
use crate::ports::redis::session::Session;

/// Returns the settings with their values. The password is omitted, because a client that may ask for it has
/// already supplied it.
fn settings(session: &Session) -> Vec<(&'static str, String)> {
    let addr = session.server.local_addr;
    let memory = session.engine.memory();
    let limits = session.server.admission.limits();
    let scripts = session.script_limits();
    let buffers = session.server.buffer_budget.limits();
    let sizes = session.engine.limits().configured;
    let mut settings = vec![
        ("appendonly", "no".into()),
        ("bind", addr.ip().to_string()),
        ("busy-reply-threshold", scripts.time.as_millis().to_string()),
        ("client-output-buffer-limit", OutputBufferLimit::of(&session.engine).to_string()),
        ("client-query-buffer-limit", buffers.query_bytes.to_string()),
        ("cluster-enabled", "no".into()),
        ("databases", DATABASES.to_string()),
        ("hash-max-listpack-entries", COMPACT_ELEMENTS_LIMIT.to_string()),
        ("hash-max-listpack-value", COMPACT_BYTES_LIMIT.to_string()),
        ("lua-memory-limit", scripts.memory_bytes.to_string()),
        ("lua-step-limit", scripts.steps.to_string()),
        ("lua-time-limit", scripts.time.as_millis().to_string()),
        ("max-collection-size", sizes.collection_bytes.to_string()),
        ("maxclients", limits.connections.to_string()),
        ("maxclients-per-address", limits.connections_per_address.map_or(0, NonZeroUsize::get).to_string()),
        ("maxmemory", memory.max_bytes.to_string()),
        ("maxmemory-clients", buffers.total_bytes.to_string()),
        ("maxmemory-policy", memory.policy.to_string()),
        ("notify-keyspace-events", session.engine.pubsub().events().to_string()),
        ("port", addr.port().to_string()),
        ("protected-mode", if session.server.is_protected { "yes" } else { "no" }.into()),
        ("proto-max-bulk-len", sizes.value_bytes.to_string()),
        ("rate", limits.rate.map_or(0, NonZeroU32::get).to_string()),
        ("rate-per-address", limits.rate_per_address.map_or(0, NonZeroU32::get).to_string()),
        ("replica-read-only", "no".into()),
        ("save", String::new()),
        ("set-max-intset-entries", INTEGERS_LIMIT.to_string()),
        ("slave-read-only", "no".into()),
        ("slowlog-log-slower-than", session.server.slow_us.load(Relaxed).to_string()),
        ("slowlog-max-len", ENTRIES_LIMIT.to_string()),
        ("tcp-keepalive", TCP_KEEPALIVE.as_secs().to_string()),
        ("timeout", "0".into()),
    ];
    settings.extend(session.server.log_filter.as_ref().map(|filter| ("loglevel", filter.get())));
    settings
}

/// `CONFIG SET name value ...` applies all changes or none. They affect only this node, until it stops or
/// reloads its settings. The exception is `notify-keyspace-events`, which spreads to all nodes.
pub(crate) fn set(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let words: Vec<String> = args.from(2).map(|word| text(word).to_ascii_lowercase()).collect();
    let (pairs, []) = words.as_chunks() else { return Err(CommandError::Syntax) };
    let failed = |name: &str, why: &str| {
        CommandError::Other(format!("CONFIG SET failed (possibly related to argument '{name}') - {why}"))
    };
    let server = &session.server;
    let mut limits = server.admission.limits();
    let mut slow_us = server.slow_us.load(Relaxed);
    let mut filter = None;
    let mut events = None;
    let mut output = OutputBufferLimit::of(&session.engine);
    let mut buffers = server.buffer_budget.chosen_limits();
    let mut scripts = *server.script_limits.lock();
    for (at, [name, value]) in pairs.iter().enumerate() {
        let wrong = |_| failed(name, "argument couldn't be parsed into an integer");
        let size = || parse_size(value).ok_or_else(|| failed(name, "argument must be a memory value"));
        match name.as_str() {
            "maxclients" => {
                limits.connections = value.parse::<NonZeroUsize>().map_err(wrong)?.get();
                let room =
                    process::open_files().map_or(u64::MAX, |(_, max)| max.saturating_sub(RESERVED_FILES));
                if limits.connections as u64 > room {
                    return Err(failed(
                        name,
                        &format!(
                            "The operating system is not able to handle the specified number of clients, try with {room}"
                        ),
                    ));
                }
            }
            "maxclients-per-address" => {
                limits.connections_per_address = NonZeroUsize::new(value.parse().map_err(wrong)?);
            }
            "rate" => limits.rate = NonZeroU32::new(value.parse().map_err(wrong)?),
            "rate-per-address" => limits.rate_per_address = NonZeroU32::new(value.parse().map_err(wrong)?),
            "slowlog-log-slower-than" => slow_us = value.parse().map_err(wrong)?,
            "client-output-buffer-limit" => {
                output = output.updated(value).map_err(|error| failed(name, &error.to_string()))?;
            }
            "lua-time-limit" | "busy-reply-threshold" => {
                scripts.time = Duration::from_millis(value.parse().map_err(wrong)?);
            }
            "lua-step-limit" => scripts.steps = value.parse().map_err(wrong)?,
            "lua-memory-limit" => {
                scripts.memory_bytes = size()?;
                scripts.is_memory_named = true;
            }
            "client-query-buffer-limit" => {
                buffers.query_bytes = size()?;
                buffers.is_query_named = true;
            }
            "maxmemory-clients" => {
                buffers.total_bytes = size()?;
                buffers.is_total_named = true;
            }
            "notify-keyspace-events" => {
                // The case of the letters matters.
                let parsed = text(args.at(3 + 2 * at)).parse::<KeyspaceEvents>();
                events = Some(parsed.map_err(|error| failed(name, &error.to_string()))?);
            }
            "loglevel" if server.log_filter.is_some() => filter = Some(level_of(value)),
            _ if settings(session).iter().any(|(known, _)| known == name) => {
                return Err(failed(
                    name,
                    "can't set immutable config: see `rumour run --help`, and restart the node",
                ));
            }
            _ => {
                return Err(CommandError::Other(format!(
                    "Unknown option or number of arguments for CONFIG SET - '{name}'"
                )));
            }
        }
    }
    if let Some((log, filter)) = server.log_filter.as_ref().zip(filter) {
        log.set(filter).map_err(|why| failed("loglevel", &why))?;
    }
    server.admission.set_limits(limits);
    server.slow_us.store(slow_us, Relaxed);
    *server.script_limits.lock() = scripts;
    server.buffer_budget.set_limits(buffers);
    output.apply_to(&session.engine);
    match events.map(|events| session.engine.pubsub().set_events(events)) {
        Some(spread) => session.confirm_after(spread, reply),
        None => reply.ok(),
    }
    Ok(())
}

/// Returns whether a `CONFIG SET` changes the one setting that all nodes share.
pub(crate) fn sets_events(args: Args<'_>) -> bool {
    args.from(2).step_by(2).any(|name| name.eq_ignore_ascii_case(b"notify-keyspace-events"))
}

/// Converts a Redis log level to a log filter. Any other text is used as a filter unchanged.
fn level_of(level: &str) -> &str {
    match level {
        "verbose" => "debug",
        "notice" => "info",
        "warning" => "warn",
        "nothing" => "off",
        filter => filter,
    }
}

pub(crate) fn reset_stat(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    session.server.reset_totals();
    reply.ok();
    Ok(())
}

pub(crate) fn get(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let asked = |name: &str| args.from(2).any(|pattern| glob::matches(pattern, name.as_bytes(), true));
    let chosen: Vec<_> = settings(session).into_iter().filter(|(name, _)| asked(name)).collect();
    reply.map(chosen.len());
    reply.text_fields(chosen);
    Ok(())
}
