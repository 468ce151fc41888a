//! `[[faults]]`: faults at fixed or random times.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;

use super::error::{FileError, Source};
use super::links;
use super::nodes::{add_successors, select};
use super::values::{Bandwidth, Count, FromText, Names, Offset, Parsed, Share, one_of};
use crate::study::plan::{Command, Effect, LinkChange, Node, Pick, PlannedFault, Rollout, Shutdown, Timing};

const ROLLING_RESTART: Rollout =
    Rollout { has_new_names: false, batch: 1, shutdown: Shutdown::Stop, wait: Duration::ZERO };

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
    new_names: Option<bool>,
    batch: Option<Parsed<Count>>,
    shutdown: Option<Parsed<Shutdown>>,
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
            Self::Rollout(ROLLING_RESTART),
            Self::Command(Command::Maintenance),
            Self::Command(Command::Forget),
            Self::Partition,
            Self::Pause,
            Self::Slow(LinkChange::default()),
            Self::Clock(0),
        ];
        let mut kinds = effects.map(|effect| (effect.name(), effect)).to_vec();
        kinds.push(("rolling-restart", Self::Rollout(ROLLING_RESTART)));
        one_of("kind of fault", &text.replace(['_', ' '], "-"), &kinds)
    }
}

/// Returns the faults in the order of the file, and adds the nodes that rollouts start under new names.
pub(super) fn resolve(
    source: Source<'_>,
    tables: &[Spanned<Table>],
    nodes: &mut Vec<Node>,
    duration: Duration,
) -> Result<Vec<PlannedFault>, FileError> {
    // Rollouts come first, the earliest first, so that the other faults can affect their new nodes.
    let mut ordered = Vec::from_iter(tables.iter().enumerate());
    ordered.sort_by_key(|(_, place)| place.get_ref().rollout_start().unwrap_or(Duration::MAX));

    let mut faults = BTreeMap::new();
    for (number, place) in ordered {
        let mut fault = resolve_one(source, place, nodes, duration)?;
        plan_rollout(&mut fault, nodes).map_err(|problem| source.at(place, problem))?;
        faults.insert(number, fault);
    }
    Ok(faults.into_values().collect())
}

/// Limits a rollout to the nodes that exist when it begins, and adds their successors if it uses new names.
fn plan_rollout(fault: &mut PlannedFault, nodes: &mut Vec<Node>) -> Result<(), String> {
    let PlannedFault { effect: Effect::Rollout(rollout), timing: Timing::At(at), .. } = *fault else {
        return Ok(());
    };
    fault.nodes.retain(|old| nodes.iter().all(|node| node.replaces != Some(*old)));
    if rollout.has_new_names {
        fault.nodes.retain(|old| nodes[*old].joins_at <= Some(at));
        add_successors(nodes, &fault.nodes, at)?;
    }
    if fault.nodes.is_empty() {
        return Err("these nodes join later, or an earlier rollout replaces them: name others".to_owned());
    }
    Ok(())
}

fn resolve_one(
    source: Source<'_>,
    place: &Spanned<Table>,
    nodes: &[Node],
    duration: Duration,
) -> Result<PlannedFault, FileError> {
    let (table, wrong) = (place.get_ref(), |problem: String| source.at(place, problem));
    let others = table.others.as_ref().map(|others| select(source, Some(others), nodes));
    let fault = PlannedFault {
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
    fn is_rollout(&self) -> bool {
        matches!(self.kind.0, Effect::Rollout(_))
    }

    fn rollout_start(&self) -> Option<Duration> {
        self.at.filter(|_| self.is_rollout()).map(|at| at.0)
    }

    fn effect(&self) -> Result<Effect, String> {
        let effect = self.kind.0;
        let is_slow = matches!(effect, Effect::Slow(_));
        let affects_links = is_slow || effect == Effect::Partition;
        let is_forget = effect == Effect::Command(Command::Forget);
        let keys = [
            ("others", self.others.is_some(), affects_links),
            ("one_way", self.one_way.is_some(), affects_links),
            ("wait", self.wait.is_some(), self.is_rollout()),
            ("new_names", self.new_names.is_some(), self.is_rollout()),
            ("batch", self.batch.is_some(), self.is_rollout()),
            ("shutdown", self.shutdown.is_some(), self.is_rollout()),
            ("every", self.every.is_some(), !is_forget),
            ("for", self.lasting.is_some(), !is_forget),
            ("offset", self.offset.is_some(), matches!(effect, Effect::Clock(_))),
            ("delay", self.delay.is_some(), is_slow),
            ("jitter", self.jitter.is_some(), is_slow),
            ("loss", self.loss.is_some(), is_slow),
            ("bandwidth", self.bandwidth.is_some(), is_slow),
        ];
        if let Some((key, ..)) = keys.iter().find(|(_, is_given, applies)| *is_given && !applies) {
            return Err(format!("`{key}` does not apply to the kind {:?}: remove it", effect.name()));
        }
        if self.new_names == Some(true) && self.lasting.is_some() {
            return Err("with new names, the old nodes do not return: remove `for`".to_owned());
        }
        Ok(match effect {
            Effect::Rollout(default) => Effect::Rollout(Rollout {
                has_new_names: self.new_names.unwrap_or(default.has_new_names),
                batch: self.batch.map_or(default.batch, |batch| batch.0.0),
                shutdown: self.shutdown.map_or(default.shutdown, |how| how.0),
                wait: self.wait.map_or(default.wait, |wait| wait.0),
            }),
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
        match (self.at, self.every) {
            (Some(_), None) if self.pick.is_some() => Err("`pick` applies only together with `every`"),
            (Some(_), None) if self.nodes.is_none() && !self.is_rollout() => {
                Err("say which `nodes` the fault affects")
            }
            (Some(Parsed(at)), None) if at < duration => Ok(Timing::At(at)),
            (Some(_), None) => {
                Err("the fault begins after the end: use an earlier time, or a longer duration")
            }
            (None, Some(_)) if self.is_rollout() => {
                Err("a rollout needs a time: use `at` instead of `every`")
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

fn check_victims(fault: &PlannedFault, nodes: &[Node]) -> Result<(), &'static str> {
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
