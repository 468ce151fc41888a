//! Reads a scenario file into a [`StudyPlan`]. Each table has a module that defines and checks its keys.

mod error;
mod expect;
mod faults;
mod limits;
mod links;
mod nodes;
#[cfg(test)]
mod tests;
mod values;
mod workloads;

use std::path::Path;
use std::time::Duration;

use rumour::settings::{config_file, text_file};
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub use self::error::FileError;

use self::error::Source;
use self::values::{Label, Parsed};
use super::plan::StudyPlan;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    name: Option<Label>,
    #[serde(default)]
    description: String,
    duration: Spanned<Parsed<Duration>>,
    warmup: Option<Parsed<Duration>>,
    config: Option<Spanned<String>>,
    /// The node's own parser reads this table.
    #[serde(rename = "settings")]
    _settings: Option<IgnoredAny>,
    #[serde(default)]
    nodes: Vec<Spanned<nodes::Table>>,
    #[serde(default)]
    links: Vec<Spanned<links::Table>>,
    #[serde(default)]
    workloads: Vec<Spanned<workloads::Table>>,
    #[serde(default)]
    faults: Vec<Spanned<faults::Table>>,
    #[serde(default)]
    expect: expect::Table,
}

pub(super) fn read(path: &Path) -> Result<StudyPlan, FileError> {
    parse(&path.display().to_string(), &read_text(path, "the scenario").map_err(FileError)?, path.parent())
}

fn read_text(path: &Path, what: &str) -> Result<String, String> {
    match path.metadata() {
        Ok(found) if !found.is_file() || found.len() > limits::FILE_BYTES => {
            Err(format!("cannot read {what} from {}: expected a file of at most 1 MB", path.display()))
        }
        _ => text_file::read(path, what).map_err(|error| error.to_string()),
    }
}

/// Parses a scenario. `config` is relative to `folder`, and is refused without one.
pub(super) fn parse(name: &str, text: &str, folder: Option<&Path>) -> Result<StudyPlan, FileError> {
    let source = Source { name, text };
    let mut root = config_file::parse(text).map_err(|error| source.at_line(error))?;
    normalize_keys(source, root.get_mut())?;
    let file =
        File::deserialize(toml::Deserializer::from(root.clone())).map_err(|error| source.invalid(&error))?;

    let (duration, warmup) = (file.duration.get_ref().0, file.warmup.map_or(Duration::ZERO, |time| time.0));
    if duration < Duration::from_secs(1) {
        return Err(source.at(&file.duration, "the duration must be at least 1s"));
    }
    let config = file.config.as_ref().map(|config| {
        let folder =
            folder.ok_or_else(|| source.at(config, "only a scenario in a file can have `config`"))?;
        let path = folder.join(config.get_ref());
        let text = read_text(&path, "the configuration").map_err(|problem| source.at(config, problem))?;
        Ok((path, text))
    });
    let (mut nodes, ignored) =
        nodes::resolve(source, &file.nodes, root.get_ref(), config.transpose()?.as_ref(), duration)?;
    let faults = faults::resolve(source, &file.faults, &mut nodes, duration)?;
    let mut plan = StudyPlan {
        file: name.to_owned(),
        name: file.name.map_or_else(|| name.to_owned(), |name| name.0),
        description: file.description,
        warmup,
        duration,
        links: links::resolve(source, &file.links, &nodes)?,
        workloads: workloads::resolve(source, &file.workloads, &nodes)?,
        faults,
        expectations: Vec::new(),
        nodes,
        ignored,
    };
    plan.expectations = expect::resolve(source, &file.expect, |_| true, |topic| plan.measures(topic))?;
    limits::check(source, &plan, &file.duration, &file.workloads)?;
    Ok(plan)
}

/// Rewrites all keys in lower case and with underscores.
fn normalize_keys(source: Source<'_>, table: &mut DeTable<'_>) -> Result<(), FileError> {
    for (mut key, mut value) in std::mem::take(table) {
        match value.get_mut() {
            DeValue::Table(table) => normalize_keys(source, table)?,
            DeValue::Array(items) => {
                for item in items.iter_mut() {
                    if let DeValue::Table(table) = item.get_mut() {
                        normalize_keys(source, table)?;
                    }
                }
            }
            _ => {}
        }
        *key.get_mut() = key.get_ref().to_lowercase().replace('-', "_").into();
        if table.insert(key.clone(), value).is_some() {
            return Err(source.at(&key, format!("the key {:?} is given twice", key.get_ref())));
        }
    }
    Ok(())
}
