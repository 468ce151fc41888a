//! Sends one client's commands to their owners. Each *round* sends the commands that have not been executed yet, in one
//! request per owner.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use smallvec::SmallVec;
use tokio::time::{Instant, timeout_at};

use super::commands::{ForwardedAnswer, ForwardedCommands, Part};
use super::queue::CommandBatch;
use super::sender::LinkSender;
use super::turns::{EarlierTurns, ForwardingTurn, TurnUse};
use super::{ExecutingNode, ForwardingService, SlotVisit, Work};
use crate::base::timeouts::LAG_LIMIT;
use crate::base::traces::Tracer;
use crate::protocols::peers::send_queue::Health;

/// After this many rounds, or this much time, the client's node fetches the keys of the remaining commands.
const ROUNDS_LIMIT: usize = 5;
const RETRY_TIME_LIMIT: Duration = Duration::from_secs(2);

impl ForwardingService {
    /// Lets owners execute the commands. Afterwards each has its [answer](ForwardedCommands::answer). The first round
    /// sends them as `work`, and later ones as the result of `again`.
    pub(crate) async fn forward(
        self: &Arc<Self>,
        forwarded: &mut ForwardedCommands,
        work: Work,
        again: impl FnOnce() -> Work,
        turn: TurnUse,
    ) {
        let began = Instant::now();
        let earlier = self.round(forwarded, &work, turn == TurnUse::Take, began).await;
        if !forwarded.parts.is_empty() && !forwarded.is_answered() {
            Box::pin(self.retry(forwarded, again(), began + RETRY_TIME_LIMIT)).await;
        }
        if forwarded.parts.iter().any(Part::is_lost) {
            let lost = forwarded.updates().filter(|(answer, _)| *answer == ForwardedAnswer::Lost);
            self.replica.counters.unconfirmed.add(lost.count() as u64);
        }
        if turn != TurnUse::Held {
            // Without a turn of its own, it can also wait for later windows, whose batches may have overtaken its own.
            let earlier = earlier.unwrap_or_else(|| self.links.lock().turns.on(forwarded.slots()));
            earlier.wait().await;
        }
    }

    async fn retry(self: &Arc<Self>, forwarded: &mut ForwardedCommands, work: Work, deadline: Instant) {
        for _ in 1..ROUNDS_LIMIT {
            let now = Instant::now();
            if now >= deadline || forwarded.is_answered() {
                return;
            }
            if forwarded.parts.iter().any(Part::is_declined) {
                // The slots may have moved.
                self.links.lock().ranked_at = None;
            }
            self.round(forwarded, &work, false, now).await;
        }
    }

    /// If the commands take a turn, returns the turns before it.
    async fn round(
        self: &Arc<Self>,
        forwarded: &mut ForwardedCommands,
        work: &Work,
        takes_turn: bool,
        now: Instant,
    ) -> Option<EarlierTurns> {
        let first = forwarded.parts.len();
        self.assign_owners(forwarded, work, now);
        if forwarded.parts[first..].iter().any(|part| part.has_updates) {
            self.gate.activate();
            self.enter_updated_slots(forwarded, first).await;
        }
        if self.may_overtake(forwarded, first, now) {
            let parts = first..forwarded.parts.len();
            let are_ready = join_all(parts.map(|index| self.bring_up_to_date(forwarded, index))).await;
            for (part, is_ready) in forwarded.parts[first..].iter_mut().zip(are_ready) {
                part.is_withheld = !is_ready;
            }
        }

        let asked_at = Instant::now();
        let earlier = self.submit(forwarded, first, work, takes_turn, asked_at);
        for index in first..forwarded.parts.len() {
            if !self.await_result(forwarded, index, first == 0, asked_at).await {
                forwarded.parts[index].result = None;
            }
        }
        earlier
    }

