//! Prevents a benchmark from overwriting the rows or objects in a namespace's source.

use super::BenchArgs;
use crate::cli::Failure;
use crate::cli::redis_client::{Connection, Login, first_error};
use crate::cli::sourced_keys::{self, SourcedKeys};

/// The number of keys probed on a node that does not list its sources. Every later key has one of these as a
/// prefix.
const PROBED_KEYS: u64 = 1_000;

/// Fails if the server has a source for any key that the bench would write.
pub(super) fn check(addr: &str, login: &Login, args: &BenchArgs) -> Result<(), Failure> {
    let mut connection = Connection::open(addr, login)?;
    let sourced = match SourcedKeys::ask(&mut connection) {
        Ok(sourced) => sourced,
        // Some proxies close the connection when they get `INFO`.
        Err(_) => {
            connection = Connection::open(addr, login)?;
            SourcedKeys::unknown()
        }
    };
    let key = |number: u64| format!("{}{number}", args.prefix);
    let refuse = |key: &str| {
        Failure::failed(format!(
            "the key {key:?} has a source at {addr}, whose data the bench would replace; choose another --prefix"
        ))
    };
    // A namespace prefix may extend into the key numbers, as `user:1` does for the prefix `user:`.
    let within = sourced.prefixes().filter_map(|prefix| prefix.strip_prefix(&args.prefix)?.parse().ok());
    let mut unknown = Vec::new();
    for key in (0..PROBED_KEYS).chain(within).filter(|number| *number < args.keys.get()).map(key) {
        match sourced.contains(key.as_bytes()) {
            Some(true) => return Err(refuse(&key)),
            Some(false) => {}
            None => unknown.push(key),
        }
    }
    let mut first_refused = None;
    let probes = unknown.iter().map(|key| (key, sourced_keys::probe(key.as_bytes())));
    connection.pipeline(probes, |key, reply| {
        if let Some(error) = first_error(&reply).filter(|error| !sourced_keys::is_cache_only_reply(error)) {
            first_refused.get_or_insert((key, error));
        }
    })?;
    match first_refused {
        None => Ok(()),
        Some((key, error)) if sourced_keys::is_refused_for_source(&error) => Err(refuse(key)),
        Some((_, error)) => Err(connection.refusal(&error)),
    }
}
