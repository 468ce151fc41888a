//! Keeps a voter's timers close to those of the others, so that a lease does not grow when the leader changes.
//!
//! Each voter also purges the first entry of its log. A new voter therefore gets a snapshot, which has the remaining
//! times.

use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::messages::{Ask, Reply};
use super::raft::Voter;
use super::{ASK_TIMEOUT, LockService, TICK, Target};
use crate::cluster::lock_group::LeaseRange;

impl LockService {
    /// Compares each new timer once, until the Raft node stops.
    pub(super) async fn timer_loop(self: Arc<Self>, voter: Arc<Voter>) {
        let work = async {
            let mut has_taken_over = false;
            loop {
                self.compare_timers(&voter, &mut has_taken_over).await;
                sleep(TICK).await;
            }
        };
        voter.stop.run_until_cancelled(work).await;
    }

    /// A follower asks the leader. A new leader asks all voters once, because it may have caught up just before
    /// its election. Returns `None` if nothing was compared.
    async fn compare_timers(self: &Arc<Self>, voter: &Voter, has_taken_over: &mut bool) -> Option<()> {
        let leader = voter.leader().filter(|_| voter.has_state());
        let leads = leader == Some(self.me());
        let takes_over = leads && !*has_taken_over;
        if takes_over {
            // This also waits until the entries of earlier leaders are applied.
            (voter.leads() && voter.confirm_leadership().await).then_some(())?;
        }
        *has_taken_over = leads;
        let range = voter.machine(|machine, _| machine.state()?.uncompared())?;
        if takes_over {
            let record = self.record()?;
            let others = record.all_voters().map(|other| other.incarnation).filter(|node| *node != self.me());
            join_all(Vec::from_iter(others.map(|node| self.learn_timers(voter, node, range)))).await;
        } else if !leads {
            self.learn_timers(voter, leader?, range).await?;
        }
        voter.change_timers(|state, _| state.mark_compared(range))
    }

    /// Adopts the timers of `node` where they end earlier. Returns `None` unless it has answered for all of them.
    async fn learn_timers(self: &Arc<Self>, voter: &Voter, node: u64, range: LeaseRange) -> Option<()> {
        let from = Target::voter(voter.group, node);
        let mut rest = Some(range);
        while let Some(range) = rest {
            let Ok(Reply::Timers(readings)) = self.call(from, Ask::Timers(range), ASK_TIMEOUT).await else {
                return None;
            };
            voter.change_timers(|state, now_ms| state.adopt(&readings, now_ms))?;
            rest = readings.rest_of(range);
        }
        Some(())
    }
}
