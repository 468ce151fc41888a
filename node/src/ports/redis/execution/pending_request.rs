//! Requests whose keys are not on this node. Decides which keys to fetch, and which following requests share
//! the fetch.

use std::iter;

use bytes::Bytes;
use smallvec::SmallVec;

use super::fetched_keys::FetchedKeys;
use super::inbound::{Request, barrier_of};
use super::strong::{is_strong, is_strong_transaction};
use super::transaction::TransactionState;
use crate::base::consistency::Consistency;
use crate::cluster::slot::slot_of;
use crate::engine::{Access, Engine, Intent};
use crate::ports::redis::command::{Command, Control, Keys, flag};
use crate::ports::redis::command_table::COMMANDS;
use crate::ports::redis::protocol::{Args, OwnedArgs};
use crate::ports::redis::session::Session;
use crate::replica::error::CacheError;

/// The keys of a request. Most requests have one.
type KeyList<'a> = SmallVec<&'a [u8], 4>;

/// Copies of keys in one buffer.
#[derive(Debug, Default)]
struct PackedKeys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl PackedKeys {
    fn add(&mut self, keys: &[&[u8]]) {
        if self.ends.is_empty() {
            // Most fetches are for a pipeline of short keys.
            self.bytes.reserve(512);
            self.ends.reserve(16);
        }
        for key in keys {
            self.bytes.extend_from_slice(key);
            self.ends.push(self.bytes.len());
        }
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }
}

/// The state of a fetch that is only for small keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SizeCheck {
    /// Keys of any size are fetched.
    Skipped,
    Due,
    /// Some key is large, and was not fetched.
    Failed,
}

/// A request that is executed once its keys have been fetched.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) args: OwnedArgs,
    keys: PackedKeys,
    pub(crate) size: SizeCheck,
    intent: Intent,
    /// The consistency level, which sets how many owners are asked.
    level: Consistency,
    /// The keys that the result of a write depends on.
    pub(crate) depends: Vec<Bytes>,
    /// The result of the fetch, for this request and its followers.
    pub(crate) fetched: FetchedKeys,
    /// The number of times that the keys were fetched.
    pub(crate) fetches: u8,
}

impl PendingRequest {
    /// Returns the request with the keys to fetch because they were evicted here or belong to other owners.
    /// Returns `None` if it can be executed now.
    #[inline]
    pub(crate) fn of(args: Args<'_>, session: &Session, transaction: &TransactionState) -> Option<Box<Self>> {
        let engine = &session.engine;
        // This check is inlined, because it is all that most requests need.
        let may_lack = engine.has_evicted_keys() || !engine.serves_all() || engine.asks_others();
        if may_lack && session.authenticated { Self::if_lacking(args, session, transaction) } else { None }
    }

