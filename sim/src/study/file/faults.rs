//! `[[faults]]`: faults at fixed or random times.

use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;

use super::error::{FileError, Source};
use super::links;
use super::nodes::select;
use super::values::{Bandwidth, FromText, Names, Offset, Parsed, Share, one_of};
use crate::study::plan::{Effect, Fault, LinkChange, Node, Pick, Shutdown, Timing};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    kind: Parsed<Effect>,
    at: Option<Parsed<Duration>>,
    every: Option<Parsed<Duration>>,
    pick: Option<Parsed<Pick>>,
    #[serde(rename = "for")]
    lasting: Option<Parsed<Duration>>,
    nodes: Option<Spanned<Names>>,
    others: Option<Spanned<Names>>,
    one_way: Option<bool>,
    wait: Option<Parsed<Duration>>,
    offset: Option<Parsed<Offset>>,
    delay: Option<Parsed<Duration>>,
    jitter: Option<Parsed<Duration>>,
    loss: Option<Parsed<Share>>,
    bandwidth: Option<Parsed<Bandwidth>>,
}

/// The effect's parameters are filled in from the other keys later.
impl FromText for Effect {
    fn from_text(text: &str) -> Result<Self, String> {
        let effects = [
            Self::Down(Shutdown::Crash),
            Self::Down(Shutdown::Stop),
            Self::Down(Shutdown::Leave),
            Self::RollingRestart(Duration::ZERO),
            Self::Partition,
            Self::Pause,
            Self::Slow(LinkChange::default()),
            Self::Clock(0),
        ];
        one_of(
            "kind of fault",
            &text.replace(['_', ' '], "-"),
            &effects.map(|effect| (effect.name(), effect)),
        )
    }
}

pub(super) fn resolve(
    source: Source<'_>,
    place: &Spanned<Table>,
    nodes: &[Node],
    duration: Duration,
) -> Result<Fault, FileError> {
    let (table, wrong) = (place.get_ref(), |problem: String| source.at(place, problem));
    let others = table.others.as_ref().map(|others| select(source, Some(others), nodes));
    let fault = Fault {
        effect: table.effect().map_err(wrong)?,
        timing: table.timing(duration).map_err(|problem| source.at(place, problem))?,
        lasting: table.lasting.map(|time| time.0),
        nodes: select(source, table.nodes.as_ref(), nodes)?,
        others: others.transpose()?,
        is_one_way: table.one_way.unwrap_or(false),
    };
    check_victims(&fault, nodes).map_err(|problem| source.at(place, problem))?;
    Ok(fault)
}

impl Table {
    fn effect(&self) -> Result<Effect, String> {
        let effect = self.kind.0;
        let is_slow = matches!(effect, Effect::Slow(_));
        let affects_links = is_slow || effect == Effect::Partition;
        let keys = [
            ("others", self.others.is_some(), affects_links),
            ("one_way", self.one_way.is_some(), affects_links),
            ("wait", self.wait.is_some(), matches!(effect, Effect::RollingRestart(_))),
            ("offset", self.offset.is_some(), matches!(effect, Effect::Clock(_))),
            ("delay", self.delay.is_some(), is_slow),
            ("jitter", self.jitter.is_some(), is_slow),
            ("loss", self.loss.is_some(), is_slow),
            ("bandwidth", self.bandwidth.is_some(), is_slow),
        ];
        if let Some((key, ..)) = keys.iter().find(|(_, is_given, applies)| *is_given && !applies) {
            return Err(format!("`{key}` does not apply to the kind {:?}: remove it", effect.name()));
        }
        Ok(match effect {
            Effect::RollingRestart(_) => {
                Effect::RollingRestart(self.wait.map_or(Duration::ZERO, |wait| wait.0))
            }
            Effect::Slow(_) => {
                Effect::Slow(links::change([self.delay, self.jitter], self.loss, self.bandwidth)?)
            }
            Effect::Clock(_) => {
                Effect::Clock(self.offset.ok_or("a clock fault needs an offset, such as \"-2s\"")?.0.0)
            }
            other => other,
        })
    }

    fn timing(&self, duration: Duration) -> Result<Timing, &'static str> {
        let is_rolling = matches!(self.kind.0, Effect::RollingRestart(_));
        match (self.at, self.every) {
            (Some(_), None) if self.pick.is_some() => Err("`pick` applies only together with `every`"),
            (Some(_), None) if self.nodes.is_none() && !is_rolling => {
                Err("say which `nodes` the fault affects")
            }
            (Some(Parsed(at)), None) if at < duration => Ok(Timing::At(at)),
            (Some(_), None) => {
                Err("the fault begins after the end: use an earlier time, or a longer duration")
            }
            (None, Some(_)) if is_rolling => {
                Err("a rolling restart needs a time: use `at` instead of `every`")
            }
            (None, Some(_)) if self.lasting.is_none() => {
                Err("a random fault needs a length, such as for = \"10s\"")
            }
            (None, Some(Parsed(every))) if every < Duration::from_secs(1) => {
                Err("`every` must be at least 1s")
            }
            (None, Some(Parsed(every))) => {
                Ok(Timing::Every(every, self.pick.map_or(Pick::Nodes(1), |pick| pick.0)))
            }
            _ => Err("give either `at` for a fixed time, or `every` for random times"),
        }
    }
}

fn check_victims(fault: &Fault, nodes: &[Node]) -> Result<(), &'static str> {
    let victims = match fault.timing {
        Timing::Every(_, Pick::Nodes(count)) if count > fault.nodes.len() => {
            return Err("`pick` exceeds the number of nodes");
        }
        Timing::Every(_, Pick::Zone) if nodes.iter().all(|node| node.zone == nodes[0].zone) => {
            return Err("pick = \"zone\" needs nodes in several zones");
        }
        Timing::Every(_, Pick::Zone) => return Ok(()),
        Timing::Every(_, Pick::Nodes(count)) => count,
        Timing::At(_) => fault.nodes.len(),
    };
    let affects_links = matches!(fault.effect, Effect::Partition | Effect::Slow(_));
    if affects_links && fault.others.is_none() && victims == nodes.len() {
        Err("no node is left for the other end of the links: name fewer `nodes`, or give `others`")
    } else {
        Ok(())
    }
}
