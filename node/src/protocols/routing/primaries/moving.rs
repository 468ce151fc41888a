//! Moves the role of the primary at an operator's request.

use super::Primaries;

/// Why the role of the primary was not moved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MoveError {
    #[error("this node knows no primary: try a node that reaches a majority")]
    NoPrimary,
    #[error("no other member is ready and quick enough to take over: see `rumour status`")]
    NoCandidate,
    #[error("a handover is in progress: try again when it has ended")]
    InProgress,
    #[error("each slot has its own primary: use `--replicas all` for a single one")]
    SeparatePrimaries,
}

impl Primaries {
    /// Appoints the candidate that follows the primary by name, so that repeated moves reach every candidate.
    pub(crate) fn handle_move(&mut self) -> Result<(), MoveError> {
        if !self.has_one_primary() {
            return Err(MoveError::SeparatePrimaries);
        }
        let primary = self.first_candidate(0).ok_or(MoveError::NoPrimary)?;
        let has_claimed = self.candidacy_of(primary).is_none_or(|theirs| theirs.keeps.contains(0));
        if !has_claimed || self.primary_of_all().is_none() {
            return Err(MoveError::InProgress);
        }

        let slow = self.slow_members();
        let nodes = self.members.keys().chain([&self.me]);
        let candidates = nodes.filter(|node| self.could_succeed(node, primary) && !slow.contains(node));
        let successor = candidates.min_by_key(|node| (*node < primary, *node));
        let successor = successor.cloned().ok_or(MoveError::NoCandidate)?;
        let has_changed = self.appoint(successor, 1);
        self.decide(has_changed);
        Ok(())
    }
}
