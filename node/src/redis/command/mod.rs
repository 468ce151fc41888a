//! What a command is, for dispatch and for `COMMAND`.

pub(crate) mod category;
pub(crate) mod flag;
mod table;

use std::ops::Range;

use crate::engine::Access;
use crate::operations::OperationGroup;
use crate::redis::protocol::{Args, CommandError, Reply, parse_i64};
use crate::redis::session::Session;

pub(crate) use table::CommandTable;

/// Executes a command whose arity has been checked.
pub(crate) type Handler = fn(&mut Session, Args<'_>, &mut Reply<'_>) -> Result<(), CommandError>;

/// Answers from the command table alone.
pub(crate) type Introspection = fn(&CommandTable, Args<'_>, &mut Reply<'_>) -> Result<(), CommandError>;

/// What executes a command.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    /// Most commands: they use the session, and the data through it.
    Handler(Handler),
    /// `COMMAND` and `HELP`.
    Introspection(Introspection),
    Control(Control),
}

/// Commands that change how later requests are executed: the executor carries them out itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
}

/// Which arguments are keys: the first one, the last one (negative: counted from the end) and the step between them. All zero: none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Keys {
    pub(crate) first: i8,
    pub(crate) last: i8,
    pub(crate) step: i8,
}

impl Keys {
    pub(crate) const NONE: Self = Self { first: 0, last: 0, step: 0 };
    pub(crate) const ONE: Self = Self { first: 1, last: 1, step: 1 };
    pub(crate) const ALL: Self = Self { first: 1, last: -1, step: 1 };
    pub(crate) const SECOND: Self = Self { first: 2, last: 2, step: 1 };
    pub(crate) const TWO: Self = Self { first: 1, last: 2, step: 1 };
    pub(crate) const PAIRS: Self = Self { first: 1, last: -1, step: 2 };
}

