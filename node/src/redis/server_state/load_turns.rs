//! Clients that load a key for all who ask, by the tokens that they were given.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::engine::LoadTurn;

/// Clients that load at the same time at most. Further ones are given no token, and what they load is not kept.
const TURNS_LIMIT: usize = 10_000;

/// The turns that clients have. One that is not used in time, or whose connection is closed, ends.
#[derive(Debug, Default)]
pub(crate) struct LoadTurns(Mutex<BTreeMap<u64, (u64, Box<LoadTurn>)>>);

impl LoadTurns {
    /// Gives a client the token for its turn, which nobody can guess. `None`: there are too many.
    pub(crate) fn give(&self, client: u64, token: u64, turn: Box<LoadTurn>) -> Option<String> {
        let mut turns = self.0.lock();
        if turns.len() >= TURNS_LIMIT || turns.contains_key(&token) {
            return None;
        }
        turns.insert(token, (client, turn));
        Some(format!("{token:016x}"))
    }

    /// Takes the turn back that a token stands for, if it is about this key. Connections of one client may share it.
    pub(crate) fn take(&self, token: &[u8], key: &[u8]) -> Option<Box<LoadTurn>> {
        let token = number(token)?;
        let mut turns = self.0.lock();
        let is_it = turns.get(&token).is_some_and(|(_, turn)| turn.key() == key);
        is_it.then(|| turns.remove(&token)).flatten().map(|(_, turn)| turn)
    }

    /// When that began.
    pub(crate) fn began(&self, token: &[u8], key: &[u8]) -> Option<Instant> {
        let (token, turns) = (number(token)?, self.0.lock());
        turns.get(&token).filter(|(_, turn)| turn.key() == key).map(|(_, turn)| turn.began())
    }

    /// Ends the turns whose time is up.
    pub(crate) fn drop_late(&self) {
        let late: Vec<_> = self.0.lock().extract_if(.., |_, (_, turn)| turn.time_left().is_zero()).collect();
        drop(late);
    }

    /// A connection is closed, and the turns that it was given end.
    pub(crate) fn closed(&self, client: u64) {
        let gone: Vec<_> = self.0.lock().extract_if(.., |_, (owner, _)| *owner == client).collect();
        // Others are told while nothing is locked.
        drop(gone);
    }
}

/// What a token says.
fn number(token: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(token).ok()?, 16).ok()
}
