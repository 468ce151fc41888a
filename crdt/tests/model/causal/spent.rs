//! Drops spent shares. The oracle has no shares, so these steps only spread removals that were made before.

use rumour_crdt::{Contents, Dot, Entry, Origin};

use super::oracle::{Change, Ids, Op, What};
use super::{State, World};

/// Returns the latest increment of each spent share.
fn spent_in(entry: &Entry) -> Vec<Dot> {
    let mut dots = Vec::new();
    for mut shares in entry.contents().into_iter().flat_map(Contents::spent_shares) {
        shares.retain(|last| {
            dots.push(last);
            true
        });
    }
    dots
}

impl World {
    /// Returns all increments of the share that contains this one.
    fn share_of(&self, increment: Dot) -> impl Iterator<Item = usize> {
        let birth = self.log.iter().filter(|op| op.stamp.dot() == increment).find_map(Op::birth);
        (0..self.log.len()).filter(move |id| self.log[*id].birth() == birth)
    }

    /// Ends a write by dropping its actor's shares. Returns the removal that its delta now also stands for.
    pub(super) fn drop_own_shares(
        &mut self,
        state: &mut State,
        origin: Origin,
        delta: &mut Contents,
    ) -> Option<usize> {
        let before = spent_in(&state.entry);
        state.entry.contents_mut()?.drop_own_shares(origin, Some(delta));
        let after = spent_in(&state.entry);
        let is_own = |last: &Dot| last.actor == origin.stamp.actor && last.seq > origin.unbroken_since;
        assert!(!after.iter().any(is_own), "{:?}", state.entry);

        let dropped = before.into_iter().filter(|last| !after.contains(last));
        // Only increments up to the dropped version may go.
        let increments = dropped.flat_map(|last| {
            let log = &self.log;
            self.share_of(last).filter(move |id| log[*id].stamp.seq <= last.seq)
        });
        let kills = Some(Ids::of(increments)).filter(|kills| *kills != Ids::default())?;
        self.count("shares dropped by their writer", true);
        let what = What::Contribution { kind: delta.kind(), change: Change::Kill(kills) };
        let id = self.record(Op { epoch: state.entry.stamp(), stamp: origin.stamp, what });
        state.ids.insert(id);
        Some(id)
    }

    /// Drops the shares that meet the conditions of [`Contents::drop_spent_shares`].
    pub(super) fn sweep(&mut self, at: usize) {
        let Some(mut state) = self.replicas[at].state.clone() else { return };
        let mut listed = Vec::from_iter(state.entry.contents().into_iter().flat_map(Contents::spent_shares));
        listed.retain_mut(|shares| {
            shares.retain(|last| self.is_final(last) && self.has_writes_until(&state, last))
        });
        let Some(contents) = state.entry.contents_mut().filter(|_| !listed.is_empty()) else { return };
        listed.iter().for_each(|shares| contents.drop_spent_shares(shares));
        self.count("shares swept", true);
        self.store(at, state);
        self.send_whole(at);
    }

    fn is_final(&self, last: Dot) -> bool {
        let writer = self.replicas.iter().find(|replica| replica.minter.actor() == last.actor);
        let has_stopped = writer.is_none_or(|writer| {
            writer.unbroken_since >= last.seq
                || writer.state.as_ref().is_some_and(|state| spent_in(&state.entry).contains(&last))
        });
        has_stopped && self.share_of(last).all(|id| self.log[id].stamp.seq <= last.seq)
    }

    fn has_writes_until(&self, state: &State, last: Dot) -> bool {
        let is_earlier = |dot: Dot| dot.actor == last.actor && dot.seq <= last.seq;
        (0..self.log.len()).all(|id| !is_earlier(self.log[id].stamp.dot()) || state.ids.contains(id))
    }
}