    #[inline(never)]
    fn if_lacking<'a>(
        args: Args<'a>,
        session: &Session,
        transaction: &'a TransactionState,
    ) -> Option<Box<Self>> {
        let engine = &session.engine;
        let command = COMMANDS.named(args).filter(|command| !is_strong(engine, command, args))?;
        let level_of = |command: &Command, args: Args<'_>| {
            let access = command.access();
            command.key_args(args).map(|key| engine.level(key, access)).max().unwrap_or_default()
        };
        // A blind write does not need its keys, unless several owners have to confirm it. At a worker, the fetch also
        // refuses an overdue write that no owner would confirm.
        let may_go_unconfirmed = session.has_waited_in_vain && engine.awaits_owners_at(Consistency::One);
        let matters = |command: &Command, args: Args<'_>| {
            !command.is_blind_write(args) || may_go_unconfirmed || level_of(command, args) > Consistency::One
        };
        let mut keys = KeyList::new();
        let mut depending = KeyList::new();
        let mut level = Consistency::One;
        let mut read_intent = Intent::Read;
        let mut add = |command: &Command, args: Args<'a>| {
            read_intent = read_intent.max(command.read_intent());
            // The client decides on what it reads next, and a primary must not show it a key as missing.
            if session.is_routed && command.is(Control::Watch) {
                read_intent = Intent::ReadCollection;
            }
            if matters(command, args) {
                keys.extend(command.key_args(args));
                level = level.max(level_of(command, args));
            }
            if command.is_update(args) {
                depending.extend(command.key_args(args));
            }
        };
        match transaction.open() {
            // The keys of queued commands are fetched for `EXEC`.
            Some(_) if !command.never_queued => return None,
            Some(_) if is_strong_transaction(session, transaction) => return None,
            Some(open) if command.is(Control::Exec) => {
                open.queued().for_each(|queued| add(queued.command, queued.args.args()));
                // The check for changes to a watched key must use the read consistency level.
                for key in transaction.watched_keys() {
                    level = level.max(engine.level(key, Access::Read));
                    keys.push(&key[..]);
                }
            }
            _ => add(command, args),
        }
        let intent = if depending.is_empty() { read_intent } else { Intent::Write };
        let lacks = |key: &&[u8]| engine.lacks(key, intent.search());
        let is_ready = || match (intent, &keys[..]) {
            (Intent::Write, [key]) if transaction.open().is_none() => engine.reserve(key),
            // One command's write may evict the key of the next.
            (Intent::Write, _) if engine.has_evicted_keys() => false,
            _ => !keys.iter().any(lacks),
        };
        if keys.is_empty() || level == Consistency::One && is_ready() {
            return None;
        }
        let depends = depending.into_iter().map(Bytes::copy_from_slice).collect();
        let mut pending = Box::new(Self {
            args: args.to_owned(),
            keys: PackedKeys::default(),
            size: SizeCheck::Skipped,
            intent,
            level,
            depends,
            fetched: FetchedKeys::default(),
            fetches: 0,
        });
        pending.keys.add(&keys);
        Some(pending)
    }

    /// Adds the keys of the following requests, so that they share one fetch instead of waiting in turn. All
    /// must have the same [`Batchable`] kind and consistency level.
    pub(crate) fn add_following_keys<'a>(&mut self, next: impl Iterator<Item = Args<'a>>, session: &Session) {
        let Some((first, kind)) = batchable(self.args.args()) else { return };
        let engine = &session.engine;
        let mut updates = SmallVec::<Request<'_>, 16>::from_iter([(first, self.args.args())]);
        let has_foreign = first.key_args(self.args.args()).any(|key| !engine.serves_key(key));
        let has_several = first.key_args(self.args.args()).nth(1).is_some();
        for args in next {
            let Some((command, _)) = batchable(args).filter(|(_, other)| *other == kind) else {
                return;
            };
            let keys: KeyList<'_> = command.key_args(args).collect();
            if keys
                .iter()
                .any(|key| engine.level(key, command.access()) != self.level || engine.is_strong(key))
            {
                return;
            }
            // An owner should execute a request on foreign keys, unless it is fetched for the same reason as the first.
            let is_alike = has_foreign && command.name == first.name && has_several == (keys.len() > 1);
            let is_fetched = |key: &[u8]| match self.size {
                SizeCheck::Due => {
                    is_alike && has_several && first.counts_keys || engine.prefers_copy(key, command.access())
                }
                _ => is_alike,
            };
            if !keys.iter().all(|key| engine.serves_key(key) || is_fetched(key)) {
                return;
            }
            if kind == Batchable::Read && command.read_intent() != self.intent {
                // The miss of a plain read must stay local. The intents differ only after an eviction.
                if engine.has_evicted_keys() {
                    return;
                }
                self.intent = Intent::ReadCollection;
            }
            if kind == Batchable::Update {
                if barrier_of(session, (command, args), &updates).is_some() {
                    return;
                }
                updates.push((command, args));
            }
            self.fetched.followers += 1;
            self.keys.add(&keys);
        }
    }

    /// Returns the keys to fetch, including those of the followers.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter()
    }

    /// Returns whether the fetch has failed for some keys, although it did not need every owner.
    pub(crate) fn lacks_majority(&self) -> bool {
        self.fetched.has_errors() && self.level == Consistency::Quorum
    }

    /// Fetches the keys. If the request `is_overdue`, its keys whose owners are silent fail without a wait.
    pub(crate) async fn fetch(&mut self, engine: &Engine, is_overdue: bool) {
        self.fetches += 1;
        // Each retry of a request that is refused anyway would bring another copy of a large key.
        if let Err(error @ (CacheError::Joining | CacheError::NoCluster)) = engine.check_serving() {
            self.fetched.pins = Some(Err(error));
            return;
        }
        let mut keys = Vec::from_iter(self.keys.iter());
        self.fetched.unavailable.clear();
        if is_overdue {
            let mut unreachable = Box::pin(engine.find_unreachable(&keys, self.level)).await;
            if self.fetched.followers == 0
                && let Some((_, error)) = unreachable.pop_first()
            {
                self.fetched.pins = Some(Err(error));
                return;
            }
            keys.retain(|key| !unreachable.contains_key(&slot_of(key)));
            self.fetched.unavailable = unreachable;
        }
        let mut small = None;
        if self.size == SizeCheck::Due {
            // Boxed, so that it does not enlarge the future of every fetch.
            small = Box::pin(engine.fetch_if_small(&keys, self.intent)).await;
            if small.is_none() {
                self.size = SizeCheck::Failed;
                return;
            }
        }
        if self.level > Consistency::One && self.fetched.followers > 0 {
            let level = self.level;
            let prepared = engine.prepare_available(keys, self.intent, level).await;
            self.fetched.pins = Some(prepared.map(|(pins, shortfalls)| {
                let errors =
                    shortfalls.into_iter().map(|(slot, tally)| (slot, CacheError::NoQuorum { level, tally }));
                self.fetched.unavailable.extend(errors);
                pins
            }));
            return;
        }
        self.fetched.pins = Some(match small.filter(|_| self.level == Consistency::One) {
            Some(pins) => Ok(pins),
            None => engine.prepare_for(keys, self.intent, self.level).await,
        });
    }
}

