//! The requesting side of a reconciliation.

use std::collections::VecDeque;

use super::message::{Detail, Reply, Request, Wanted};
use super::sample::Sample;
use super::sketch::{Decoded, Peeling, SUMS_PER_KEY, Sketch, Sum, shared_sums};
use super::{Malformed, Position, Replica};
use crate::merkle::{MerkleTree, Scan, choose, group_range, locate, mix, surplus};

/// Number of slot groups that the first request compares.
const FIRST_GROUPS: usize = 16;
/// Number of groups per expected difference, chosen so that few unchanged keys are scanned.
const GROUPS_PER_DIFFERENCE: f64 = 6.0;
/// Maximum number of slots per group, which also limits how many unchanged keys are scanned.
const SLOTS_PER_GROUP: usize = 64;
/// Maximum number of differences per request. A sketch for this number takes 6 MB.
const DIFFERENCES_LIMIT: f64 = 170_000.0;
/// Maximum number of attempts to find the differences in a slot.
const TRIES: u32 = 4;

/// Sends requests to another node until it has found the keys that differ.
///
/// Call [`step`](Self::step) until it returns [`Done`](Step::Done), and pass each response to
/// [`answer`](Self::answer).
pub struct Initiator {
    slots: Vec<u16>,
    salt: u64,
    tasks: VecDeque<Task>,
    asked: Option<Asked>,
    work: Option<Work>,
    to_list: Vec<u16>,
    /// The keys of the latest [`Step::Found`].
    decoded: Decoded,
}

/// The result of one step, which tells the caller what to do next.
#[derive(Debug)]
pub enum Step {
    /// The step did at most a millisecond of work and more remains. Yield to other tasks, then step again.
    Working,
    /// Send this request and pass in the response before the next step. Otherwise the request is repeated.
    Ask(Vec<u8>),
    /// These keys differ. It is unknown which side has the later version, so exchange
    /// and merge the entries in both directions, preferably before the next step. A key may be reported again
    /// while it still differs.
    Found(Vec<Position>),
    /// The comparison is complete.
    Done,
}

/// Slots that may differ.
struct Task {
    slots: Vec<u16>,
    tries: u32,
    aim: TaskGoal,
}

#[derive(Clone, Copy)]
enum TaskGoal {
    /// Find the groups that contain differences.
    Groups,
    /// Estimate the number of differences, after there were too many to decode.
    Amount,
    /// Find the differing groups and their differing keys, of which about `expected` exist.
    Keys { expected: f64 },
    /// Find the differing keys without narrowing down the groups.
    AllKeys { expected: f64 },
}

/// The request in flight, and the local tree at the time it was made.
struct Asked {
    task: Task,
    wanted: Wanted,
    salt: u64,
    tree: MerkleTree,
}

/// The processing of a response that is in progress.
enum Work {
    /// Building a local sample to compare with that of the peer, which has `keys` keys.
    Sample { task: Task, narrowed: Task, scan: Scan<Sample>, theirs: Vec<u8>, keys: u64 },
    /// Building a local sketch to subtract from that of the peer.
    Sketch { tries: u32, scan: Scan<Sketch>, theirs: Vec<Sum> },
    /// Decoding the keys from the difference of the two sketches.
    Peeling { tries: u32, peeling: Peeling },
}

impl Initiator {
    /// Starts a comparison of `slots`, which must be in ascending order. `salt` should be random, so that a
    /// hash collision does not recur in later comparisons.
    pub fn new(slots: Vec<u16>, salt: u64) -> Self {
        let tasks = VecDeque::new();
        let mut initiator = Self {
            slots,
            salt,
            tasks,
            asked: None,
            work: None,
            to_list: Vec::new(),
            decoded: Decoded::default(),
        };
        initiator.push(Task { slots: initiator.slots.clone(), tries: 0, aim: TaskGoal::Groups });
        initiator
    }

