//! Command metadata, for dispatch and for `COMMAND`.

mod builder;
pub(crate) mod category;
pub(crate) mod flag;
mod keys;
mod rules;
mod table;

use std::ops::Range;
use std::time::Duration;

use crate::base::operations::OperationGroup;
use crate::engine::{Access, Dependency, Engine, Intent};
use crate::ports::redis::protocol::{Args, CommandResult, OwnedArgs, Reply};
use crate::ports::redis::session::Session;
use crate::replica::waiters::Interest;

pub(crate) use keys::{KeyUse, Keys, counted_keys};
pub(crate) use rules::{Channels, Repeatable, SourceUse, StrongUse, TargetDatabase};
pub(crate) use table::CommandTable;

/// Executes a command whose arity has been checked.
pub(crate) type Handler = fn(&mut Session, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// A handler that replies using only the command table.
pub(crate) type Introspection = fn(&CommandTable, Args<'_>, &mut Reply<'_>) -> CommandResult;

/// Returns how long a request may wait for an element, where `Some(None)` means without a limit. Returns `None`
/// if the request does not block, or is invalid.
pub(crate) type BlockTimeout = fn(Args<'_>) -> Option<Option<Duration>>;

/// Returns the names of a group and of its consumer, unless the request is invalid.
pub(crate) type GroupReader = fn(Args<'_>) -> Option<(&[u8], &[u8])>;

/// The way that a command is executed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Action {
    /// Most commands, which access the data through the session.
    Handler(Handler),
    /// `COMMAND` and `HELP`.
    Introspection(Introspection),
    Control(Control),
    /// `EVAL` and its variants, which call back into the executor.
    #[cfg(feature = "scripts")]
    Script,
}

/// Commands that change how later requests are executed. The executor implements them itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Control {
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Reset,
}

/// One row of the command table.
#[derive(Debug)]
pub(crate) struct Command {
    /// The name in lower case. A subcommand is prefixed with its container, as in `client|id`.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. A negative value `-n` means at least `n`.
    pub(crate) arity: i8,
    pub(crate) flags: u32,
    pub(crate) categories: u16,
    pub(crate) keys: Keys,
    /// The key positions at execution time, if the request is rewritten first. See `execution/databases.rs`.
    rewritten_keys: Option<Keys>,
    pub(crate) tips: &'static [&'static str],
    pub(crate) group: &'static str,
    /// The Redis version that introduced the command.
    pub(crate) since: &'static str,
    pub(crate) complexity: &'static str,
    pub(crate) summary: &'static str,
    /// `None` for a container of subcommands.
    pub(crate) action: Option<Action>,
    pub(crate) subcommands: &'static [Command],
    /// Whether commands of other connections are blocked while this one runs.
    pub(crate) exclusive: bool,
    /// Whether the command only counts some of its arguments, which are all keys.
    pub(crate) counts_keys: bool,
    /// Whether the command's only write stores a result, computed from several keys, under one key.
    pub(crate) stores_result: bool,
    /// Whether the command is executed immediately even in an open transaction.
    pub(crate) never_queued: bool,
    /// Whether the command deletes its keys unconditionally. Only the reply depends on their values.
    pub(crate) deletes: bool,
    /// Returns what the effect of a request depends on, which decides where it runs and what it waits for. `None` means
    /// nothing.
    depends_on: Option<fn(Args<'_>) -> Dependency>,
    /// Tests whether a request is a blind write, which does not depend on the current values of its keys.
    /// `None` means never.
    blind_write: Option<fn(Args<'_>) -> bool>,
    /// Returns the positions of additional keys in a request, if the command has any.
    extra_key_positions: Option<fn(Args<'_>) -> Range<usize>>,
    /// Returns how many keys a request reads before it writes. `None` means zero.
    reads_before: Option<fn(&Command, Args<'_>) -> usize>,
    /// Returns what a request does with its key of the given index. `None` means that the flags say it.
    key_use: Option<fn(Args<'_>, usize) -> KeyUse>,
    /// Returns the option by which a request reads keys that it does not name, if there is one.
    pub(crate) pattern_option: fn(Args<'_>) -> Option<&'static str>,
    /// Whether the command may read every element of its keys, where its flags and categories suggest otherwise.
    reads_all: Option<bool>,
    /// Tests whether a request visits few elements, although the command may read all.
    pub(crate) is_short: fn(&Engine, Args<'_>) -> bool,
    /// Tests whether a primary can execute a request. The node that receives any other executes it. `None` means that
    /// the command's flags and keys say it.
    pub(crate) is_routable: Option<fn(Args<'_>) -> bool>,
    /// Finds the timeout of a blocking request, if it is not an argument in seconds.
    pub(crate) block_timeout: Option<BlockTimeout>,
    /// Rewrites a blocking request once, after its keys have been fetched and before its first attempt.
    pub(crate) before_blocking: Option<fn(&Session, Args<'_>) -> OwnedArgs>,
    /// Returns what a blocking request does with its element, or `None` if its handler will refuse it.
    pub(crate) interest: fn(Args<'_>) -> Option<Interest>,
    /// Returns the group and the consumer for which a blocking request waits.
    pub(crate) group_reader: Option<GroupReader>,
    /// Tests whether a request leaves every undelivered entry of a stream as it is.
    pub(crate) spares_consumers: fn(Args<'_>) -> bool,
    /// Tests whether a request changes what the nodes share. `None` means that the flag `WRITE` says it.
    changes_shared: Option<fn(Args<'_>) -> bool>,
    pub(crate) repeatable: Option<Repeatable>,
    pub(crate) strong_use: StrongUse,
    /// `None` means that a read uses only the cache, and that a write to a key with a source is refused.
    pub(crate) source_use: Option<SourceUse>,
    pub(crate) target_database: Option<TargetDatabase>,
    pub(crate) channels: Option<Channels>,
    /// Returns the prefix of the keys that a request reads or changes without naming them, for access control.
    pub(crate) key_prefix: Option<fn(Args<'_>) -> &[u8]>,
    /// Tests whether the argument of the given index is a credential, which monitors must not see.
    pub(crate) is_credential: fn(Args<'_>, usize) -> bool,
    /// Tests whether a write leaves the expiry of its key as it is. Only strong keys need to know this.
    pub(crate) keeps_expiry: fn(Args<'_>) -> bool,
    /// Tests whether a request sets an expiry together with a value, which is notified as a second event.
    pub(crate) sets_expiry: fn(Args<'_>) -> bool,
    /// Returns the keyspace event for the key of the given index. `None` means the command's name, and an empty
    /// name means no event.
    pub(crate) event: Option<fn(Args<'_>, usize) -> &'static str>,
}

impl Command {
    pub(crate) fn has(&self, flag: u32) -> bool {
        self.flags & flag != 0
    }

    pub(crate) fn is(&self, control: Control) -> bool {
        matches!(self.action, Some(Action::Control(own)) if own == control)
    }

    /// Returns whether the command may have an effect, so that it must not be executed twice.
    pub(crate) fn may_write(&self) -> bool {
        self.has(flag::WRITE | flag::MAY_REPLICATE)
    }

    /// Returns whether the command only reads its keys. The keys of a script are read by its calls, if at all.
    #[inline]
    pub(crate) fn reads_keys(&self) -> bool {
        self.has(flag::READONLY) && self.categories & category::SCRIPTING == 0
    }

    /// Returns what the effect of a request depends on. A request with a wrong number of arguments has no effect.
    #[inline]
    pub(crate) fn dependency(&self, args: Args<'_>) -> Dependency {
        self.depends_on.filter(|_| self.accepts(args.len())).map_or(Dependency::Nothing, |of| of(args))
    }

    /// Returns whether some requests of the command have a [dependency](Self::dependency).
    #[inline]
    pub(crate) fn may_depend(&self) -> bool {
        self.depends_on.is_some()
    }

    /// Returns whether a request may need a primary, or may block, under every `route` setting.
    #[inline]
    pub(crate) fn is_coordinated(&self, args: Args<'_>) -> bool {
        self.has(flag::BLOCKING) || self.dependency(args) == Dependency::Value
    }

    /// Returns whether a request changes keys, scripts, functions or settings that the nodes share.
    pub(crate) fn changes_shared(&self, args: Args<'_>) -> bool {
        self.changes_shared.map_or(self.has(flag::WRITE), |changes| changes(args))
    }

    /// Returns whether the command lists or counts the keys of a database.
    #[inline]
    pub(crate) fn reads_keyspace(&self) -> bool {
        self.has(flag::READONLY) && self.categories & category::KEYSPACE != 0 && self.keys == Keys::NONE
    }

    /// Returns whether a request that only reads may show keys that it does not name.
    #[inline]
    pub(crate) fn reads_unnamed_keys(&self, args: Args<'_>) -> bool {
        self.has(flag::READONLY)
            && (self.categories & category::SCRIPTING != 0
                || self.reads_keyspace()
                || (self.pattern_option)(args).is_some())
    }

    /// Returns whether some requests of the command are not routed under any `route` setting.
    #[inline]
    pub(crate) fn may_stay_unrouted(&self) -> bool {
        self.is_routable.is_some()
    }

    /// Returns whether a request may have `len` arguments, including the name.
    pub(crate) fn accepts(&self, len: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { len >= wanted } else { len == wanted }
    }

    /// Returns whether a request is a write whose effect depends on the current values of its keys.
    pub(crate) fn is_update(&self, args: Args<'_>) -> bool {
        self.may_write() && !self.deletes && !self.is_blind_write(args)
    }

    /// Returns whether the command may leave a tombstone where this node had no key.
    #[inline]
    pub(crate) fn may_delete_absent(&self) -> bool {
        let removes_key = self.categories & category::COLLECTIONS == 0 && !self.has(flag::DENYOOM);
        self.stores_result || self.has(flag::WRITE) && removes_key
    }

    /// Returns whether a request is a write that does not depend on the current values of its keys.
    pub(crate) fn is_blind_write(&self, args: Args<'_>) -> bool {
        self.blind_write.is_some_and(|is_blind| is_blind(args))
    }

    /// Returns how many keys a request reads, as Redis counts them for hits and misses. Keys that are only
    /// written do not count.
    pub(crate) fn keys_read(&self, args: Args<'_>) -> usize {
        match self.reads_before {
            Some(reads) => reads(self, args),
            None if !self.reads_keys() => 0,
            None if self.keys == Keys::ONE => 1,
            None => self.key_args(args).count(),
        }
    }

    /// Returns the number of source keys of a request whose first key is the destination.
    fn sources(&self, args: Args<'_>) -> usize {
        self.key_args(args).skip(1).count()
    }

    /// Returns whether the command needs its keys for reading or for writing.
    pub(crate) fn access(&self) -> Access {
        if self.may_write() { Access::Write } else { Access::Read }
    }

    /// Returns how the keys of a request that is no [update](Self::is_update) are fetched.
    pub(crate) fn read_intent(&self) -> Intent {
        // A script may read any type.
        const RECALLED: u16 = category::COLLECTIONS | category::HYPERLOGLOG | category::SCRIPTING;
        if self.categories & RECALLED != 0 { Intent::ReadCollection } else { Intent::Read }
    }

    /// Returns whether the arguments may contain a password or other data that other clients must not see.
    pub(crate) fn is_confidential(&self) -> bool {
        self.has(flag::NO_AUTH | flag::CONFIDENTIAL)
    }

    #[inline]
    pub(crate) fn operation_group(&self) -> OperationGroup {
        match (self.has(flag::READONLY), self.has(flag::WRITE)) {
            (true, _) => OperationGroup::Read,
            (_, true) => OperationGroup::Write,
            _ => OperationGroup::Other,
        }
    }

    /// Returns whether the command may read every element of its keys.
    pub(crate) fn may_read_all_elements(&self) -> bool {
        // Blocking commands touch one end of a collection.
        let by_default = || {
            !self.has(flag::BLOCKING)
                && (self.exclusive || !self.has(flag::FAST) && self.categories & category::COLLECTIONS != 0)
        };
        self.reads_all.unwrap_or_else(by_default)
    }

    /// Returns the name of a subcommand without its container prefix.
    pub(crate) fn short_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, short)| short)
    }

    pub(crate) fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        self.subcommands.iter().find(|command| command.short_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Returns the flag names, as `COMMAND INFO` lists them.
    pub(crate) fn flag_names(&self) -> Vec<&'static str> {
        flag::NAMES.iter().filter(|(flag, _)| self.has(*flag)).map(|(_, name)| *name).collect()
    }

    /// Returns the names of the command's ACL categories.
    pub(crate) fn category_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let listed = |category: u16| self.categories & category != 0;
        [
            (listed(category::KEYSPACE), "@keyspace"),
            (self.has(flag::READONLY) && !listed(category::SCRIPTING), "@read"),
            (self.has(flag::WRITE), "@write"),
            (listed(category::SET), "@set"),
            (listed(category::SORTED_SET), "@sortedset"),
            (listed(category::LIST), "@list"),
            (listed(category::HASH), "@hash"),
            (listed(category::STRING), "@string"),
            (listed(category::BITMAP), "@bitmap"),
            (listed(category::HYPERLOGLOG), "@hyperloglog"),
            (listed(category::GEO), "@geo"),
            (listed(category::STREAM), "@stream"),
            (self.has(flag::PUBSUB), "@pubsub"),
            (self.has(flag::ADMIN) || listed(category::ADMINISTRATION), "@admin"),
            (self.has(flag::FAST), "@fast"),
            (!self.has(flag::FAST), "@slow"),
            (self.has(flag::BLOCKING), "@blocking"),
            (self.has(flag::ADMIN) || listed(category::DANGEROUS), "@dangerous"),
            (listed(category::CONNECTION), "@connection"),
            (listed(category::TRANSACTION), "@transaction"),
            (listed(category::SCRIPTING), "@scripting"),
        ]
        .into_iter()
        .filter_map(|(holds, name)| holds.then_some(name))
    }
}
