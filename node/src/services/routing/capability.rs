//! What a node can execute as a primary, which depends on the features that it was built with.

use serde::{Deserialize, Serialize};

/// Each capability includes the earlier ones. Among the candidates for a slot, a higher capability comes first,
/// so that the callers of all nodes can share one primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Capability {
    /// The list operations of the embedding API.
    Lists,
    /// Redis commands, except scripts.
    Commands,
    Scripts,
}

impl Capability {
    /// The capability of this build.
    pub(super) const OWN: Self = match (cfg!(feature = "scripts"), cfg!(feature = "redis")) {
        (true, _) => Self::Scripts,
        (false, true) => Self::Commands,
        (false, false) => Self::Lists,
    };
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::Capability::{self, Commands, Lists, Scripts};
    use crate::cluster::placement::testing::name;
    use crate::cluster::slot_set::SlotSet;
    use crate::services::routing::primaries::{Choice, Primaries, Surroundings};

    /// Runs an election among connected nodes, of which the one with the index `resigned` offers no slots.
    fn elect(capabilities: &[Capability], resigned: Option<usize>) -> Vec<Primaries> {
        let (now, count) = (Instant::now(), capabilities.len());
        let others = |me: usize| (0..count).filter(move |other| *other != me);
        let mut nodes = Vec::from_iter((0..count).map(|me| Primaries::new(name(me), capabilities[me])));
        for (me, node) in nodes.iter_mut().enumerate() {
            let connected = others(me).map(|other| (name(other), (0, now))).collect();
            let eligible = if resigned == Some(me) { SlotSet::none() } else { !&SlotSet::none() };
            node.handle_surroundings(Surroundings { connected, owners: None, eligible, writes: 0 }, now);
        }
        for me in (0..count).cycle().take(6 * count) {
            // A node that hears an offer before it has made its own syncs first.
            others(me).for_each(|other| nodes[me].handle_synced(&name(other)));
            nodes[me].poll_round();
            let mut kept = SlotSet::none();
            for other in others(me) {
                let candidacy = nodes[me].candidacy_for(&name(other));
                nodes[other].handle_candidacy(&name(me), (0, now), candidacy, now);
                let answer = nodes[other].candidacy_for(&name(me));
                kept = &kept | &answer.keeps;
                nodes[me].handle_candidacy(&name(other), (0, now), answer, now);
            }
            nodes[me].finish_round(Some(kept));
        }
        nodes
    }

    #[test]
    fn a_higher_capability_precedes_an_earlier_name() {
        for (capabilities, resigned, primary) in [
            ([Lists, Lists, Lists], None, 0),
            ([Lists, Commands, Commands], None, 1),
            ([Lists, Commands, Scripts], None, 2),
            ([Lists, Commands, Scripts], Some(2), 1),
        ] {
            for node in elect(&capabilities, resigned) {
                assert_eq!(node.primary_of_all(), Some(&name(primary)), "{capabilities:?}");
            }
        }
    }

    #[test]
    fn the_receiver_executes_what_the_primary_cannot() {
        let nodes = elect(&[Lists, Commands, Scripts], Some(2));
        assert_eq!(nodes[2].choose_for(0, Commands), Choice::Other(&name(1)));
        assert_eq!(nodes[2].choose_for(0, Scripts), Choice::Here);
    }
}
