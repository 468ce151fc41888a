//! The load leases of clients that load a key on behalf of all readers, indexed by token.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::base::lock_order::Mutex;
use crate::engine::LoadTurn;

/// The maximum number of concurrent client loads. Further clients get no token, and their results are not
/// cached.
const LOAD_LEASES_LIMIT: usize = 10_000;

/// The load turns that clients hold. A turn ends if it times out or its connection closes.
#[derive(Debug, Default)]
pub(crate) struct ClientLoadLeases(Mutex<BTreeMap<u64, (u64, Box<LoadTurn>)>>);

impl ClientLoadLeases {
    /// Registers a client's turn under the unguessable `token`, and returns the token as text. Returns `None`
    /// if there are too many turns or the token is in use.
    pub(crate) fn give(&self, client: u64, token: u64, turn: Box<LoadTurn>) -> Option<String> {
        let mut turns = self.0.lock();
        if turns.len() >= LOAD_LEASES_LIMIT || turns.contains_key(&token) {
            return None;
        }
        turns.insert(token, (client, turn));
        Some(format!("{token:016x}"))
    }

    /// Removes and returns the turn for `token` if it is for `key`. Any connection of a client may present
    /// the token.
    pub(crate) fn take(&self, token: &[u8], key: &[u8]) -> Option<Box<LoadTurn>> {
        let token = number(token)?;
        let mut turns = self.0.lock();
        let is_it = turns.get(&token).is_some_and(|(_, turn)| turn.key() == key);
        is_it.then(|| turns.remove(&token)).flatten().map(|(_, turn)| turn)
    }

    /// Returns when the turn for `token` began, if it is for `key`.
    pub(crate) fn began(&self, token: &[u8], key: &[u8]) -> Option<Instant> {
        let token = number(token)?;
        let turns = self.0.lock();
        turns.get(&token).filter(|(_, turn)| turn.key() == key).map(|(_, turn)| turn.began())
    }

    /// Ends the turns that have timed out.
    pub(crate) fn drop_expired(&self) {
        let late: Vec<_> = self.0.lock().extract_if(.., |_, (_, turn)| turn.time_left().is_zero()).collect();
        drop(late);
    }

    /// Ends the turns of a connection that has closed.
    pub(crate) fn closed(&self, client: u64) {
        let gone: Vec<_> = self.0.lock().extract_if(.., |_, (owner, _)| *owner == client).collect();
        // Dropping a turn notifies its waiters, so drop the turns after the lock is released.
        drop(gone);
    }
}

/// Parses a hexadecimal token.
fn number(token: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(token).ok()?, 16).ok()
}
