//! `rumour config`: checks or prints a node's settings, or prints their schema.

use clap::Arg;
use rumour::secrets;
use rumour::settings::config_file::table_schemas;
use rumour::settings::written::{self, Merged, Source, Written};
use rumour::settings::{prefixes, spellings, text_file, variables};
use serde_json::{Map, Value, json};

use super::args::ConfigCommand;
use super::output::{complain, outln, print_json};
use super::{Failure, run, snapshot};

pub(super) fn config(command: &ConfigCommand, written: &Written) -> Result<(), Failure> {
    print_variable_warnings();
    match command {
        ConfigCommand::Check(_) => check(written.complete()?),
        ConfigCommand::Print { json: true, .. } => print_json(&as_json(&written.complete()?)),
        ConfigCommand::Print { .. } => print(&written.complete()?),
        ConfigCommand::Schema => print_json(&schema()),
    }
}

/// Warns about unknown variables where there is no log.
pub(super) fn print_variable_warnings() {
    for warning in variables::warnings() {
        complain(&format!("warning: {warning}"));
    }
}

fn check(settings: Merged) -> Result<(), Failure> {
    let mut warnings = spellings::warnings(&settings);
    let mut args = settings.args;
    let location = snapshot::existing_location(&args)?;
    // Skip the snapshot settings if the folder is missing: the node would create it, and a check must have no
    // side effects.
    if snapshot::missing_folder(&args)?.is_some() {
        args.snapshot_key_file
            .take()
            .map(|path| text_file::read_key(&path, "the snapshot key"))
            .transpose()?;
        args.snapshots = None;
        args.snapshot_every = None;
        args.snapshot_keep = None;
        args.snapshot_keep_for = None;
    }
    run::prepare(&args)?.node.check()?;
    location.as_deref().map_or(Ok(()), snapshot::probe)?;
    warnings.extend(prefixes::warnings(&args));
    for warning in warnings {
        complain(&format!("warning: {warning}"));
    }
    outln!("the settings and the files they refer to are valid")
}

fn value(arg: &Arg, written: &Written) -> Option<(Value, Source)> {
    let (values, source) = written.0.get(arg.get_id().as_str())?;
    let mut texts = values.iter().map(|value| Value::from(secrets::redact(&value.to_string_lossy())));
    Some((if written::is_list(arg) { texts.collect() } else { texts.next()? }, *source))
}

fn default(arg: &Arg) -> Option<String> {
    Some(arg.get_help()?.to_string().rsplit_once("[default: ")?.1.trim_end_matches(']').to_owned())
}

/// Prints the settings as an equivalent configuration file. Sources are shown only by namespace, because a
/// URL may contain a password.
fn print(Merged { args, written }: &Merged) -> Result<(), Failure> {
    if written.0.values().all(|(_, source)| *source != Source::File) {
        outln!("# No configuration file was read. Specify a node's file with --config FILE.")?;
    }
    for arg in written::keys(&written::definitions()) {
        match value(arg, written) {
            Some((value, source)) => outln!(
                "{:<60} # {}",
                format!("{} = {value}", arg.get_id()),
                format!("{source:?}").to_lowercase()
            )?,
            None => outln!("# {}: {}", arg.get_id(), default(arg).as_deref().unwrap_or("not set"))?,
        }
    }
    for namespace in &args.namespaces {
        outln!(
            "\n[[namespaces]]\nname = {}\nprefix = {}",
            json!(namespace.name()),
            json!(namespace.prefix())
        )?;
        namespace.rules().into_iter().try_for_each(|(rule, value)| outln!("{rule} = {}", json!(value)))?;
    }
    args.sources
        .iter()
        .try_for_each(|source| outln!("\n# [[sources]] of {} is not shown", json!(source.namespace)))
}

fn as_json(Merged { args, written }: &Merged) -> Map<String, Value> {
    let entry = |arg: &Arg| match value(arg, written) {
        Some((value, source)) => (arg.get_id().to_string(), json!({ "value": value, "from": source })),
        None => (arg.get_id().to_string(), json!({ "value": default(arg), "from": "default" })),
    };
    let namespaces = args.namespaces.iter().map(|namespace| {
        let own = [("name", namespace.name().to_owned()), ("prefix", namespace.prefix().to_owned())];
        own.into_iter().chain(namespace.rules()).collect::<Value>()
    });
    let sources = args.sources.iter().map(|source| json!({ "namespace": source.namespace }));
    let tables = [("namespaces".to_owned(), namespaces.collect()), ("sources".to_owned(), sources.collect())];
    written::keys(&written::definitions()).map(entry).chain(tables).collect()
}

/// Returns a JSON Schema of the configuration file, for editors.
fn schema() -> Value {
    let scalar = json!(["string", "number", "boolean"]);
    let property = |arg: &Arg| {
        let kind = if written::is_list(arg) { json!(["array", "string"]) } else { scalar.clone() };
        (
            arg.get_id().to_string(),
            json!({ "type": kind, "description": arg.get_help().map(ToString::to_string) }),
        )
    };
    let properties: Map<_, _> =
        written::keys(&written::definitions()).map(property).chain(table_schemas()).collect();
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "rumour.toml",
        "type": "object",
        "additionalProperties": false,
        "properties": properties,
    })
}
