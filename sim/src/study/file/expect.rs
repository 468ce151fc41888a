//! `[expect]`: bounds on the figures.

use std::collections::BTreeMap;

use toml::Spanned;

use super::error::{FileError, Source, unknown_word};
use super::values::{Parsed, quantity};
use crate::study::figures::{Expectation, FIGURES, Figure, RELATIONS, Topic};

pub(super) type Table = BTreeMap<Spanned<String>, Parsed<String>>;

/// Returns the expectations in the order of the file. `is_allowed` selects the figures that the table may name, and
/// `measures` says which of them the scenario or the workload has.
pub(super) fn resolve(
    source: Source<'_>,
    table: &Table,
    is_allowed: fn(&Figure) -> bool,
    measures: impl Fn(Topic) -> bool,
) -> Result<Vec<Expectation>, FileError> {
    let mut entries = Vec::from_iter(table);
    entries.sort_by_key(|(name, _)| name.span().start);
    let parse = |(name, bound): (&Spanned<String>, &Parsed<String>)| {
        let expectation =
            parse(name.get_ref(), &bound.0, is_allowed).map_err(|problem| source.at(name, problem))?;
        let topic = expectation.figure.topic;
        if !measures(topic) {
            return Err(
                source.at(name, format!("{} is measured only for {}", name.get_ref(), describe(topic)))
            );
        }
        Ok(expectation)
    };
    entries.into_iter().map(parse).collect()
}

fn parse(name: &str, text: &str, is_allowed: fn(&Figure) -> bool) -> Result<Expectation, String> {
    let figure = FIGURES.iter().find(|figure| figure.name == name);
    let figure =
        figure.ok_or_else(|| unknown_word("figure", name, FIGURES.iter().map(|figure| figure.name)))?;
    if !is_allowed(figure) {
        return Err(format!("{name} is measured only for the whole cluster: move it to [expect]"));
    }
    let [.., equal] = &RELATIONS;
    let signed = RELATIONS.iter().find_map(|relation| Some((relation, text.strip_prefix(relation.sign)?)));
    let (relation, bound) = signed.unwrap_or((equal, text));
    Ok(Expectation { figure, relation, bound: quantity(figure.unit, bound.trim())? })
}

fn describe(topic: Topic) -> &'static str {
    match topic {
        Topic::General => "a workload",
        Topic::Values => "a workload of strings, counters or hashes",
        Topic::Counters => "a workload with type = \"counter\"",
        Topic::Retries => "a workload with `retries`",
        Topic::Locks => "a workload with type = \"lock\"",
        Topic::Queues => "a workload with type = \"queue\"",
        Topic::Loads => "a workload with type = \"load\"",
        Topic::Rollouts => "a fault with kind = \"rollout\"",
    }
}