    /// Advances the comparison and returns what the caller should do next.
    pub fn step(&mut self, replica: &impl Replica) -> Step {
        match self.work.take() {
            None => return self.ask(replica).map_or(Step::Done, Step::Ask),
            Some(Work::Sample { task, narrowed, mut scan, theirs, keys }) => {
                if scan.step(replica) {
                    let expected = scan.summary.differences(&theirs, task.slots.len());
                    self.go_on(task, narrowed, expected, keys);
                } else {
                    self.work = Some(Work::Sample { task, narrowed, scan, theirs, keys });
                }
            }
            Some(Work::Sketch { tries, mut scan, theirs }) => {
                self.work = Some(if scan.step(replica) {
                    Work::Peeling { tries, peeling: Peeling::new(scan, &theirs) }
                } else {
                    Work::Sketch { tries, scan, theirs }
                });
            }
            Some(Work::Peeling { tries, mut peeling }) => {
                if peeling.step() {
                    let (decoded, open) = peeling.end();
                    let found = decoded.positions();
                    self.decoded = decoded;
                    self.push(Task { slots: open, tries: tries + 1, aim: TaskGoal::Amount });
                    return if found.is_empty() { Step::Working } else { Step::Found(found) };
                }
                self.work = Some(Work::Peeling { tries, peeling });
            }
        }
        Step::Working
    }

    /// Handles the response to the last request. After a malformed response the request is repeated.
    pub fn answer(&mut self, answer: &[u8]) -> Result<(), Malformed> {
        let Some(asked) = self.asked.take() else { return Err(Malformed("is a response without a request")) };
        let reply = match Reply::decode(answer, asked.tree.group_count(), asked.wanted) {
            Ok(reply) => reply,
            Err(error) => {
                self.asked = Some(asked);
                return Err(error);
            }
        };
        if let Reply::Differing { groups, rest, detail } = reply {
            // A digest collision may hide a differing group.
            let is_hidden = asked.tree.rest(&groups) != rest;
            match detail {
                Detail::None => {
                    let narrowed = asked.narrowed(&groups, is_hidden);
                    self.push(narrowed);
                }
                Detail::Sample { keys, bytes: theirs } => {
                    let narrowed = asked.narrowed(&groups, is_hidden);
                    let scan = Sample::scan(&asked.task.slots, asked.salt);
                    self.work = Some(Work::Sample { task: asked.task, narrowed, scan, theirs, keys });
                }
                Detail::Sketch(theirs) => self.begin_sketch(asked, &groups, is_hidden, theirs),
            }
        }
        Ok(())
    }

    /// Returns whether the peer lacks a key of the latest [`Step::Found`], given the key's local version. Returns
    /// `false` if that version has changed since the comparison read it.
    pub fn is_only_local(&self, at: Position, version: u64) -> bool {
        self.decoded.is_only_local(at, version)
    }

    /// Returns the slots, in ascending order, whose keys should be listed and compared in full, because too
    /// many of them differ or they keep changing.
    ///
    /// The list is complete once the comparison is done. By then every differing key in the other slots has
    /// been found, unless it changed after the comparison began.
    pub fn to_list(&self) -> &[u16] {
        &self.to_list
    }

    /// Returns the next request, if any.
    fn ask(&mut self, replica: &impl Replica) -> Option<Vec<u8>> {
        let unanswered = self.asked.take().map(|asked| asked.task);
        let task = unanswered.or_else(|| self.tasks.pop_front())?;
        self.salt = mix(self.salt.wrapping_add(1));
        // The salt is sent with every request, and 32 random bits are enough.
        let salt = self.salt as u32;
        let (count, wanted) = match task.aim {
            TaskGoal::Groups => (FIRST_GROUPS.min(task.slots.len()), Wanted::Groups),
            TaskGoal::Amount => (1, Wanted::Sample),
            TaskGoal::Keys { expected } => {
                let groups = (expected * GROUPS_PER_DIFFERENCE) as usize;
                let groups = groups.max(task.slots.len() / SLOTS_PER_GROUP).clamp(1, task.slots.len());
                (groups, Wanted::Keys)
            }
            TaskGoal::AllKeys { expected } => {
                (0, Wanted::AllKeys { sums: shared_sums(expected, SUMS_PER_KEY) })
            }
        };
        let tree = MerkleTree::of(replica, &task.slots, count, salt.into());
        // A digest collision costs two round trips. It gets likelier as more groups differ, so the digests
        // get longer.
        let differing = if let TaskGoal::Keys { expected } = task.aim { expected } else { 1.0 };
        let digests = tree.digests(9 + (differing.max(1.0) as u64).ilog2() + 4 * task.tries);
        let slots = task.slots.clone();
        let root = tree.root_fingerprint();
        self.asked = Some(Asked { task, wanted, salt: salt.into(), tree });
        Some(Request { salt, slots, root, digests, wanted }.encode(&self.slots))
    }

