//! Decides whether a group that cannot commit may begin its next generation, and with which state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::configuration::GroupView;
use crate::cluster::placement::{Doubt, GroupRecord, HeritageId, LogPosition, Origin};

/// The report of a voter that has stopped a generation permanently.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sealed {
    pub(crate) last: Option<LogPosition>,
    /// The voter sets of the last membership in the log.
    pub(crate) sets: Vec<BTreeSet<u64>>,
    /// The latest state that the voter has, which may be from an earlier generation.
    pub(crate) heritage: Option<HeritageId>,
    /// How many recoveries of the cluster configuration there had been when the voter was first sealed.
    pub(crate) recoveries: u64,
}

/// The beginning of the next generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verdict {
    pub(crate) origin: Origin,
    pub(crate) is_complete: bool,
}

/// Returns whether the dead voters leave a set without a majority, so that waiting for a leader is pointless.
pub(crate) fn is_hopeless(record: &GroupRecord, view: &GroupView) -> bool {
    record.doubt != Doubt::None || record.sets().any(|set| has_half(&set, &view.dead))
}

/// Returns whether sealing `voters` stops the generation: all others are dead, or lack a majority.
pub(crate) fn suffice(record: &GroupRecord, view: &GroupView, voters: &BTreeSet<u64>) -> bool {
    let is_accounted_for = |voter: &u64| voters.contains(voter) || view.dead.contains(voter);
    record.sets().all(|set| set.iter().all(is_accounted_for))
        || record.doubt == Doubt::None && record.sets().all(|set| has_half(&set, voters))
}

/// Returns how the next generation begins, or `None` if more voters must be sealed first.
pub(crate) fn judge(
    record: &GroupRecord,
    view: &GroupView,
    reports: &BTreeMap<u64, Sealed>,
) -> Option<Verdict> {
    let sealed = BTreeSet::from_iter(reports.keys().copied());
    if !suffice(record, view, &sealed) {
        return None;
    }
    let is_record_current = match record.doubt {
        Doubt::None => true,
        // The missing amendment may be a voter change, which the best log then shows. It may also be a whole
        // generation, but only if a voter had been sealed for it.
        Doubt::Half => {
            let best = reports.values().max_by_key(|report| report.last);
            best.is_some_and(|best| best.sets.iter().all(|set| has_half(set, &sealed)))
                && reports.values().all(|report| report.recoveries >= view.recoveries)
        }
        Doubt::Minority => false,
    };
    let heritages =
        || reports.values().filter_map(|report| report.heritage).filter(|id| id.series == record.series);
    let best = heritages().max();
    // Half of every set overlaps each majority, so a sealed voter has every committed entry.
    let is_complete = is_record_current && record.sets().all(|set| has_half(&set, &sealed));
    let origin = match best {
        _ if !is_complete => None,
        Some(best) if best.generation == record.generation => Some(Origin::Inherited(best)),
        // This generation has committed nothing, so the next begins as it should have.
        _ => Some(record.origin)
            .filter(|origin| origin.heritage().is_none_or(|id| heritages().any(|held| held == id))),
    };
    Some(Verdict { is_complete: origin.is_some(), origin: origin.unwrap_or(Origin::Lost(best)) })
}

fn has_half(set: &BTreeSet<u64>, nodes: &BTreeSet<u64>) -> bool {
    2 * set.intersection(nodes).count() >= set.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_group::voters::tests::members;
    use crate::cluster::placement::Quiet;

    fn record(voters: &str) -> GroupRecord {
        GroupRecord::founded(9, Quiet::default(), members(voters))
    }

    fn dead(nodes: &[u64]) -> GroupView {
        GroupView { dead: nodes.iter().copied().collect(), ..GroupView::default() }
    }

    fn sealed(holder: u64, generation: u64, index: u64) -> (u64, Sealed) {
        let last = Some(LogPosition { term: 1, leader: 0, index });
        (
            holder,
            Sealed {
                last,
                heritage: Some(HeritageId { series: 9, generation, last, holder }),
                ..Sealed::default()
            },
        )
    }

    #[test]
    fn recovery_is_complete_with_half_of_every_set() {
        let reports = BTreeMap::from([sealed(0, 1, 5), sealed(1, 1, 7)]);
        let best = reports[&1].heritage;
        let origin =
            |record: &GroupRecord, view| judge(record, &view, &reports).map(|verdict| verdict.origin);
        assert_eq!(origin(&record("aaaa"), dead(&[])), best.map(Origin::Inherited));
        assert_eq!(origin(&record("aaaaa"), dead(&[2, 3])), None, "a silent voter may have more");
        assert_eq!(origin(&record("aaaaa"), dead(&[2, 3, 4])), Some(Origin::Lost(best)));
        let growing = record("aaaa").with_voters(members("aaaa"), Some(members("aaaaa")));
        assert_eq!(origin(&growing, dead(&[2, 3, 4])), Some(Origin::Lost(best)));
    }

    #[test]
    fn interrupted_recovery_is_repeated_from_the_same_state() {
        let reports = BTreeMap::from([sealed(0, 1, 5)]);
        let origin = Origin::Inherited(reports[&0].heritage.unwrap());
        let second = record("aa").recovered(10, origin, true, members("aa"));
        assert_eq!(judge(&second, &dead(&[1]), &reports), Some(Verdict { origin, is_complete: true }));
        let older = BTreeMap::from([sealed(1, 1, 4)]);
        let lost = Verdict { origin: Origin::Lost(older[&1].heritage), is_complete: false };
        assert_eq!(judge(&second, &dead(&[0]), &older), Some(lost));
    }

    #[test]
    fn record_that_dead_members_may_have_amended_is_not_trusted() {
        let (record, view) =
            (GroupRecord { doubt: Doubt::Half, ..record("aa") }, GroupView { recoveries: 1, ..dead(&[1]) });
        let is_complete = |record: &GroupRecord, report: Sealed| {
            judge(record, &view, &[(0, report)].into()).unwrap().is_complete
        };
        let report = Sealed { recoveries: 1, ..sealed(0, 1, 5).1 };
        assert!(is_complete(&record, report.clone()));
        assert!(!is_complete(&record, Sealed { recoveries: 0, ..report.clone() }));
        assert!(!is_complete(&record, Sealed { sets: vec![[0, 1, 2].into()], ..report.clone() }));
        assert!(!is_complete(&GroupRecord { doubt: Doubt::Minority, ..record }, report));
    }
}