/// One row of the command table.
#[derive(Debug)]
pub(crate) struct Command {
    /// In lower case. A subcommand has the name of its container before its own, such as `client|id`.
    pub(crate) name: &'static str,
    /// The number of arguments, the name included. Negative: at least so many.
    pub(crate) arity: i8,
    pub(crate) flags: u32,
    pub(crate) categories: u16,
    pub(crate) keys: Keys,
    /// Where they stand when it is executed, if that is somewhere else: see `execution/databases.rs`.
    rewritten_keys: Option<Keys>,
    pub(crate) tips: &'static [&'static str],
    pub(crate) group: &'static str,
    /// Version of Redis that first had it.
    pub(crate) since: &'static str,
    pub(crate) complexity: &'static str,
    pub(crate) summary: &'static str,
    /// `None` for a container of subcommands.
    pub(crate) action: Option<Action>,
    pub(crate) subcommands: &'static [Command],
    /// It runs while no command of another connection does.
    pub(crate) exclusive: bool,
    /// It computes a result from several keys, and all that it writes is that result, under one key.
    pub(crate) stores_result: bool,
    /// Prepares what takes long with large keys, before other connections have to wait.
    pub(crate) prepare: Option<fn(&mut Session, Args<'_>)>,
    /// It is executed at once even if a transaction is open.
    pub(crate) never_queued: bool,
    /// It deletes its keys whatever they hold; only the reply depends on that.
    pub(crate) deletes: bool,
    /// Whether a request is a blind write, which does not depend on what its keys hold. `None`: never.
    blind_write: Option<fn(Args<'_>) -> bool>,
    /// Whether a request only writes keys that are absent.
    if_absent: Option<fn(Args<'_>) -> bool>,
    /// Where further keys stand in a request. `None`: nowhere.
    further_keys: Option<fn(Args<'_>) -> Range<usize>>,
    /// How many keys a request reads before it writes. `None`: none.
    reads_before: Option<fn(&Command, Args<'_>) -> usize>,
}

impl Command {
    pub(crate) const fn new(name: &'static str, arity: i8, flags: u32, categories: u16) -> Self {
        Self {
            name,
            arity,
            flags,
            categories,
            keys: Keys::NONE,
            rewritten_keys: None,
            tips: &[],
            group: "",
            since: "",
            complexity: "",
            summary: "",
            action: None,
            subcommands: &[],
            exclusive: false,
            stores_result: false,
            prepare: None,
            never_queued: false,
            deletes: false,
            blind_write: None,
            if_absent: None,
            further_keys: None,
            reads_before: None,
        }
    }

    pub(crate) const fn run(mut self, handler: Handler) -> Self {
        self.action = Some(Action::Handler(handler));
        self
    }

    pub(crate) const fn introspects(mut self, introspection: Introspection) -> Self {
        self.action = Some(Action::Introspection(introspection));
        self
    }

    /// The executor carries it out itself.
    pub(crate) const fn controls(mut self, control: Control) -> Self {
        self.action = Some(Action::Control(control));
        self
    }

    pub(crate) const fn keys(mut self, keys: Keys) -> Self {
        self.keys = keys;
        self
    }

    /// It names more keys, where its words say so.
    pub(crate) const fn further_keys(mut self, places: fn(Args<'_>) -> Range<usize>) -> Self {
        self.further_keys = Some(places);
        self
    }

    /// When it is executed its keys stand elsewhere than where the client writes them.
    pub(crate) const fn rewritten_keys(mut self, keys: Keys) -> Self {
        self.rewritten_keys = Some(keys);
        self
    }

    /// Other connections must not see some of its keys changed and others not.
    pub(crate) const fn exclusive(mut self) -> Self {
        self.exclusive = true;
        self
    }

    /// It stores under one key what it computes from others, all as they are at one moment.
    pub(crate) const fn stores_result(mut self) -> Self {
        self.stores_result = true;
        self.exclusive().reads_before(Self::sources)
    }

    /// Other connections are served while `prepare` works with large keys.
    pub(crate) const fn prepare(mut self, prepare: fn(&mut Session, Args<'_>)) -> Self {
        self.prepare = Some(prepare);
        self
    }

    /// It is executed at once even if a transaction is open.
    pub(crate) const fn never_queued(mut self) -> Self {
        self.never_queued = true;
        self
    }

    /// Which of its requests only write keys that are absent.
    pub(crate) const fn if_absent(mut self, is_if_absent: fn(Args<'_>) -> bool) -> Self {
        self.if_absent = Some(is_if_absent);
        self
    }

    /// It deletes its keys whatever they hold.
    pub(crate) const fn deletes(mut self) -> Self {
        self.deletes = true;
        self
    }

    /// Requests for which `is_blind` holds do not depend on what their keys hold.
    pub(crate) const fn blind_write(mut self, is_blind: fn(Args<'_>) -> bool) -> Self {
        self.blind_write = Some(is_blind);
        self
    }

    /// It writes, but reads so many keys before: hits and misses are counted for these.
    pub(crate) const fn reads_before(mut self, reads: fn(&Self, Args<'_>) -> usize) -> Self {
        self.reads_before = Some(reads);
        self
    }

    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    pub(crate) const fn containing(mut self, subcommands: &'static [Command]) -> Self {
        self.subcommands = subcommands;
        self
    }

    pub(crate) const fn doc(
        mut self,
        group: &'static str,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        self.group = group;
        self.since = since;
        self.complexity = complexity;
        self.summary = summary;
        self
    }

    pub(crate) fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    /// Whether a request may have `len` arguments, the name included.
    pub(crate) fn accepts(&self, len: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { len >= wanted } else { len == wanted }
    }

    /// Whether a request is a write whose effect depends on what its keys hold.
    pub(crate) fn is_update(&self, args: Args<'_>) -> bool {
        self.has(flag::WRITE) && !self.deletes && !self.is_blind_write(args)
    }

    /// Whether a request only writes keys that are absent. An owner takes a key that it has evicted for absent.
    pub(crate) fn is_if_absent(&self, args: Args<'_>) -> bool {
        self.if_absent.is_some_and(|is_if_absent| is_if_absent(args))
    }

    /// Whether the request does not depend on what its keys hold.
    pub(crate) fn is_blind_write(&self, args: Args<'_>) -> bool {
        self.blind_write.is_some_and(|is_blind| is_blind(args))
    }

    /// How many keys a request reads, as Redis counts hits and misses. Keys that are only written do not count.
    pub(crate) fn keys_read(&self, args: Args<'_>) -> usize {
        match self.reads_before {
            Some(reads) => reads(self, args),
            None if !self.has(flag::READONLY) => 0,
            None if self.keys == Keys::ONE => 1,
            None => self.key_args(args).count(),
        }
    }

    /// How many keys a request reads whose first key is the destination.
    fn sources(&self, args: Args<'_>) -> usize {
        self.key_args(args).skip(1).count()
    }

    /// What it needs its keys for.
    pub(crate) fn access(&self) -> Access {
        if self.has(flag::WRITE) { Access::Write } else { Access::Read }
    }

    /// The arguments that are keys, of a request that is about to be executed. A malformed one may have too few.
    pub(crate) fn key_args<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.places(self.rewritten_keys.unwrap_or(self.keys), args).filter_map(move |at| args.get(at))
    }

    /// Where the keys stand in a request as a client writes it.
    pub(crate) fn key_places(&self, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        self.places(self.keys, args)
    }

    fn places(&self, keys: Keys, args: Args<'_>) -> impl Iterator<Item = usize> + use<> {
        let len = args.len();
        let place = |at: i8| match usize::try_from(at) {
            Ok(at) => at,
            Err(_) => len.saturating_sub(usize::from(at.unsigned_abs())),
        };
        let Keys { first, last, step } = keys;
        let named = (first > 0).then(|| (place(first)..=place(last)).step_by(place(step).max(1)));
        let counted = self.has(flag::MOVABLE_KEYS).then(|| {
            // After the keys that have a fixed place comes the number of further keys, and then these.
            let at = place(last) + 1;
            let count = args.get(at).and_then(parse_i64).and_then(|count| usize::try_from(count).ok());
            at + 1..(at + 1).saturating_add(count.unwrap_or(0)).min(len)
        });
        let further = self.further_keys.map(|places| places(args));
        let counted = counted.into_iter().chain(further).flatten();
        named.into_iter().flatten().chain(counted).filter(move |at| *at < len)
    }

    /// Whether its arguments may have a password, or what else no other client is to see.
    pub(crate) fn is_confidential(&self) -> bool {
        self.has(flag::NO_AUTH) || ["acl|setuser", "config|set"].contains(&self.name)
    }

    #[inline]
    pub(crate) fn operation_group(&self) -> OperationGroup {
        match (self.has(flag::READONLY), self.has(flag::WRITE)) {
            (true, _) => OperationGroup::Read,
            (_, true) => OperationGroup::Write,
            _ => OperationGroup::Other,
        }
    }

    /// Whether it may read each element of its keys.
    pub(crate) fn may_walk(&self) -> bool {
        const COLLECTIONS: u16 = category::SET | category::SORTED_SET | category::HASH;
        self.exclusive || !self.has(flag::FAST) && self.categories & COLLECTIONS != 0
    }

    /// The name of a subcommand without the name of its container.
    pub(crate) fn short_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, short)| short)
    }

    pub(crate) fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        self.subcommands.iter().find(|command| command.short_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// The names of its flags, as `COMMAND INFO` lists them.
    pub(crate) fn flag_names(&self) -> Vec<&'static str> {
        flag::NAMES.iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| *name).collect()
    }

    /// The names of its access categories.
    pub(crate) fn category_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let listed = |category: u16| self.categories & category != 0;
        [
            (listed(category::KEYSPACE), "@keyspace"),
            (self.has(flag::READONLY), "@read"),
            (self.has(flag::WRITE), "@write"),
            (listed(category::SET), "@set"),
            (listed(category::SORTED_SET), "@sortedset"),
            (listed(category::HASH), "@hash"),
            (listed(category::STRING), "@string"),
            (self.has(flag::PUBSUB), "@pubsub"),
            (self.has(flag::ADMIN) || listed(category::ADMINISTRATION), "@admin"),
            (self.has(flag::FAST), "@fast"),
            (!self.has(flag::FAST), "@slow"),
            (self.has(flag::BLOCKING), "@blocking"),
            (self.has(flag::ADMIN) || listed(category::DANGEROUS), "@dangerous"),
            (listed(category::CONNECTION), "@connection"),
            (listed(category::TRANSACTION), "@transaction"),
        ]
        .into_iter()
        .filter_map(|(holds, name)| holds.then_some(name))
    }
}
