//! The serialized form of a configuration.
//!
//! A configuration without a suspension, a lock group or a change of the replicas is encoded as in the snapshots of
//! 0.2.0. Otherwise the binary form has a tag that announces those parts.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Configuration, Former, InvalidConfiguration, Lineage, RingEpoch, Share};
use crate::cluster::placement::suspension::{MISSING_LIMIT, Suspended};
use crate::cluster::placement::{GroupRecord, Replicas};

#[derive(Serialize, Deserialize)]
struct Binary {
    lineage: Lineage,
    epoch: RingEpoch,
    replicas: Replicas,
    members: Vec<Share>,
    history: History,
}

/// The first two variants encode like an `Option<Former>`.
#[derive(Serialize, Deserialize)]
enum History {
    First,
    Follows(Former),
    Extended(Option<Former>, Option<Suspended>, Option<Box<GroupRecord>>),
    /// Like `Extended`, with the former number of replicas.
    Resized(Option<Former>, Option<Suspended>, Option<Box<GroupRecord>>, Replicas),
}

#[derive(Serialize, Deserialize)]
struct Readable {
    lineage: Lineage,
    epoch: RingEpoch,
    replicas: Replicas,
    members: Vec<Share>,
    former: Option<Former>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former_replicas: Option<Replicas>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    suspended: Option<Suspended>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group: Option<Box<GroupRecord>>,
}

impl Serialize for Configuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { lineage, epoch, replicas, members, former, former_replicas, suspended, group } =
            self.clone();
        if serializer.is_human_readable() {
            return Readable { lineage, epoch, replicas, members, former, former_replicas, suspended, group }
                .serialize(serializer);
        }
        let history = match (suspended, group, former_replicas) {
            (None, None, None) => former.map_or(History::First, History::Follows),
            (suspended, group, None) => History::Extended(former, suspended, group),
            (suspended, group, Some(replicas)) => History::Resized(former, suspended, group, replicas),
        };
        Binary { lineage, epoch, replicas, members, history }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Configuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let unchecked = if deserializer.is_human_readable() {
            Readable::deserialize(deserializer)?
        } else {
            Binary::deserialize(deserializer)?.into()
        };
        if unchecked.group.as_ref().is_some_and(|group| !group.is_valid()) {
            return Err(D::Error::custom("the record of the lock group is invalid"));
        }
        unchecked.validate().map_err(D::Error::custom)
    }
}

impl From<Binary> for Readable {
    fn from(Binary { lineage, epoch, replicas, members, history }: Binary) -> Self {
        let (former, suspended, group, former_replicas) = match history {
            History::First => (None, None, None, None),
            History::Follows(former) => (Some(former), None, None, None),
            History::Extended(former, suspended, group) => (former, suspended, group, None),
            History::Resized(former, suspended, group, replicas) => {
                (former, suspended, group, Some(replicas))
            }
        };
        Self { lineage, epoch, replicas, members, former, former_replicas, suspended, group }
    }
}

impl Readable {
    fn validate(self) -> Result<Configuration, InvalidConfiguration> {
        let Self { lineage, epoch, replicas, members, former, former_replicas, suspended, group } = self;
        let former = former.map(|former| Configuration::new(lineage, former.epoch, replicas, former.members));
        match &suspended {
            Some(Suspended { placed, .. }) if *placed > epoch => Err(InvalidConfiguration::Epoch(*placed)),
            Some(Suspended { suspension, .. }) if suspension.missing.len() > MISSING_LIMIT => {
                Err(InvalidConfiguration::TooMany { members: suspension.missing.len() })
            }
            _ => Ok(Configuration {
                former: former.transpose()?.map(Configuration::into_former),
                former_replicas,
                suspended,
                group,
                ..Configuration::new(lineage, epoch, replicas, members)?
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use rumour_transport::codec;

    use super::*;
    use crate::cluster::placement::testing::{copies, founded, member, members};
    use crate::cluster::placement::{Quiet, Suspension};
    use crate::cluster::slot_set::SlotSet;

    type Plain = (Lineage, RingEpoch, Replicas, Vec<Share>, Option<Former>);

    #[test]
    fn only_a_suspension_a_group_or_other_replicas_extend_the_plain_encoding() {
        let member = Share { zone: "z".into(), ..member(1, 1) };
        let first = founded(Replicas::All, vec![member.clone()]);
        let second = first.followed_by(vec![member.clone()]).unwrap();
        let grouped = second.with_group(GroupRecord::founded(7, Quiet::default(), vec![member.clone()]));
        let ended = grouped.ending_group();
        assert!(second.precedes(&grouped) && grouped.precedes(&ended) && !second.precedes(&ended));
        let (slots, missing) = (SlotSet::from_iter([7]), vec![member]);
        let amended = second.amended(Suspension { slots, missing, accept_loss_after: None, is_lost: false });
        let partial = founded(copies(1), members(1..=2));
        let resized = partial.followed_by(members(1..=2)).unwrap().owned_by_all();
        assert!(partial.precedes(&resized) && resized.former_replicas() == copies(1));
        for (configuration, is_plain) in [
            (first, true),
            (second, true),
            (amended, false),
            (grouped, false),
            (ended, true),
            (resized, false),
        ] {
            let bytes = codec::encode(&configuration).unwrap();
            assert_eq!(codec::decode::<Plain>(&bytes).is_ok(), is_plain);
            assert_eq!(codec::decode::<Configuration>(&bytes).unwrap(), configuration);
            let json = serde_json::to_string(&configuration).unwrap();
            assert_eq!(serde_json::from_str::<Configuration>(&json).unwrap(), configuration);
        }
    }
}
