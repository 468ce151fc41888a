//! The names under which the receipts of a node's jobs are kept.
//!
//! A job holds a *lane* until its outcome is known, and an owner keeps only the latest receipt of each lane. Owners
//! therefore keep as many receipts as there were jobs in flight, however many connections have sent them.

use rumour_crdt::Hlc;
use serde::{Deserialize, Serialize};

use crate::base::lock_order::Mutex;

/// Identifies one attempt to have a job executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobId {
    /// The incarnation of the client's node.
    pub(super) sender: u64,
    pub(super) lane: u32,
    /// Orders the jobs of a lane.
    pub(super) number: u64,
}

/// A guard that keeps other jobs off a job's lane.
pub(crate) struct LaneGuard<'a> {
    pub(crate) id: JobId,
    /// A time before the job was sent.
    pub(super) sent: Hlc,
    lanes: &'a Lanes,
}

#[derive(Default)]
pub(super) struct Lanes(Mutex<FreeLanes>);

#[derive(Default)]
struct FreeLanes {
    /// Each lane that no job holds, with the number of its latest job.
    free: Vec<(u32, u64)>,
    created: u32,
}

impl Lanes {
    pub(super) fn take(&self, sender: u64, sent: Hlc) -> LaneGuard<'_> {
        let FreeLanes { free, created } = &mut *self.0.lock();
        let (lane, latest) = free.pop().unwrap_or_else(|| {
            *created += 1;
            (*created, 0)
        });
        LaneGuard { id: JobId { sender, lane, number: latest + 1 }, sent, lanes: self }
    }
}

impl Drop for LaneGuard<'_> {
    fn drop(&mut self) {
        self.lanes.0.lock().free.push((self.id.lane, self.id.number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lane_is_reused_with_a_higher_number_once_its_job_has_ended() {
        let lanes = Lanes::default();
        let (first, second) = (lanes.take(7, Hlc::ZERO), lanes.take(7, Hlc::ZERO));
        let ended = first.id;
        assert_ne!(ended.lane, second.id.lane);
        drop(first);
        assert_eq!(lanes.take(7, Hlc::ZERO).id, JobId { number: ended.number + 1, ..ended });
    }
}
