//! `rumour import`: writes the keys of an RDB file through a node's Redis port.
//!
//! The file is read twice, because its checksum is at the end and nothing may be imported from a damaged
//! file.

mod entry;
mod report;
mod requests;
mod writer;

use std::fmt::Display;
use std::fs::File;
use std::io::{BufReader, Seek};
use std::path::{Path, PathBuf};

use rumour::internals::{SystemClock, WallClock};
use rumour::rdb;

use super::Failure;
use super::output::{complain, outln, print_json};
use super::redis_client::{Connection, RedisNode, field, first_error, text};
use super::sourced_keys::SourcedKeys;
use entry::ImportedKey;
use report::{Report, Tally};
use writer::ImportWriter;

const BUFFER_BYTES: usize = 256 * 1024;
const PROGRESS_INTERVAL_MS: u64 = 5_000;

#[derive(Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// A Redis or Valkey RDB file, as written by BGSAVE
    file: PathBuf,
    #[command(flatten)]
    node: RedisNode,
    /// Replace existing keys and function libraries instead of skipping them; keys with a source are always skipped
    #[arg(long)]
    overwrite: bool,
    /// Check the file and report what would be imported, without contacting a node
    #[arg(long)]
    dry_run: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The RDB file. It is kept open, because a server may replace it with a newer one between the two passes.
struct Dump<'a> {
    path: &'a Path,
    file: File,
    bytes: u64,
    limits: rdb::SizeLimits,
}

pub(super) fn run(args: &ImportArgs) -> Result<(), Failure> {
    let mut dump = Dump::open(&args.file)?;
    // Connect first, so that a wrong address or password is reported before the slow check.
    let mut connection = (!args.dry_run).then(|| args.node.connect()).transpose()?;
    if let Some(connection) = &mut connection {
        dump.limits = size_limits(connection)?;
    }
    let mut tally = Tally::default();
    let checked = dump.read("checked", |entry| {
        tally.count(&entry.key, entry.value.as_ref().map_err(|reason| *reason));
        Ok(())
    });
    let file = checked.map_err(|failure| followed_by(failure, "Nothing was written"))?;
    tally.imported_libraries = file.libraries.len() as u64;
    if let Some(mut connection) = connection {
        tally = write(&dump, &mut connection, args.overwrite)?;
        load_libraries(&file.libraries, &mut connection, args.overwrite, &mut tally)?;
    }
    let report = Report { dry_run: args.dry_run, file, tally };
    if args.json { print_json(&report) } else { outln!("{report}") }
}

/// Returns the node's limits, or the defaults if the user may not read them.
fn size_limits(connection: &mut Connection) -> Result<rdb::SizeLimits, Failure> {
    let reply = connection.call(&["CONFIG", "GET", "proto-max-bulk-len", "max-collection-size"])?;
    let setting = |name: &str| text(field(&reply, name)?)?.parse::<usize>().ok();
    let default = rdb::SizeLimits::default();
    Ok(rdb::SizeLimits {
        value_bytes: setting("proto-max-bulk-len").unwrap_or(default.value_bytes),
        collection_bytes: setting("max-collection-size").unwrap_or(default.collection_bytes),
    })
}

fn write(dump: &Dump<'_>, connection: &mut Connection, overwrite: bool) -> Result<Tally, Failure> {
    let evicted_before = connection.evicted_keys()?;
    let mut tally = Tally::default();
    let sourced = SourcedKeys::ask(connection)?;
    let mut writer = ImportWriter::new(connection, &mut tally, sourced, overwrite);
    if let Err(failure) = dump.read("imported", |entry| writer.add(entry)).and_then(|_| writer.flush()) {
        let how =
            if writer.may_be_incomplete() { " with --overwrite, as some may be incomplete" } else { "" };
        let state = format!("Keys imported so far: {}; import the file again{how}", tally.imported());
        return Err(followed_by(failure, &state));
    }
    tally.evicted_meanwhile = connection.evicted_keys()?.saturating_sub(evicted_before);
    Ok(tally)
}

fn load_libraries(
    sources: &[Vec<u8>],
    connection: &mut Connection,
    overwrite: bool,
    tally: &mut Tally,
) -> Result<(), Failure> {
    for source in sources {
        let mut words = vec![&b"FUNCTION"[..], b"LOAD"];
        words.extend(overwrite.then_some(&b"REPLACE"[..]));
        words.push(source);
        match first_error(&connection.call(&words)?) {
            None => tally.imported_libraries += 1,
            Some(error) => _ = tally.library_error.get_or_insert(error),
        }
    }
    Ok(())
}

impl<'a> Dump<'a> {
    fn open(path: &'a Path) -> Result<Self, Failure> {
        let about = std::fs::metadata(path).map_err(|error| unreadable(path, error))?;
        if !about.is_file() {
            return Err(unreadable(
                path,
                "the input is read twice, so it must be a file, not a pipe or a directory",
            ));
        }
        let file = File::open(path).map_err(|error| unreadable(path, error))?;
        Ok(Self { path, file, bytes: about.len(), limits: rdb::SizeLimits::default() })
    }

    /// Passes every entry to `take`, and periodically prints the progress with the label `done`.
    fn read(
        &self,
        done: &str,
        mut take: impl FnMut(ImportedKey) -> Result<(), Failure>,
    ) -> Result<rdb::About, Failure> {
        let mut source = BufReader::with_capacity(BUFFER_BYTES, &self.file);
        source.rewind().map_err(|error| unreadable(self.path, error))?;
        let mut reader = rdb::Reader::new(source).map_err(|error| unreadable(self.path, error))?;
        reader.set_limits(self.limits);
        let mut reported_at_ms = SystemClock.now_ms();
        while let Some(record) = reader.next_record().map_err(|error| {
            Failure::failed(format!(
                "cannot read {} at byte {}: {error}",
                self.path.display(),
                reader.offset()
            ))
        })? {
            let now_ms = SystemClock.now_ms();
            take(ImportedKey::at(record, now_ms))?;
            if now_ms.abs_diff(reported_at_ms) >= PROGRESS_INTERVAL_MS {
                reported_at_ms = now_ms;
                complain(&format!("{}% {done}", reader.offset() * 100 / self.bytes.max(reader.offset())));
            }
        }
        Ok(reader.into_metadata())
    }
}

fn unreadable(path: &Path, why: impl Display) -> Failure {
    Failure::failed(format!("cannot read {}: {why}", path.display()))
}

fn followed_by(failure: Failure, sentence: &str) -> Failure {
    Failure::failed(format!("{}. {sentence}", failure.into_text().trim_end_matches('.')))
}
