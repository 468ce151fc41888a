//! Writes keys in batches, retries transient errors, and deletes partially written collections.

use redis_rs::Value as Reply;
use rumour::rdb::{Key, Value};

use super::entry::{ImportedKey, Reason};
use super::report::Tally;
use super::requests::{self, Request, Step};
use crate::cli::Failure;
use crate::cli::redis_client::{Connection, code, first_error};
use crate::cli::retries::Retries;
use crate::cli::sourced_keys::{self, SourcedKeys};

const BATCH_KEYS: usize = 1024;
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Buffers the keys passed to [`add`](Self::add). Call [`flush`](Self::flush) to write the last batch. Must
/// not be used after a failure.
pub(super) struct ImportWriter<'a> {
    connection: &'a mut Connection,
    tally: &'a mut Tally,
    sourced: SourcedKeys,
    overwrite: bool,
    database: u64,
    batch: Vec<(Key, Value)>,
    batch_bytes: usize,
    may_be_incomplete: bool,
}

/// The outcome for one key of a batch.
#[derive(Clone, Default)]
struct Outcome {
    /// The first error or reason for skipping the key.
    setback: Option<Setback>,
    /// Whether the node may have stored some elements.
    begun: bool,
}

#[derive(Clone)]
enum Setback {
    LeftOut(Reason),
    Refused(String),
}

impl<'a> ImportWriter<'a> {
    pub(super) fn new(
        connection: &'a mut Connection,
        tally: &'a mut Tally,
        sourced: SourcedKeys,
        overwrite: bool,
    ) -> Self {
        let batch = Vec::new();
        Self {
            connection,
            tally,
            sourced,
            overwrite,
            database: 0,
            batch,
            batch_bytes: 0,
            may_be_incomplete: false,
        }
    }

