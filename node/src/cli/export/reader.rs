//! Lists keys with `SCAN`, and fetches their values and expiries.

use std::collections::BTreeSet;

use redis_rs::Value;
use rumour::internals::{SystemClock, WallClock};
use rumour::rdb::Key;
use xxhash_rust::xxh3::xxh3_128;

use super::report::{Reason, Report};
use crate::cli::Failure;
use crate::cli::left_out::{keys, shown};
use crate::cli::output::complain;
use crate::cli::redis_client::{Connection, code, encode, first_error, text};
use crate::cli::retries::Retries;

const PAGE_KEYS: &str = "500";
const PROGRESS_INTERVAL_MS: u64 = 5_000;
const UNEXPECTED: &str = "a reply in an unexpected form";

/// Passes each key with its payload to `take`, and counts it in the report.
pub(super) struct Reader<'a, T> {
    connection: &'a mut Connection,
    report: &'a mut Report,
    take: T,
    told_at_ms: u64,
}

/// What the node has answered about a key.
enum Fetched {
    Present { dumped: Vec<u8>, expires_at_ms: Option<u64> },
    Gone,
    Refused(String),
}

impl<'a, T: FnMut(&Key, &[u8]) -> Result<(), Failure>> Reader<'a, T> {
    pub(super) fn new(connection: &'a mut Connection, report: &'a mut Report, take: T) -> Self {
        Self { connection, report, take, told_at_ms: SystemClock.now_ms() }
    }

    pub(super) fn read(&mut self, database: u64) -> Result<(), Failure> {
        self.insist(&["SELECT", &database.to_string()])?;
        // `SCAN` may repeat a key. Hashes take less memory than names.
        let (mut seen, mut cursor) = (BTreeSet::new(), "0".to_owned());
        loop {
            let page = self.insist(&["SCAN", &cursor, "COUNT", PAGE_KEYS])?;
            let (next, mut names) = parse_page(page).ok_or_else(|| self.connection.refusal(UNEXPECTED))?;
            names.retain(|name| seen.insert(xxh3_128(name)));
            self.copy(database, names)?;
            self.tell_progress();
            if next == "0" {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// Calls a command until it gets no transient error.
    fn insist(&mut self, words: &[&str]) -> Result<Value, Failure> {
        let mut retries = Retries::default();
        loop {
            let reply = self.connection.call(words)?;
            let Some(error) = first_error(&reply) else { return Ok(reply) };
            if !is_transient(&error) || !retries.wait(&error) {
                return Err(self.connection.refusal(&error));
            }
        }
    }

    fn copy(&mut self, database: u64, mut names: Vec<Vec<u8>>) -> Result<(), Failure> {
        let mut retries = Retries::default();
        loop {
            let Some(error) = self.attempt(database, &mut names)? else { return Ok(()) };
            if !retries.wait(&error) {
                return Err(self.connection.refusal(&error));
            }
        }
    }

    /// Copies keys, and keeps only the names of those that got a transient error. Returns such an error.
    fn attempt(&mut self, database: u64, names: &mut Vec<Vec<u8>>) -> Result<Option<String>, Failure> {
        // The expiry is read last, so that it is not missed if a client creates a key and then sets it.
        let requests = std::mem::take(names).into_iter().flat_map(|name| {
            let (dump, expiry) = (encode(&[b"DUMP", &name]), encode(&[b"PEXPIRETIME", &name]));
            [(None, dump), (Some(name), expiry)]
        });
        let (mut dump_reply, mut transient, mut outcome) = (Value::Nil, None, Ok(()));
        // Each value is written as it arrives, because the values of one page may not fit into memory.
        self.connection.pipeline(requests, |name: Option<Vec<u8>>, reply| {
            let Some(name) = name else {
                dump_reply = reply;
                return;
            };
            if outcome.is_err() {
                return;
            }
            let key = Key { database, name, expires_at_ms: None };
            match Fetched::of(std::mem::replace(&mut dump_reply, Value::Nil), &reply) {
                Fetched::Present { dumped, expires_at_ms } => {
                    outcome = (self.take)(&Key { expires_at_ms, ..key }, &dumped);
                    self.report.exported += 1;
                }
                Fetched::Gone => self.report.left_out.entry(Reason::Gone).or_default().add(&key),
                Fetched::Refused(error) if is_transient(&error) => {
                    names.push(key.name);
                    transient = Some(error);
                }
                Fetched::Refused(error) => match reason_of(&error) {
                    Some(reason) => self.report.left_out.entry(reason).or_default().add(&key),
                    None => {
                        let name = shown(&key.name);
                        let problem = format!("cannot read \"{name}\" in database {database}: {error}");
                        outcome = Err(Failure::failed(problem));
                    }
                },
            }
        })?;
        outcome.map(|()| transient)
    }

    fn tell_progress(&mut self) {
        let now_ms = SystemClock.now_ms();
        if now_ms.abs_diff(self.told_at_ms) >= PROGRESS_INTERVAL_MS {
            self.told_at_ms = now_ms;
            complain(&format!("{} exported", keys(self.report.exported)));
        }
    }
}

impl Fetched {
    fn of(dump: Value, expiry: &Value) -> Self {
        if let Some(error) = first_error(&dump).or_else(|| first_error(expiry)) {
            return Self::Refused(error);
        }
        match (dump, expiry) {
            (Value::Nil, _) | (_, Value::Int(-2)) => Self::Gone,
            (Value::BulkString(dumped), Value::Int(at_ms)) => {
                Self::Present { dumped, expires_at_ms: u64::try_from(*at_ms).ok() }
            }
            _ => Self::Refused(UNEXPECTED.to_owned()),
        }
    }
}

/// Returns the next cursor and the key names in a reply to `SCAN`.
fn parse_page(page: Value) -> Option<(String, Vec<Vec<u8>>)> {
    let Value::Array(parts) = page else { return None };
    let Ok([cursor, Value::Array(names)]) = <[Value; 2]>::try_from(parts) else { return None };
    let names = names.into_iter().map(|name| match name {
        Value::BulkString(name) => Some(name),
        _ => None,
    });
    Some((text(&cursor)?.to_owned(), names.collect::<Option<_>>()?))
}

fn is_transient(error: &str) -> bool {
    matches!(code(error), "LOADING" | "TRYAGAIN" | "NOQUORUM" | "BUSY")
}

/// Maps an error that affects only one key to the reason for leaving it out.
fn reason_of(error: &str) -> Option<Reason> {
    let reasons = [
        ("ERR the key holds a", Reason::NoFormat),
        ("ERR both sides of a partition", Reason::RepeatedId),
        ("ERR the reply is longer", Reason::TooLarge),
    ];
    reasons.into_iter().find_map(|(start, reason)| error.starts_with(start).then_some(reason))
}