/// Requests whose keys can be fetched together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Batchable {
    Read,
    BlindWrite,
    /// A write that depends on its single key. If that key cannot be recalled, only this request fails.
    Update,
}

fn batchable(args: Args<'_>) -> Option<(&'static Command, Batchable)> {
    let command = COMMANDS.find(args.at(0)).filter(|command| command.keys != Keys::NONE)?;
    let kind = match () {
        () if command.has(flag::READONLY) => Batchable::Read,
        () if command.is_blind_write(args) => Batchable::BlindWrite,
        () if command.keys == Keys::ONE && command.is_update(args) => Batchable::Update,
        () => return None,
    };
    Some((command, kind))
}

/// Returns how many of the next requests are blind quorum writes that need not read their keys from other
/// owners first.
pub(super) fn blind_writes<'a>(
    next: impl Iterator<Item = Args<'a>>,
    session: &Session,
    transaction: &TransactionState,
) -> usize {
    let engine = &session.engine;
    if !session.authenticated || transaction.open().is_some() {
        return 0;
    }
    let mut level = None;
    let mut allowed = None;
    let goes_unread = |args: &Args<'_>| {
        let command = COMMANDS.find(args.at(0)).filter(|command| command.is_blind_write(*args));
        command.is_some_and(|command| {
            let mut keys = command.key_args(*args);
            keys.all(|key| {
                let wanted = engine.level(key, Access::Write);
                *level.get_or_insert(wanted) == wanted
                    && !engine.is_strong(key)
                    && engine.try_begin_blind_write(key, &mut allowed)
            })
        })
    };
    next.take_while(goes_unread).count()
}