    pub(super) fn add(&mut self, ImportedKey { key, value }: ImportedKey) -> Result<(), Failure> {
        match value {
            Err(reason) => self.tally.count(&key, Err(reason)),
            Ok(_) if self.has_source(&key) == Some(true) => self.tally.count(&key, Err(Reason::Source)),
            Ok(value) => {
                self.select(key.database)?;
                self.batch_bytes += key.name.len() + value.bytes();
                self.batch.push((key, value));
            }
        }
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub(super) fn flush(&mut self) -> Result<(), Failure> {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let overwrite = self.overwrite;
        let is_collection = |at: usize| !matches!(batch[at].1, Value::String(_));
        let mut outcomes = vec![Outcome::default(); batch.len()];
        // A node forwards `SET` and `DEL` to a source, but refuses `SET NX` for such a key, so `SET NX` needs
        // no probe.
        let needs_probe =
            |at: usize| self.has_source(&batch[at].0).is_none() && (overwrite || is_collection(at));
        let needs_probe: Vec<bool> = (0..batch.len()).map(needs_probe).collect();
        self.send(&mut outcomes, |at| needs_probe[at].then(|| requests::probe(&batch[at].0)))?;
        self.check(&outcomes)?;
        if !overwrite {
            self.send(&mut outcomes, |at| is_collection(at).then(|| requests::exists(&batch[at].0)))?;
            self.check(&outcomes)?;
        }

        self.may_be_incomplete = (0..batch.len()).any(is_collection);
        self.send(&mut outcomes, |at| requests::write(&batch[at].0, &batch[at].1, overwrite))?;
        for ((key, value), outcome) in batch.iter().zip(&outcomes) {
            match outcome.setback {
                None => self.tally.count(key, Ok(value)),
                Some(Setback::LeftOut(reason)) => self.tally.count(key, Err(reason)),
                Some(Setback::Refused(_)) => {}
            }
        }

        // Delete partial collections, which the next import would otherwise skip as existing keys.
        let mut removals = vec![Outcome::default(); batch.len()];
        self.send(&mut removals, |at| outcomes[at].is_part().then(|| requests::delete(&batch[at].0)))?;
        self.check(&removals)?;
        self.may_be_incomplete = false;
        self.check(&outcomes)
    }

    /// Returns whether, after a failure, some collections may lack elements or their expiry.
    pub(super) fn may_be_incomplete(&self) -> bool {
        self.may_be_incomplete
    }

    /// Returns whether the key has a source, or `None` if it must be probed.
    fn has_source(&self, key: &Key) -> Option<bool> {
        if key.database == 0 { self.sourced.contains(&key.name) } else { Some(false) }
    }

    /// Selects a database. This is not pipelined: if `SELECT` failed, the following writes would go to the
    /// wrong database.
    fn select(&mut self, database: u64) -> Result<(), Failure> {
        if database != self.database {
            self.flush()?;
            self.connection.require(&["SELECT", &database.to_string()])?;
            self.database = database;
        }
        Ok(())
    }

    /// Sends the requests of each key that has not failed yet. After a transient error, resends all requests
    /// of that key.
    fn send<R: IntoIterator<Item = Request>>(
        &mut self,
        outcomes: &mut [Outcome],
        requests_of: impl Fn(usize) -> R,
    ) -> Result<(), Failure> {
        let mut open: Vec<usize> = (0..outcomes.len()).filter(|at| outcomes[*at].setback.is_none()).collect();
        let mut retries = Retries::default();
        loop {
            let tagged =
                |&at: &usize| requests_of(at).into_iter().map(move |(step, bytes)| ((at, step), bytes));
            let requests = open.iter().flat_map(tagged);
            self.connection.pipeline(requests, |(at, step), reply| outcomes[at].note(step, &reply))?;
            open.retain(|at| outcomes[*at].refusal().is_some_and(is_transient));
            let Some(error) = open.first().and_then(|at| outcomes[*at].refusal()) else { return Ok(()) };
            if !retries.wait(error) {
                return Ok(());
            }
            open.iter().for_each(|at| outcomes[*at].setback = None);
        }
    }

    fn check(&self, outcomes: &[Outcome]) -> Result<(), Failure> {
        outcomes.iter().find_map(Outcome::refusal).map_or(Ok(()), |error| Err(self.connection.refusal(error)))
    }
}

impl Outcome {
    fn note(&mut self, step: Step, reply: &Reply) {
        let error = first_error(reply);
        let did_nothing = error.as_ref().is_some_and(|error| code(error) != "UNCONFIRMED");
        self.begun |= step == Step::Add && !did_nothing;
        let setback = match (step, reply, error) {
            (Step::Probe, _, Some(error)) if sourced_keys::is_cache_only_reply(&error) => return,
            (_, _, Some(error)) => reason_of(&error).map_or(Setback::Refused(error), Setback::LeftOut),
            (Step::Exists, Reply::Int(1..), _) | (Step::Set, Reply::Nil, _) => {
                Setback::LeftOut(Reason::Exists)
            }
            (Step::Count { expected }, Reply::Int(count), _) if *count < expected as i64 => {
                Setback::LeftOut(Reason::Evicted)
            }
            _ => return,
        };
        self.setback.get_or_insert(setback);
    }

    fn refusal(&self) -> Option<&str> {
        match &self.setback {
            Some(Setback::Refused(error)) => Some(error),
            _ => None,
        }
    }

    fn is_part(&self) -> bool {
        self.begun && !matches!(self.setback, None | Some(Setback::LeftOut(Reason::Exists | Reason::Source)))
    }
}

/// Returns whether an error is transient. `EXEC` returns `EXECABORT` in place of the other errors.
fn is_transient(error: &str) -> bool {
    matches!(code(error), "LOADING" | "TRYAGAIN" | "NOQUORUM" | "EXECABORT")
}

/// Maps an error that affects only one key to the reason for skipping it. The import continues after such
/// errors.
fn reason_of(error: &str) -> Option<Reason> {
    if sourced_keys::is_refused_for_source(error) {
        return Some(Reason::Source);
    }
    let reasons = [
        ("ERR the key would take", Reason::CollectionTooLarge),
        ("ERR an argument has", Reason::ValueTooLarge),
        ("ERR the key has", Reason::NameTooLong),
        ("ERR keys that begin with", Reason::NameReserved),
        // Another client wrote the key in the meantime.
        ("WRONGTYPE", Reason::Exists),
        ("BUSYKEY", Reason::Exists),
    ];
    reasons.into_iter().find_map(|(start, reason)| error.starts_with(start).then_some(reason))
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener};

