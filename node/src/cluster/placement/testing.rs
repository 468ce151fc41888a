//! Members and configurations for tests.

use std::fmt::Display;
use std::num::NonZeroU16;

use rumour_transport::NodeId;

use super::{Configuration, Lineage, Replicas, RingEpoch, Share};

pub(crate) const LINEAGE: Lineage = Lineage { founded_ms: 1, founder: 1, alone: true };

pub(crate) fn name(node: impl Display) -> NodeId {
    format!("n{node}").parse().expect("a name")
}

pub(crate) fn member(node: impl Display, incarnation: u64) -> Share {
    Share { node: name(node), incarnation, weight: NonZeroU16::MIN, zone: String::new() }
}

/// Returns members that are named after their incarnations.
pub(crate) fn members(incarnations: impl IntoIterator<Item = u64>) -> Vec<Share> {
    incarnations.into_iter().map(|incarnation| member(incarnation, incarnation)).collect()
}

pub(crate) fn copies(count: u16) -> Replicas {
    Replicas::Count(NonZeroU16::new(count).expect("at least one"))
}

/// Returns the first configuration of a cluster.
pub(crate) fn founded(replicas: Replicas, members: Vec<Share>) -> Configuration {
    Configuration::new(LINEAGE, RingEpoch::FIRST, replicas, members).expect("it is valid")
}
