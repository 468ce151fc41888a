//! The leader's duties: importing the state, ending leases, and changing the voters.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::raft::Voter;
use super::{ASK_TIMEOUT, LockService, PATIENCE, TICK};
use crate::cluster::configuration::GroupView;
use crate::cluster::lock_group::command::Command;
use crate::cluster::lock_group::voters::{self, Followers, Step};
use crate::cluster::placement::{Doubt, GroupRecord, incarnations};

impl LockService {
    /// Takes the next step of a leader, if this node is one. A step that fails is repeated at a later tick.
    pub(super) async fn lead(&self, record: &GroupRecord, voter: &Voter) {
        if !voter.leads() {
            return;
        }
        if voter.has_state() {
            _ = timeout(PATIENCE, self.steer(record, voter)).await;
        } else {
            while self.import_part(record, voter).await.is_some() {}
        }
    }

    /// Commits the next part of the generation's first state. Returns `None` if it has not done so.
    async fn import_part(&self, record: &GroupRecord, leader: &Voter) -> Option<()> {
        let index =
            leader.machine(|machine, _| machine.state().is_none().then(|| machine.imported_parts()))?;
        let (part, count) = match record.origin.heritage() {
            None => (Bytes::new(), 1),
            Some(id) => {
                let seat = self.seat.lock();
                let (_, image) = seat.heritage.as_ref().filter(|(held, _)| *held == id)?;
                (image.parts.get(index)?.clone(), image.parts.len())
            }
        };
        let import = Command::Import { origin: record.origin, index, count, part };
        self.progress.during(leader.write(import)).await.ok()?;
        self.progress.note();
        Some(())
    }

    async fn steer(&self, record: &GroupRecord, leader: &Voter) -> Option<()> {
        let view = self.view();
        let followers = self.followers(record, &view, leader);
        let in_all_sets =
            record.voters.iter().filter(|voter| record.sets().all(|set| set.contains(&voter.incarnation)));
        if let Some(successor) = voters::successor(&view, &Vec::from_iter(in_all_sets.cloned()), &followers) {
            leader.transfer_leadership(successor).await;
            return Some(());
        }
        (view.can_amend && record.doubt == Doubt::None).then_some(())?;
        // A change is recorded before it is made, so that the record names every set that can be in effect.
        let amended = if let Some(next) = &record.next {
            leader.change_voters(record.revision, incarnations(next)).await?;
            record.with_voters(next.clone(), None)
        } else {
            // Otherwise this node's record is outdated.
            leader.has_voters(&incarnations(&record.voters)).then_some(())?;
            match voters::plan(&view, &record.voters, &followers) {
                Step::Change(next) => record.with_voters(record.voters.clone(), Some(next)),
                Step::Teach(learners) => return leader.teach(&learners).await,
            }
        };
        self.amend(Some(record), Some(amended));
        Some(())
    }

    fn followers(&self, record: &GroupRecord, view: &GroupView, leader: &Voter) -> Followers {
        let faulty = self.peers.replica.clock.offs().into_iter().filter(|clock| clock.faulty);
        let faulty =
            Vec::from_iter(faulty.map(|clock| clock.node.unwrap_or_else(|| self.peers.me.node.clone())));
        let with_faulty_clocks = record.voters.iter().filter(|voter| faulty.contains(&voter.node));
        let mut retiring = self.retiring.lock();
        retiring.retain(|node| *node == view.me || view.is_member(*node));
        Followers {
            current: leader.current_nodes(),
            retiring: retiring.clone(),
            with_faulty_clocks: with_faulty_clocks.map(|voter| voter.incarnation).collect(),
        }
    }

    /// Ends leases on time while this node leads, until its Raft node stops. This is a task of its own, because
    /// a change of the voters can take seconds.
    pub(super) async fn lease_loop(self: Arc<Self>, voter: Arc<Voter>) {
        let work = async {
            loop {
                let mut pause = TICK;
                if voter.leads() && voter.has_state() {
                    self.progress.note();
                    self.expire_leases(&voter).await;
                    let due_ms = voter.machine(|machine, now_ms| {
                        Some(machine.state()?.next_due_ms()?.saturating_sub(now_ms))
                    });
                    pause = due_ms.map_or(TICK, |due_ms| Duration::from_millis(due_ms.max(1)).min(TICK));
                }
                voter.limit_log().await;
                sleep(pause).await;
            }
        };
        voter.stop.run_until_cancelled(work).await;
    }

    pub(super) async fn expire_leases(&self, leader: &Voter) {
        let leases = leader.machine(|machine, now_ms| Some(machine.state()?.due_leases(now_ms)));
        if let Some(leases) = leases.filter(|leases| !leases.is_empty()) {
            // Leases that are still due are proposed again.
            let _ =
                timeout(ASK_TIMEOUT, leader.write(Command::Expire { leases, now_us: self.now_us() })).await;
        }
    }
}
