//! `rumour export`: reads the cluster's keys through a node's Redis port, and writes them to an RDB file.

mod draft;
mod reader;
mod report;

use std::path::PathBuf;

use redis_rs::Value;
use rumour::rdb::{self, Target};

use super::Failure;
use super::output::{outln, print_json};
use super::redis_client::{Connection, RedisNode, field, first_error, text};
use draft::PendingFile;
use report::Report;

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// The RDB file to write
    file: PathBuf,
    /// The server that will load the file; this matters for expiring hash fields and some stream values
    #[arg(long = "for", value_enum, default_value = "redis", value_name = "SERVER")]
    target: Target,
    #[command(flatten)]
    node: RedisNode,
    /// Replace the file if it exists
    #[arg(long)]
    overwrite: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &ExportArgs) -> Result<(), Failure> {
    let mut connection = args.node.connect()?;
    let draft = PendingFile::create(&args.file, args.overwrite)?;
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
    reader::read(&mut connection, &mut report, |key, dumped| {
        file.key(key, dumped).map_err(|error| draft.failure(error))
    })?;
    report.streams_need = file.streams_need();
    report.rdb_version = file.finish().map_err(|error| draft.failure(error))?;
    draft.publish()?;
    if args.json { print_json(&report) } else { outln!("{report}") }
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
