//! Requests whose keys are not on this node: which keys are fetched for them, and for which of the next requests at the same time.

use bytes::Bytes;

use super::fetched_keys::FetchedKeys;
use super::remote_read::query_for_owner;
use super::transaction::TransactionState;
use crate::consistency::Consistency;
use crate::engine::{Access, Engine, Query};
use crate::redis::command::{Command, Keys, flag};
use crate::redis::command_table::COMMANDS;
use crate::redis::protocol::{Args, OwnedArgs, Protocol};
use crate::redis::session::Session;

/// A request that is executed once its keys are here.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) args: OwnedArgs,
    keys: Vec<Bytes>,
    /// For this request and each that follows it: the command that an owner can answer in place of sending the key, if there is one.
    /// That key is not among `keys`.
    queries: Vec<Option<Query>>,
    access: Access,
    /// How many owners are asked.
    level: Consistency,
    /// The keys that the result of a write depends on.
    pub(crate) depends: Vec<Bytes>,
    /// What was fetched, for this request and for those that follow it.
    pub(crate) fetched: FetchedKeys,
}

impl PendingRequest {
    /// The request with the keys that it needs and that were evicted here or belong to other owners. `None`: it can be executed now.
    pub(crate) fn of<'a>(
        args: Args<'a>,
        session: &Session,
        transaction: &'a TransactionState,
    ) -> Option<Self> {
        let engine = &session.engine;
        let asks = engine.asks_others();
        if !(engine.has_evicted_keys() || !engine.serves_all() || asks) || !session.authenticated {
            return None;
        }
        let command = COMMANDS.named(args)?;
        let level_of = |command: &Command, args: Args<'_>| {
            let access = command.access();
            command.key_args(args).map(|key| engine.level(key, access)).max().unwrap_or_default()
        };
        // A blind write does not need its keys, unless several owners have to confirm it.
        let matters = |command: &Command, args: Args<'_>| {
            !command.is_blind_write(args) || level_of(command, args) > Consistency::One
        };
        let (mut keys, mut depending, mut level) = (Vec::new(), Vec::new(), Consistency::One);
        let mut add = |command: &Command, args: Args<'a>| {
            if matters(command, args) {
                keys.extend(command.key_args(args));
                level = level.max(level_of(command, args));
            }
            let is_local = || command.key_args(args).all(|key| !engine.lacks(key, Access::Read));
            if command.is_update(args) && !(command.is_if_absent(args) && is_local()) {
                depending.extend(command.key_args(args));
            }
        };
        match transaction.open() {
            // The keys of queued commands are fetched for `EXEC`.
            Some(_) if !command.never_queued => return None,
            Some(open) if command.name == "exec" => {
                open.queued().for_each(|queued| add(queued.command, queued.args.args()));
                // Whether a watched key has changed must be read at the level for reads.
                for key in transaction.watched_keys() {
                    level = level.max(engine.level(key, Access::Read));
                    keys.push(&key[..]);
                }
            }
            _ => add(command, args),
        }
        let access = if depending.is_empty() { Access::Read } else { Access::Write };
        let lacks = |key: &&[u8]| engine.lacks(key, access);
        let is_ready = || match (access, &keys[..]) {
            (Access::Write, [key]) if transaction.open().is_none() => engine.reserve(key),
            // One command's write may evict the key of the next.
            (Access::Write, _) if engine.has_evicted_keys() => false,
            _ => !keys.iter().any(lacks),
        };
        if keys.is_empty() || level == Consistency::One && is_ready() {
            return None;
        }
        let owned = |keys: Vec<&[u8]>| keys.into_iter().map(Bytes::copy_from_slice).collect();
        let (keys, depends) = (owned(keys), owned(depending));
        let mut pending = Self {
            args: args.to_owned(),
            keys,
            queries: Vec::new(),
            access,
            level,
            depends,
            fetched: FetchedKeys::default(),
        };
        let query = pending.query_of(args, engine).filter(|_| transaction.open().is_none());
        if query.is_some() {
            pending.keys.clear();
        }
        pending.queries.push(query);
        Some(pending)
    }

    /// Adds the keys of the next requests, so that these do not wait one after the other. All must be of one [`Batchable`] kind, at the
    /// same level.
    pub(crate) fn add_followers<'a>(&mut self, next: impl Iterator<Item = Args<'a>>, engine: &Engine) {
        let Some((_, kind)) = batchable(self.args.args()) else { return };
        // A quorum write has to read what the write before it has left.
        if kind == Batchable::Update && self.level != Consistency::One {
            return;
        }
        for args in next {
            let Some((command, _)) = batchable(args).filter(|(_, other)| *other == kind) else {
                return;
            };
            let keys: Vec<&[u8]> = command.key_args(args).collect();
            if keys.iter().any(|key| engine.level(key, command.access()) != self.level) {
                return;
            }
            let query = self.query_of(args, engine);
            if query.is_none() {
                self.keys.extend(keys.into_iter().map(Bytes::copy_from_slice));
            }
            self.queries.push(query);
            self.fetched.followers += 1;
        }
    }

    /// What owners may be asked in place of sending the key. With several owners, their values have to be merged here, so that none is asked.
    fn query_of(&self, args: Args<'_>, engine: &Engine) -> Option<Query> {
        if self.level == Consistency::One && !engine.serves_all() { query_for_owner(args) } else { None }
    }

    /// Fetches the keys.
    pub(crate) async fn fetch(&mut self, engine: &Engine, protocol: Protocol) {
        let keys = self.keys.iter().map(|key| &key[..]);
        let queries: Vec<&Query> = self.queries.iter().flatten().collect();
        let (pins, (answered, answers)) = tokio::join!(
            engine.prepare(keys, self.access, self.level),
            engine.query(&queries, protocol == Protocol::Resp3),
        );
        let mut answers = answers.into_iter();
        self.fetched.answers =
            self.queries.iter().map(|query| query.as_ref().and(answers.next().flatten())).collect();
        self.fetched.pins = Some(pins.map(|mut pins| {
            pins.join(answered);
            pins
        }));
    }
}

/// Requests whose keys can be fetched together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Batchable {
    Read,
    BlindWrite,
    /// A write that depends on its one key. It fails by itself if that could not be recalled.
    Update,
}

fn batchable(args: Args<'_>) -> Option<(&'static Command, Batchable)> {
    let command = COMMANDS.find(args.at(0)).filter(|command| command.keys != Keys::NONE)?;
    let kind = match () {
        () if command.has(flag::READONLY) => Batchable::Read,
        () if command.is_blind_write(args) => Batchable::BlindWrite,
        () if command.keys == Keys::ONE && command.is_update(args) && !command.is_if_absent(args) => {
            Batchable::Update
        }
        () => return None,
    };
    Some((command, kind))
}

/// How many of the next requests are blind writes to keys of other owners, which need not be fetched.
pub(super) fn blind_writes<'a>(
    next: impl Iterator<Item = Args<'a>>,
    session: &Session,
    transaction: &TransactionState,
) -> usize {
    let engine = &session.engine;
    if !engine.asks_others() || !session.authenticated || transaction.open().is_some() {
        return 0;
    }
    let mut level = None;
    let goes_unread = |args: &Args<'_>| {
        let command = COMMANDS.find(args.at(0)).filter(|command| command.is_blind_write(*args));
        command.is_some_and(|command| {
            let mut keys = command.key_args(*args);
            keys.all(|key| {
                let wanted = engine.level(key, Access::Write);
                *level.get_or_insert(wanted) == wanted && engine.goes_unread(key)
            })
        })
    };
    next.take_while(goes_unread).count()
}
