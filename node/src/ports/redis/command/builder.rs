//! Builds the rows of the command table.

use std::ops::Range;

use super::{
    Action, BlockTimeout, Channels, Command, Control, GroupReader, Handler, Introspection, KeyUse, Keys,
    Repeatable, SourceUse, StrongUse, TargetDatabase,
};
use crate::engine::{Dependency, Engine};
use crate::ports::redis::protocol::{Args, OwnedArgs};
use crate::ports::redis::session::Session;
use crate::replica::waiters::Interest;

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
            counts_keys: false,
            stores_result: false,
            never_queued: false,
            deletes: false,
            depends_on: None,
            blind_write: None,
            extra_key_positions: None,
            reads_before: None,
            key_use: None,
            pattern_option: |_| None,
            reads_all: None,
            is_short: |_, _| false,
            is_routable: None,
            block_timeout: None,
            before_blocking: None,
            interest: |_| Some(Interest::Take),
            group_reader: None,
            spares_consumers: |_| false,
            changes_shared: None,
            repeatable: None,
            strong_use: StrongUse::ByGroup,
            source_use: None,
            target_database: None,
            channels: None,
            key_prefix: None,
            is_credential: |_, _| false,
            keeps_expiry: |_| false,
            sets_expiry: |_| false,
            event: None,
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

    /// Marks the command as implemented by the executor itself.
    pub(crate) const fn controls(mut self, control: Control) -> Self {
        self.action = Some(Action::Control(control));
        self
    }

    #[cfg(feature = "scripts")]
    pub(crate) const fn runs_script(mut self) -> Self {
        self.action = Some(Action::Script);
        self
    }

    pub(crate) const fn keys(mut self, keys: Keys) -> Self {
        self.keys = keys;
        self
    }

    /// Sets the function that finds additional keys in a request's arguments.
    pub(crate) const fn extra_key_positions(mut self, places: fn(Args<'_>) -> Range<usize>) -> Self {
        self.extra_key_positions = Some(places);
        self
    }

    /// Sets the key positions at execution time, where they differ from those in the client's request.
    pub(crate) const fn rewritten_keys(mut self, keys: Keys) -> Self {
        self.rewritten_keys = Some(keys);
        self
    }

    /// Sets the positions of shard channels. Clients treat them as keys, to choose a node.
    pub(crate) const fn shard_channels(self, channels: Keys) -> Self {
        self.keys(channels).rewritten_keys(Keys::NONE)
    }

    /// Marks the command as exclusive, so that other connections never see only some of its keys changed.
    pub(crate) const fn exclusive(mut self) -> Self {
        self.exclusive = true;
        self
    }

    /// Marks the command as storing, under one key, a result computed from a consistent view of other keys.
    pub(crate) const fn stores_result(mut self) -> Self {
        self.stores_result = true;
        self.exclusive().reads_before(Self::sources).depends_on_value()
    }

    /// Marks the command as executed immediately even in an open transaction.
    pub(crate) const fn never_queued(mut self) -> Self {
        self.never_queued = true;
        self
    }

    /// Marks the command as deleting its keys unconditionally.
    pub(crate) const fn deletes(mut self) -> Self {
        self.deletes = true;
        self
    }

    /// Sets the test for requests that do not depend on the current values of their keys.
    pub(crate) const fn blind_write(mut self, is_blind: fn(Args<'_>) -> bool) -> Self {
        self.blind_write = Some(is_blind);
        self
    }

    /// Sets how many keys this write command reads first. Hits and misses are counted for those keys.
    pub(crate) const fn reads_before(mut self, reads: fn(&Self, Args<'_>) -> usize) -> Self {
        self.reads_before = Some(reads);
        self
    }

    /// Sets what a request does with each of its keys, for access control.
    pub(crate) const fn key_use(mut self, key_use: fn(Args<'_>, usize) -> KeyUse) -> Self {
        self.key_use = Some(key_use);
        self
    }

    /// Sets the function that finds an option with a key pattern, which needs permission to read all keys.
    pub(crate) const fn pattern_option(mut self, find: fn(Args<'_>) -> Option<&'static str>) -> Self {
        self.pattern_option = find;
        self
    }

    /// States whether the command may read every element of its keys, and so takes long on large ones.
    pub(crate) const fn reads_all(mut self, reads_all: bool) -> Self {
        self.reads_all = Some(reads_all);
        self
    }

    /// Sets the test for requests that visit few elements of a large key, and therefore need no snapshot.
    pub(crate) const fn short_if(mut self, is_short: fn(&Engine, Args<'_>) -> bool) -> Self {
        self.is_short = is_short;
        self
    }

    /// Marks the command as returning only the metadata of its keys.
    pub(crate) const fn reads_metadata(self) -> Self {
        self.key_use(|_, _| KeyUse::Metadata)
    }

    /// Marks the command as one that only counts its keys, so that several owners can each count a part.
    pub(crate) const fn counts_keys(mut self) -> Self {
        self.counts_keys = true;
        self.reads_metadata()
    }

    /// Marks a write command as also returning or moving the content of its keys.
    pub(crate) const fn returns_content(self) -> Self {
        self.key_use(|_, _| KeyUse::ReadWrite)
    }

    /// Sets what the effect of each request depends on.
    pub(crate) const fn depends_on(mut self, dependency: fn(Args<'_>) -> Dependency) -> Self {
        self.depends_on = Some(dependency);
        self
    }

    /// Marks the command as one that cannot merge, so that the primary executes it.
    pub(crate) const fn depends_on_value(self) -> Self {
        self.depends_on(|_| Dependency::Value)
    }

    /// Marks the command as a removal of elements.
    pub(crate) const fn depends_on_elements(self) -> Self {
        self.depends_on(|_| Dependency::Elements)
    }

    /// Marks the command as executed by the node that receives it, under every `route` setting.
    pub(crate) const fn never_routed(self) -> Self {
        self.routable_if(|_| false)
    }

    /// Sets the test for requests that a primary can execute. The node that receives any other executes it.
    pub(crate) const fn routable_if(mut self, is_routable: fn(Args<'_>) -> bool) -> Self {
        self.is_routable = Some(is_routable);
        self
    }

    /// Sets how a blocking request states its timeout, and how it is rewritten before its first attempt.
    pub(crate) const fn blocks(
        mut self,
        timeout: BlockTimeout,
        rewrite: fn(&Session, Args<'_>) -> OwnedArgs,
    ) -> Self {
        self.block_timeout = Some(timeout);
        self.before_blocking = Some(rewrite);
        self
    }

    pub(crate) const fn waits_to(mut self, interest: fn(Args<'_>) -> Option<Interest>) -> Self {
        self.interest = interest;
        self
    }

    /// Like [`blocks`](Self::blocks), for a request that waits for the new entries of a consumer group.
    pub(crate) const fn blocks_for_group(mut self, timeout: BlockTimeout, reader: GroupReader) -> Self {
        self.block_timeout = Some(timeout);
        self.group_reader = Some(reader);
        self
    }

    pub(crate) const fn spares_consumers(mut self, spares: fn(Args<'_>) -> bool) -> Self {
        self.spares_consumers = spares;
        self
    }

    /// Sets the test for requests that change what the nodes share, if the flag `WRITE` does not say it.
    pub(crate) const fn changes_shared_if(mut self, changes: fn(Args<'_>) -> bool) -> Self {
        self.changes_shared = Some(changes);
        self
    }

    pub(crate) const fn repeatable(mut self, change: Repeatable) -> Self {
        self.repeatable = Some(change);
        self
    }

    pub(crate) const fn strong_use(mut self, strong_use: StrongUse) -> Self {
        self.strong_use = strong_use;
        self
    }

    pub(crate) const fn source_use(mut self, source_use: SourceUse) -> Self {
        self.source_use = Some(source_use);
        self
    }

    pub(crate) const fn target_database(mut self, place: TargetDatabase) -> Self {
        self.target_database = Some(place);
        self
    }

    pub(crate) const fn channels(mut self, channels: Channels) -> Self {
        self.channels = Some(channels);
        self
    }

    pub(crate) const fn key_prefix(mut self, find: fn(Args<'_>) -> &[u8]) -> Self {
        self.key_prefix = Some(find);
        self
    }

    pub(crate) const fn credentials(mut self, is_credential: fn(Args<'_>, usize) -> bool) -> Self {
        self.is_credential = is_credential;
        self
    }

    pub(crate) const fn keeps_expiry(mut self, keeps: fn(Args<'_>) -> bool) -> Self {
        self.keeps_expiry = keeps;
        self
    }

    pub(crate) const fn sets_expiry(mut self, sets: fn(Args<'_>) -> bool) -> Self {
        self.sets_expiry = sets;
        self
    }

    pub(crate) const fn event(mut self, name: fn(Args<'_>, usize) -> &'static str) -> Self {
        self.event = Some(name);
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
}