    /// Groups the unanswered commands into new parts. All commands of a slot get the same owner, or none.
    fn assign_owners(&self, forwarded: &mut ForwardedCommands, work: &Work, now: Instant) {
        let first = forwarded.parts.len();
        let links = self.ranked_links(now);
        let mut assigned = SmallVec::<(u16, Option<usize>), 32>::new();
        for at in 0..forwarded.commands.len() {
            if first > 0 && forwarded.answer(at).is_some() {
                continue;
            }
            let ForwardedCommands { keys, commands, parts, .. } = &mut *forwarded;
            let command = &mut commands[at];
            let slots = keys[command.keys.clone()].iter().map(|key| key.slot);
            let earlier = assigned.iter().find(|(slot, _)| *slot == command.slot).map(|(_, part)| *part);
            command.part = earlier.unwrap_or_else(|| {
                let executor = self.gate.is_active().then(|| self.gate.executor_of(command.slot)).flatten();
                let failures = |owner| {
                    parts[..first].iter().filter(|it| it.incarnation == owner && it.has_failed()).count()
                };
                let link = links.choose(&slots, executor, work, failures, now)?;
                let known = (first..parts.len()).find(|index| parts[*index].incarnation == link.incarnation);
                Some(known.unwrap_or_else(|| {
                    parts.push(Part::new(link, work));
                    parts.len() - 1
                }))
            });
            assigned.push((command.slot, command.part));
            if let Some(index) = command.part {
                parts[index].count += 1;
                parts[index].has_updates |= command.is_update;
            }
        }
    }

    async fn enter_updated_slots(&self, forwarded: &mut ForwardedCommands, first: usize) {
        let mut updated = SmallVec::<(u16, u16), 32>::new();
        for command in forwarded.commands.iter().filter(|command| command.is_update) {
            let Some(part) = command.part.filter(|part| *part >= first) else { continue };
            updated.extend(forwarded.keys[command.keys.clone()].iter().map(|key| (key.slot, part as u16)));
        }
        updated.sort_unstable();
        for (slot, index) in updated {
            let part = &mut forwarded.parts[usize::from(index)];
            self.enter_slot(&mut part.visit, slot, ExecutingNode::Peer(part.incarnation)).await;
        }
    }

    /// Returns whether this node may have a write of a key that an owner lacks, in a copy or in its logs.
    fn has_copy(&self, key: &[u8], slot: u16) -> bool {
        let store = &self.replica.store;
        self.replica.fanout.may_have_unstored(key, slot)
            || store.is_occupied(slot) && store.version(key).is_some()
    }

    /// Returns whether a chosen owner may lack an earlier write of this node's clients.
    fn may_overtake(&self, forwarded: &ForwardedCommands, first: usize, now: Instant) -> bool {
        if forwarded.all_keys().any(|(key, slot)| self.has_copy(key, slot)) {
            return true;
        }
        if !self.gate.is_active() {
            return false;
        }
        let links = self.links.lock();
        forwarded.commands.iter().any(|command| {
            let Some(part) = command.part.filter(|part| *part >= first) else { return false };
            let mut latest =
                forwarded.keys[command.keys.clone()].iter().filter_map(|key| links.affinity(key.slot, now));
            latest.any(|affinity| affinity.incarnation != forwarded.parts[part].incarnation)
        })
    }

    /// Waits until a part's owner has the writes that this node and other owners have made to its keys for this
    /// node's clients. Returns whether it has them.
    async fn bring_up_to_date(&self, forwarded: &ForwardedCommands, index: usize) -> bool {
        let part = &forwarded.parts[index];
        let copies = Vec::from_iter(forwarded.keys_of(index).filter(|(key, slot)| self.has_copy(key, *slot)));
        if !copies.is_empty() {
            let may_hedge = part.is_short && !self.is_busy(forwarded, index);
            let patience = if may_hedge { part.patience.late } else { part.patience.silent };
            if !self.deliver_log(&part.prober.peer, patience).await {
                self.reads.paces.lock().missed(part.prober.peer.node(), Instant::now());
                return false;
            }
            if !copies
                .iter()
                .all(|(key, _)| self.replica.foreign_copies().queues_all_for(key, part.incarnation))
            {
                return false;
            }
        }
        let slots = Vec::from_iter(forwarded.keys_of(index).map(|(_, slot)| slot));
        let updated = self.links.lock().updated_elsewhere(slots, part.incarnation, Instant::now());
        self.await_updates(part.incarnation, &updated, Instant::now() + part.patience.silent).await
    }