    use rumour::CacheError;
    use rumour::rdb::{Element, Kind};

    use super::*;

    /// Writes a two-chunk hash to a mock node. See [`written`].
    fn against(replies: &[&str]) -> [String; 2] {
        let field = |name| Element {
            name: vec![name],
            value: vec![b'v'; requests::CHUNK_BYTES_LIMIT / 2],
            expires_at_ms: None,
        };
        written(Value::Collection(Kind::Hash, vec![field(b'a'), field(b'b')]), replies)
    }

    /// Writes a value to a mock node that sends these replies. Returns the commands that the node received,
    /// and the outcome.
    fn written(value: Value, replies: &[&str]) -> [String; 2] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let replies = format!("+rumour_version:1\r\n{}\r\n", replies.join("\r\n"));
        let node = std::thread::spawn(move || {
            let (mut stream, mut received) = (listener.accept().unwrap().0, Vec::new());
            stream.write_all(replies.as_bytes()).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            stream.read_to_end(&mut received).unwrap();
            String::from_utf8_lossy(&received)
                .lines()
                .filter(|line| line.starts_with(char::is_uppercase))
                .skip(1)
                .collect::<Vec<_>>()
                .join(" ")
        });
        let mut connection =
            Connection::to_node(&addr, &Default::default()).map_err(Failure::into_text).unwrap();
        let mut tally = Tally::default();
        let mut writer = ImportWriter::new(&mut connection, &mut tally, SourcedKeys::none(), false);
        let key = Key { database: 0, name: b"k".to_vec(), expires_at_ms: None };
        let end = match writer.add(ImportedKey { key, value: Ok(value) }).and_then(|()| writer.flush()) {
            Ok(()) => format!("{} imported", tally.imported()),
            Err(_) if writer.may_be_incomplete() => "failed with parts".to_owned(),
            Err(_) => "failed".to_owned(),
        };
        drop(connection);
        [node.join().unwrap(), end]
    }

    #[test]
    fn transient_errors_are_retried() {
        let received = against(&["-LOADING", ":0", ":1", "-TRYAGAIN", ":1", ":0", ":1", ":2"]);
        assert_eq!(received, ["EXISTS EXISTS HSET HSET HLEN HSET HSET HLEN", "1 imported"]);
    }

    #[test]
    fn large_list_is_deleted_before_each_attempt() {
        let list = Value::List(vec![vec![b'v'; requests::CHUNK_BYTES_LIMIT / 2]; 2]);
        let received = written(list, &[":0", ":0", ":1", "-TRYAGAIN", ":1", ":1", ":1", ":2", ":2"]);
        assert_eq!(received, ["EXISTS DEL RPUSH RPUSH LLEN DEL RPUSH RPUSH LLEN", "1 imported"]);
    }

    #[test]
    fn partial_collection_is_deleted_or_reported() {
        let removed = "EXISTS HSET HSET HLEN DEL";
        let full = format!("-ERR {}", CacheError::KeyFull { bytes: 2, limit: 1 });
        assert_eq!(against(&[":0", ":1", &full, ":1", ":1"]), [removed, "0 imported"]);
        assert_eq!(against(&[":0", ":1", ":1", ":1", ":1"]), [removed, "0 imported"]);
        assert_eq!(against(&[":0", ":1", "-OOM", ":1", ":1"]), [removed, "failed"]);
        assert_eq!(against(&[":0", ":1", "*2\r\n:1\r\n-OOM", ":1", ":1"]), [removed, "failed"]);
        assert_eq!(against(&[":0", ":1"]), ["EXISTS HSET HSET", "failed with parts"]);
    }

    #[test]
    fn keys_written_by_other_clients_are_not_deleted() {
        assert_eq!(against(&[":1"]), ["EXISTS", "0 imported"]);
        assert_eq!(
            against(&[":0", ":1", "-WRONGTYPE", "-WRONGTYPE"]),
            ["EXISTS HSET HSET HLEN", "0 imported"]
        );
    }
}
