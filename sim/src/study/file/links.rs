//! `[[links]]`: the delay, loss and bandwidth between nodes.

use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;

use super::error::{FileError, Source};
use super::nodes::select_with_successors;
use super::values::{Bandwidth, Names, Parsed, Share, whole_ms};
use crate::study::plan::{Link, LinkChange, Node, links_between};

const DELAY_LIMIT_MS: u64 = 60_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    from: Option<Spanned<Names>>,
    to: Option<Spanned<Names>>,
    #[serde(default)]
    one_way: bool,
    #[serde(default)]
    between_zones: bool,
    delay: Option<Parsed<Duration>>,
    jitter: Option<Parsed<Duration>>,
    loss: Option<Parsed<Share>>,
    bandwidth: Option<Parsed<Bandwidth>>,
}

pub(super) fn resolve(
    source: Source<'_>,
    tables: &[Spanned<Table>],
    nodes: &[Node],
) -> Result<Vec<Vec<Link>>, FileError> {
    let mut links = vec![vec![Link::DEFAULT; nodes.len()]; nodes.len()];
    for place in tables {
        let table = place.get_ref();
        let change = change([table.delay, table.jitter], table.loss, table.bandwidth);
        let change = change.map_err(|problem| source.at(place, problem))?;
        let from = select_with_successors(source, table.from.as_ref(), nodes)?;
        let to = select_with_successors(source, table.to.as_ref(), nodes)?;
        let mut pairs = links_between(&from, &to, table.one_way);
        pairs.retain(|(from, to)| !table.between_zones || nodes[*from].zone != nodes[*to].zone);
        if pairs.is_empty() && nodes.len() > 1 {
            return Err(
                source.at(place, "this table matches no link: check `from`, `to` and the zones of the nodes")
            );
        }
        pairs.into_iter().for_each(|(from, to)| links[from][to].apply(change));
    }
    Ok(links)
}

/// Checks the keys that describe a link.
pub(super) fn change(
    delay_and_jitter: [Option<Parsed<Duration>>; 2],
    loss: Option<Parsed<Share>>,
    bandwidth: Option<Parsed<Bandwidth>>,
) -> Result<LinkChange, &'static str> {
    let [delay_ms, jitter_ms] = delay_and_jitter.map(|time| time.map(|time| whole_ms(time.0)));
    let (loss, bandwidth) = (loss.map(|loss| loss.0.0), bandwidth.map(|bandwidth| bandwidth.0.0));
    match (LinkChange { delay_ms, jitter_ms, loss, bandwidth }) {
        _ if delay_ms.max(jitter_ms) > Some(DELAY_LIMIT_MS) => Err("delay and jitter may be at most 1m"),
        change if change == LinkChange::default() => {
            Err("set at least one of delay, jitter, loss and bandwidth")
        }
        change => Ok(change),
    }
}
