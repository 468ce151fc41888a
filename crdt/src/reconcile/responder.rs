//! The responding side of a reconciliation.

use std::mem;

use super::message::{Detail, Reply, Request, Wanted};
use super::sample::Sample;
use super::sketch::{SUMS_PER_SURPLUS, Sketch, shared_sums};
use super::{Malformed, Replica};
use crate::merkle::{MerkleTree, Scan, locate, surplus};

/// Answers one request of an [`Initiator`](super::Initiator).
///
/// Call [`step`](Self::step) until it returns the response. Uses at most about 15 MB of memory.
pub struct Responder {
    slots: usize,
    work: Work,
}

/// The response to send to the initiator.
#[derive(Debug)]
pub struct Answer {
    /// The encoded response.
    pub bytes: Vec<u8>,
    /// Whether all slots are equal, which the response also reports to the initiator.
    pub equal: bool,
}

enum Work {
    Begin(Request),
    Sample(Compared, Scan<Sample>),
    Sketch(Compared, Scan<Sketch>),
    Done,
}

/// The result of comparing `count` groups.
struct Compared {
    count: usize,
    groups: Vec<usize>,
    rest: u64,
    keys: u64,
}

impl Responder {
    /// Decodes a request. `slots` are the slots that the initiator compares, in ascending order.
    pub fn new(slots: &[u16], request: &[u8]) -> Result<Self, Malformed> {
        Ok(Self { slots: slots.len(), work: Work::Begin(Request::decode(request, slots)?) })
    }

    /// Does at most a millisecond of work. The last step returns the response.
    pub fn step(&mut self, replica: &impl Replica) -> Option<Answer> {
        match mem::replace(&mut self.work, Work::Done) {
            Work::Begin(request) => return self.begin(replica, request),
            Work::Sample(compared, mut scan) => {
                if scan.step(replica) {
                    let detail = Detail::Sample { keys: compared.keys, bytes: scan.summary.into_bytes() };
                    return Some(compared.answer(detail));
                }
                self.work = Work::Sample(compared, scan);
            }
            Work::Sketch(compared, mut scan) => {
                if scan.step(replica) {
                    return Some(compared.answer(Detail::Sketch(scan.summary.into_sums())));
                }
                self.work = Work::Sketch(compared, scan);
            }
            Work::Done => {}
        }
        None
    }

    /// Compares the groups, and starts scanning the keys if the request needs that.
    fn begin(&mut self, replica: &impl Replica, request: Request) -> Option<Answer> {
        let Request { salt, slots, root, digests, wanted } = request;
        let salt = salt.into();
        let count = digests.all.len();
        let tree = MerkleTree::of(replica, &slots, count, salt);
        if tree.root_fingerprint() == root {
            return Some(Answer { bytes: Reply::Equal.encode(count), equal: slots.len() == self.slots });
        }
        let groups = tree.differing(&digests);
        let differing = groups.len();
        let compared = Compared { count, rest: tree.rest(&groups), keys: tree.keys(), groups };
        self.work = match wanted {
            // The threshold allows for one more differing group that a digest collision hides.
            Wanted::Groups if differing * 8 < count * 7 => return Some(compared.answer(Detail::None)),
            Wanted::Groups | Wanted::Sample => Work::Sample(compared, Sample::scan(&slots, salt)),
            Wanted::Keys => {
                let located = locate(&slots, count, |group| compared.groups.binary_search(&group).is_ok());
                // The slots that this request omits were already found to be equal.
                let surplus = surplus(differing, count * self.slots / slots.len());
                let shared = shared_sums(surplus, SUMS_PER_SURPLUS);
                Work::Sketch(compared, Scan::new(located, Sketch::new(differing, shared, salt)))
            }
            Wanted::AllKeys { sums } => {
                Work::Sketch(compared, Scan::new(locate(&slots, 1, |_| true), Sketch::new(0, sums, salt)))
            }
        };
        None
    }
}

impl Compared {
    fn answer(self, detail: Detail) -> Answer {
        let reply = Reply::Differing { groups: self.groups, rest: self.rest, detail };
        Answer { bytes: reply.encode(self.count), equal: false }
    }
}