    /// Starts the local sketch of the same keys. If a digest collision hid a difference, also queues the
    /// seemingly equal groups for another comparison.
    fn begin_sketch(
        &mut self,
        Asked { task, salt, tree, .. }: Asked,
        differing: &[usize],
        is_hidden: bool,
        theirs: Vec<Sum>,
    ) {
        let Task { slots, tries, .. } = task;
        let count = tree.group_count();
        let own = differing.len();
        let is_differing = |group| differing.binary_search(&group).is_ok();
        let located = locate(&slots, count.max(1), |group| count == 0 || is_differing(group));
        let scan = Scan::new(located, Sketch::new(own, theirs.len() - own, salt));
        self.work = Some(Work::Sketch { tries, scan, theirs });
        if is_hidden {
            let slots = choose(&slots, count, |group| !is_differing(group));
            self.push(Task { slots, tries: tries + 1, aim: TaskGoal::Groups });
        }
    }

    /// Chooses the next task from the number of differing keys that a sample has estimated.
    fn go_on(&mut self, task: Task, mut narrowed: Task, expected: f64, keys: u64) {
        // With this many differences, a list of the keys is shorter than a sketch.
        if expected * 2.0 >= keys as f64 {
            self.leave(task.slots);
        } else if expected > task.slots.len() as f64 || matches!(task.aim, TaskGoal::Amount) {
            self.push_all_keys(task, expected);
        } else if let TaskGoal::Keys { expected: least } = narrowed.aim {
            narrowed.aim = TaskGoal::Keys { expected: expected.max(least) };
            self.push(narrowed);
        }
    }

    /// Queues as many requests as are needed to find all differing keys.
    fn push_all_keys(&mut self, Task { slots, tries, .. }: Task, expected: f64) {
        // An earlier attempt may have failed because more keys differ than estimated.
        let expected = expected * (1.0 + f64::from(tries) / 2.0);
        let count = (expected / DIFFERENCES_LIMIT).ceil().max(1.0) as usize;
        if count > slots.len() {
            return self.leave(slots);
        }
        for index in 0..count {
            let slots = slots[group_range(slots.len(), count, index)].to_vec();
            self.push(Task { slots, tries, aim: TaskGoal::AllKeys { expected: expected / count as f64 } });
        }
    }

    fn push(&mut self, task: Task) {
        if task.tries >= TRIES {
            self.leave(task.slots);
        } else if !task.slots.is_empty() {
            self.tasks.push_back(task);
        }
    }

    /// Marks these slots to be listed in full.
    fn leave(&mut self, slots: Vec<u16>) {
        self.to_list.extend(slots);
        self.to_list.sort_unstable();
    }
}

impl Asked {
    /// Returns the task that finds the differing keys in these groups, or in all groups if a collision hid a
    /// difference.
    fn narrowed(&self, differing: &[usize], is_hidden: bool) -> Task {
        let count = self.tree.group_count();
        let is_chosen = |group| is_hidden || differing.binary_search(&group).is_ok();
        let expected = differing.len() as f64 + surplus(differing.len(), count);
        let slots = choose(&self.task.slots, count, is_chosen);
        Task { slots, tries: self.task.tries, aim: TaskGoal::Keys { expected } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::message::SUMS_LIMIT;

    #[test]
    fn largest_requested_sketch_fits_responder_limit() {
        assert!(shared_sums(DIFFERENCES_LIMIT, SUMS_PER_KEY) <= SUMS_LIMIT);
    }
}
