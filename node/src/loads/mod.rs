//! Who may load a key from where its value comes from: one at a time, and what it loads goes to all who wait for it.
//!
//! Plain state. A node has two of these: one for the members of the cluster that load by its word, and one for its own callers, of whom one asks for all.

mod shown;
mod sources;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst, fence};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rumour_crdt::Stamp;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::invalidations::Basis;
pub(crate) use shown::{ShownKeys, Watching};
pub(crate) use sources::{Breaker, Sources};

/// Who loads says so in these intervals.
pub(crate) const RENEWED_EVERY: Duration = Duration::from_secs(3);
/// Who has not said so for so long does not load any more.
const RENEWED_WITHIN: Duration = Duration::from_secs(10);
/// How often it is looked for those.
const LOOKED_EVERY: Duration = Duration::from_secs(1);
/// Keys that are loaded at the same time at most, and keys of which it is remembered that there is nothing.
const KEYS_LIMIT: usize = 65_536;

/// What a load came to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Value(Bytes),
    /// It failed, or is still under way, and this is what the key held before.
    Stale(Bytes),
    /// There is nothing under the key.
    Nothing,
    /// It failed, for this reason.
    Failed(String),
    /// Nobody loads any more: ask again.
    Lost,
}

/// How what was loaded is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Keep {
    pub(crate) lifetime: Lifetime,
    pub(crate) basis: Basis,
}

impl From<Lifetime> for Keep {
    fn from(lifetime: Lifetime) -> Self {
        Self { lifetime, basis: Basis::default() }
    }
}

/// What became of a loaded value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kept {
    Yes,
    /// The load failed, and this is what the key held before.
    Stale(Bytes),
    /// Something later is there, or there is no room.
    No,
    /// It, or one of its tags, was invalidated while it was loaded: some of those who wait may have asked after that.
    Invalidated,
}

/// For how long that is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lifetime {
    /// As long as the key's namespace says.
    AsUsual,
    Millis(u64),
    /// Only those have it who wait for it.
    Not,
}

/// What becomes of somebody who wants to load a key.
#[derive(Debug)]
pub(crate) enum Turn {
    /// It is the one that loads, with this number.
    Loads(u64),
    /// Another one does.
    Waits(watch::Receiver<Option<Outcome>>),
    /// The value is here by now, or it is known that there is none.
    Ended(Outcome),
    /// It may soon: a value would not lie above the latest write for certain yet. Ask again after this.
    Later(Duration),
    /// So much is being loaded that this cannot be noted: load it all the same.
    Full,
}

/// What an asker knows of a key, and what it would take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Known {
    /// The latest write.
    pub(crate) write: Stamp,
    /// When that was, if the asker made it itself: another node whose clock is ahead may have stamped an earlier one with a later time.
    pub(crate) changed: Option<Instant>,
    /// Whether it takes an older value.
    pub(crate) stale: StaleUse,
    /// It has a value, of that write, and would load it anew.
    pub(crate) refreshes: bool,
}

impl Known {
    pub(crate) fn of(write: Stamp) -> Self {
        Self { write, changed: None, stale: StaleUse::Never, refreshes: false }
    }
}

/// Whether somebody who wants a value takes an older one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StaleUse {
    Never,
    /// If the source fails; it would rather wait for a load.
    Later,
    /// Also while another one loads.
    Now,
}

/// How a load begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Begun {
    /// The latest write of the key that is known by then.
    pub(crate) after: Stamp,
    /// What is loaded is written with this stamp. `None`: it would not lie above that write for certain, and is not kept.
    pub(crate) stamp: Option<Stamp>,
}

/// A load that has ended. What it [holds](Loads) is let go of when this is dropped.
pub(crate) struct Ended<H> {
    pub(crate) key: Bytes,
    pub(crate) begun: Begun,
    /// Whether the key has not changed since the load began.
    pub(crate) is_latest: bool,
    began: Instant,
    waiting: watch::Sender<Option<Outcome>>,
    _hold: H,
}

