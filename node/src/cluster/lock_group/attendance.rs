//! Notices when voters go and return, so that each such change is logged once.

use std::collections::BTreeSet;

use rumour_transport::NodeId;

use crate::cluster::configuration::GroupView;
use crate::cluster::placement::GroupRecord;

/// The number of absent voters that are remembered. Some never return.
const ABSENT_LIMIT: usize = 256;

/// A change in one voter's attendance.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Unreachable(NodeId),
    /// The group has removed a voter that was reachable until then.
    Retired(NodeId),
    Returned(NodeId),
}

/// The voters as one node last saw them. It goes by names, because a restarted node is a new incarnation.
#[derive(Debug, Default)]
pub(crate) struct Attendance {
    present: BTreeSet<NodeId>,
    absent: BTreeSet<NodeId>,
}

impl Attendance {
    /// Returns the changes since the last call.
    pub(crate) fn update(&mut self, record: &GroupRecord, view: &GroupView) -> Vec<Change> {
        let is_live = |id: u64| view.present.contains(&id) && !view.dead.contains(&id);
        let present = record.voters.iter().filter(|voter| is_live(voter.incarnation));
        let present = BTreeSet::from_iter(present.map(|voter| voter.node.clone()));
        let returned = present.iter().filter(|node| self.absent.remove(*node));
        let mut changes = Vec::from_iter(returned.cloned().map(Change::Returned));
        for node in self.present.difference(&present) {
            if self.absent.len() >= ABSENT_LIMIT {
                self.absent.pop_first();
            }
            self.absent.insert(node.clone());
            changes.push(if record.voters.iter().any(|voter| voter.node == *node) {
                Change::Unreachable(node.clone())
            } else {
                Change::Retired(node.clone())
            });
        }
        self.present = present;
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::lock_group::voters::tests::members;
    use crate::cluster::placement::{Quiet, Share};

    #[test]
    fn voter_is_reported_once_when_it_goes_and_once_when_it_returns() {
        let (all, mut attendance) = (members("aaa"), Attendance::default());
        let mut update = |voters: &[Share], present: &[u64]| {
            let view = GroupView { present: present.iter().copied().collect(), ..GroupView::default() };
            attendance.update(&GroupRecord::founded(9, Quiet::default(), voters.to_vec()), &view)
        };
        let name = || all[2].node.clone();
        assert_eq!(update(&all, &[0, 1, 2]), []);
        assert_eq!(update(&all, &[0, 1]), [Change::Unreachable(name())]);
        assert_eq!(update(&all, &[0, 1]), []);
        assert_eq!(update(&all[..2], &[0, 1, 7]), []);
        let restarted = [&all[..2], &[Share { incarnation: 7, ..all[2].clone() }]].concat();
        assert_eq!(update(&restarted, &[0, 1, 7]), [Change::Returned(name())]);
        assert_eq!(update(&all[..2], &[0, 1, 7]), [Change::Retired(name())]);
    }
}
