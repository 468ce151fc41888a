//! `rumour export`: reads the cluster's keys through a node's Redis port, and writes them to an RDB file.

mod draft;
mod reader;
mod report;

use std::path::PathBuf;

use redis_rs::Value;
use rumour::rdb::{self, Target};

use super::Failure;
use super::output::{print_json, say};
use super::redis_client::{Connection, RedisAccess, field, first_error, host_and_port, text};
use draft::Draft;
use reader::Reader;
use report::Report;

const DATABASES: u64 = 16;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// The RDB file to write
    file: PathBuf,
    /// The server that will load the file; this matters only if hash fields have expiries
    #[arg(long = "for", value_enum, default_value = "redis", value_name = "SERVER")]
    target: Target,
    /// The Redis port of any node
    #[arg(long, env = "RUMOUR_REDIS", default_value = "127.0.0.1:6379", value_name = "ADDR", value_parser = host_and_port)]
    redis: String,
    #[command(flatten)]
    access: RedisAccess,
    /// Replace the file if it exists
    #[arg(long)]
    overwrite: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ExportArgs) -> Result<(), Failure> {
    let mut connection = Connection::to_node(&args.redis, &args.access.login()?)?;
    if info(&mut connection, "redis_keys")?.is_some_and(|scope| scope == "node") {
        return Err(Failure::failed(format!(
            "the node at {} lists only its own keys; export through a node without --redis-keys node",
            args.redis
        )));
    }
    let draft = Draft::create(&args.file, args.overwrite)?;
    let mut file = rdb::Writer::new(draft.file(), args.target).map_err(|error| draft.failure(error))?;
    let mut report = Report { strong_prefixes: strong_prefixes(&mut connection)?, ..Report::default() };
    match connection.call(&["FUNCTION", "DUMP"])? {
        Value::BulkString(dumped) => {
            let sources = file.libraries(&dumped).map_err(|error| draft.failure(error))?;
            report.function_libraries = sources.len();
            report.clashing_libraries = libraries_other_than(&sources, &mut connection)?;
        }
        other => report.functions_refused = first_error(&other),
    }
    let mut reader = Reader::new(&mut connection, &mut report, |key: &rdb::Key, dumped: &[u8]| {
        file.key(key, dumped).map_err(|error| draft.failure(error))
    });
    (0..DATABASES).try_for_each(|database| reader.read(database))?;
    for name in ["cluster_has_evicted", "stubs"] {
        report.has_evicted |= info(&mut connection, name)?.is_some_and(|count| count != "0");
    }
    report.rdb_version = file.finish().map_err(|error| draft.failure(error))?;
    draft.publish()?;
    if args.json { print_json(&report) } else { say!("{report}") }
}

fn info(connection: &mut Connection, name: &str) -> Result<Option<String>, Failure> {
    connection.info("rumour", name)?.map_err(|error| connection.refusal(&error))
}

/// Returns the names of the libraries that `FUNCTION DUMP` has left out.
fn libraries_other_than(sources: &[Vec<u8>], connection: &mut Connection) -> Result<Vec<String>, Failure> {
    let listed = connection.require(&["FUNCTION", "LIST", "WITHCODE"])?;
    let others = listed.as_sequence().unwrap_or_default().iter().filter(
        |about| matches!(field(about, "library_code"), Some(Value::BulkString(code)) if !sources.contains(code)),
    );
    Ok(others.filter_map(|about| Some(text(field(about, "library_name")?)?.to_owned())).collect())
}

/// Returns the prefixes of the strong namespaces, whose keys no command lists.
fn strong_prefixes(connection: &mut Connection) -> Result<Vec<String>, Failure> {
    let listed = connection.require(&["RUMOUR.NAMESPACE", "LIST"])?;
    let namespaces = listed.as_sequence().unwrap_or_default().iter();
    let strong = namespaces.filter(|about| field(about, "strong").and_then(text) == Some("true"));
    Ok(strong.filter_map(|about| Some(text(field(about, "prefix")?)?.to_owned())).collect())
}