impl<H> Ended<H> {
    /// Tells those who wait.
    pub(crate) fn tell(&self, outcome: Outcome) {
        self.waiting.send_replace(Some(outcome));
    }
}

struct Load<H> {
    key: Bytes,
    /// The incarnation that loads.
    loader: u64,
    begun: Begun,
    is_latest: bool,
    began: Instant,
    renewed: Instant,
    waiting: watch::Sender<Option<Outcome>>,
    hold: H,
}

/// Loads under way. Each holds an `H` as long as it lasts.
pub(crate) struct Loads<H> {
    table: Mutex<Table<H>>,
    /// How many keys are noted: nothing needs to be looked up for others.
    noted: AtomicUsize,
}

/// A load has found that there is no value.
struct Nothing {
    /// Until when that is taken for true.
    until: Instant,
    /// The latest write that was known when the load began, and when that was.
    after: Stamp,
    began: Instant,
}

struct Table<H> {
    last: u64,
    loads: BTreeMap<u64, Load<H>>,
    /// The load of each key that has not changed since that began.
    latest: BTreeMap<Bytes, u64>,
    /// Keys without a value.
    nothing: BTreeMap<Bytes, Nothing>,
    /// When it was last looked for those that do not load any more.
    looked: Option<Instant>,
}

impl<H> Default for Loads<H> {
    fn default() -> Self {
        let (loads, latest, nothing) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self {
            table: Mutex::new(Table { last: 0, loads, latest, nothing, looked: None }),
            noted: AtomicUsize::new(0),
        }
    }
}

impl<H> Loads<H> {
    /// `loader` wants to load a key, of which it knows so much. `begin` is called if it may: it says how the load begins and gives what it
    /// holds, or what becomes of the asker instead. Whatever changes the key afterwards must be [told](Self::changed).
    pub(crate) fn ask(
        &self,
        key: &Bytes,
        loader: u64,
        known: Known,
        now: Instant,
        begin: impl FnOnce() -> Result<(Begun, H), Turn>,
    ) -> Turn {
        let mut table = self.table.lock();
        table.drop_silent(now);
        // The asker may know of a change that has not come here yet.
        table.changed(key, |after, began| {
            known.write > after || known.changed.is_some_and(|changed| changed >= began)
        });
        if table.nothing.get(key).is_some_and(|nothing| now < nothing.until) {
            return Turn::Ended(Outcome::Nothing);
        }
        if let Some(load) = table.latest.get(key).and_then(|number| table.loads.get(number)) {
            return Turn::Waits(load.waiting.subscribe());
        }
        if table.loads.len() >= KEYS_LIMIT {
            return Turn::Full;
        }
        // What changes the key from now on finds the note, and what changed it before `begin` sees.
        let number = table.last + 1;
        table.latest.insert(key.clone(), number);
        self.noted.store(table.noted() + 1, SeqCst);
        fence(SeqCst);
        let turn = match begin() {
            Ok((begun, hold)) => {
                table.last = number;
                let waiting = watch::channel(None).0;
                let load = Load {
                    key: key.clone(),
                    loader,
                    begun,
                    is_latest: true,
                    began: now,
                    renewed: now,
                    waiting,
                    hold,
                };
                table.loads.insert(number, load);
                Turn::Loads(number)
            }
            Err(turn) => {
                table.latest.remove(key);
                turn
            }
        };
        self.noted.store(table.noted(), SeqCst);
        turn
    }

    /// Says which write of the key is the latest that is known by now: a load can say so later than it begins. Gives it.
    pub(crate) fn begins_after(&self, number: u64, newest: impl FnOnce() -> Stamp) -> Stamp {
        let mut table = self.table.lock();
        // What is written from now on is told of once this is unlocked.
        let after = newest();
        table.loads.get_mut(&number).into_iter().for_each(|load| load.begun.after = after);
        after
    }