    /// Returns whether a part's slots have writes in flight. Another owner may lack one that a read has already shown.
    fn is_busy(&self, forwarded: &ForwardedCommands, index: usize) -> bool {
        forwarded.keys_of(index).any(|(_, slot)| self.gate.executor_of(slot).is_some())
    }

    /// Sends the parts. Short commands join those of other clients. If the commands take a turn, returns the turns before it.
    fn submit(
        self: &Arc<Self>,
        forwarded: &mut ForwardedCommands,
        first: usize,
        work: &Work,
        takes_turn: bool,
        now: Instant,
    ) -> Option<EarlierTurns> {
        let is_followed =
            forwarded.is_tracked || self.replica.tracer.as_ref().is_some_and(Tracer::follows_any);
        let mut links = self.links.lock();
        let mut new_senders = Vec::new();
        for index in first..forwarded.parts.len() {
            let part = &mut forwarded.parts[index];
            let Some(link) =
                links.to(part.incarnation).filter(|it| !part.is_withheld && !it.queue.is_suspended())
            else {
                part.visit = SlotVisit::default();
                continue;
            };
            if !work.is_short() {
                let mut batch = CommandBatch::new(work.clone(), now);
                forwarded.fill(index, &mut batch);
                let followed = forwarded.keys_of(index).filter(|_| is_followed);
                batch.followed = followed.map(|(key, _)| Bytes::copy_from_slice(key)).collect();
                batch.is_cautious = forwarded.needs_quorum && first == 0;
                self.send_alone(link, batch);
                continue;
            }
            let batch = link.queue.open_for(work, part.count, now);
            let is_new = batch.count == 0;
            forwarded.fill(index, batch);
            match &link.sender {
                Some(wake) if is_new => wake.notify_one(),
                Some(_) => {}
                None => new_senders.push((link.prober.clone(), link.sender.insert(Arc::default()).clone())),
            }
        }

        // Under the same lock, so that the turns have the order of the batches.
        let patience = forwarded.parts.iter().map(|part| part.patience.silent).max().unwrap_or(LAG_LIMIT);
        let earlier = takes_turn.then(|| links.turns.on(forwarded.slots()));
        let number = takes_turn.then(|| links.turns.begin(forwarded.slots(), now + patience));
        drop(links);
        if let Some(number) = number {
            forwarded.turn = Some(ForwardingTurn { service: self.clone(), number });
        }
        for (prober, wake) in new_senders {
            self.peers.spawn(LinkSender { service: self.clone(), prober, wake }.run());
        }
        let mut paces = self.reads.paces.lock();
        forwarded.parts[first..].iter().for_each(|_| paces.asks());
        earlier
    }

    /// Waits for the result of a part. If it only reads, returns `false` once another owner should be tried.
    async fn await_result(
        &self,
        forwarded: &ForwardedCommands,
        index: usize,
        may_hedge: bool,
        asked_at: Instant,
    ) -> bool {
        let part = &forwarded.parts[index];
        let Some(result) = part.result.as_ref().filter(|result| result.get().is_none()) else { return true };
        if part.has_updates {
            result.wait().await;
            return true;
        }
        // An owner that lacks invalidations gets them first. That round trip does not make it late.
        let trips = if self.replica.store.invalidations().has_any() { 2 } else { 1 };
        let mut late_at = asked_at + trips * part.patience.late;
        while timeout_at(late_at, result.wait()).await.is_err() {
            if result.is_arriving.load(Relaxed) {
                result.wait().await;
                break;
            }
            let now = Instant::now();
            let health = part.patience.judge(part.prober.silence(now));
            let is_late =
                may_hedge && !self.is_busy(forwarded, index) && (part.is_short || health == Health::Late);
            if health == Health::Silent
                || is_late && self.reads.paces.lock().try_hedge([part.prober.peer.node()], now)
            {
                return false;
            }
            late_at = now + part.patience.late;
        }
        true
    }
}