    /// Who loads still does. Gives whether that is noted.
    pub(crate) fn renew(&self, number: u64, loader: u64, now: Instant) -> bool {
        let mut table = self.table.lock();
        let load = table.loads.get_mut(&number).filter(|load| load.loader == loader);
        load.map(|load| load.renewed = now).is_some()
    }

    /// A load has ended. `nothing_until`: it found nothing, and that is to be taken for true until then unless the key has changed.
    pub(crate) fn end(&self, number: u64, loader: u64, nothing_until: Option<Instant>) -> Option<Ended<H>> {
        let mut table = self.table.lock();
        if table.loads.get(&number)?.loader != loader {
            return None;
        }
        let ended = table.end(number)?;
        if let Some(until) = nothing_until.filter(|_| ended.is_latest) {
            if table.nothing.len() >= KEYS_LIMIT {
                table.nothing.pop_first();
            }
            let nothing = Nothing { until, after: ended.begun.after, began: ended.began };
            table.nothing.insert(ended.key.clone(), nothing);
        }
        self.noted.store(table.noted(), SeqCst);
        Some(ended)
    }

    /// A key was changed, and `newest` is its latest write: who asks from now on must not get what was loaded before.
    pub(crate) fn changed(&self, key: &[u8], newest: Stamp) {
        // The change is done before this looks, as whoever begins a load notes that before it looks at the key.
        fence(SeqCst);
        if self.noted.load(SeqCst) > 0 {
            self.table.lock().changed(key, |after, _| newest > after);
        }
    }

    /// All keys were.
    pub(crate) fn all_changed(&self) {
        let mut table = self.table.lock();
        table.latest.clear();
        table.nothing.clear();
        table.loads.values_mut().for_each(|load| load.is_latest = false);
    }

    /// Forgets who has not said for long that it still loads.
    pub(crate) fn drop_silent(&self, now: Instant) {
        if self.noted.load(SeqCst) > 0 {
            let mut table = self.table.lock();
            table.drop_silent(now);
            self.noted.store(table.noted(), SeqCst);
        }
    }

    /// An incarnation is gone, and what it loaded with it.
    pub(crate) fn gone(&self, loader: u64) {
        let mut table = self.table.lock();
        table.end_all(|load| load.loader == loader);
        self.noted.store(table.noted(), SeqCst);
    }
}

impl<H> Table<H> {
    fn noted(&self) -> usize {
        self.loads.len() + self.nothing.len()
    }

    /// A key was changed: what began before goes, as told by the latest write that was known then and by the time.
    fn changed(&mut self, key: &[u8], began_before: impl Fn(Stamp, Instant) -> bool) {
        if self.nothing.get(key).is_some_and(|nothing| began_before(nothing.after, nothing.began)) {
            self.nothing.remove(key);
        }
        if let Some(number) = self.latest.get(key)
            && let Some(load) = self.loads.get_mut(number)
            && began_before(load.begun.after, load.began)
        {
            load.is_latest = false;
            self.latest.remove(key);
        }
    }

    fn end(&mut self, number: u64) -> Option<Ended<H>> {
        let Load { key, begun, is_latest, began, waiting, hold, .. } = self.loads.remove(&number)?;
        if is_latest {
            self.latest.remove(&key);
        }
        Some(Ended { key, begun, is_latest, began, waiting, _hold: hold })
    }

    fn end_all(&mut self, which: impl Fn(&Load<H>) -> bool) {
        let numbers: Vec<u64> =
            self.loads.iter().filter(|(_, load)| which(load)).map(|(number, _)| *number).collect();
        numbers.into_iter().filter_map(|number| self.end(number)).for_each(|ended| ended.tell(Outcome::Lost));
    }

    fn drop_silent(&mut self, now: Instant) {
        if self.looked.is_some_and(|looked| now.saturating_duration_since(looked) < LOOKED_EVERY) {
            return;
        }
        self.looked = Some(now);
        self.end_all(|load| now.saturating_duration_since(load.renewed) > RENEWED_WITHIN);
        self.nothing.retain(|_, nothing| now < nothing.until);
    }
}

#[cfg(test)]
mod tests;
