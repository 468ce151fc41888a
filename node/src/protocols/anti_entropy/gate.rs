//! Decides when a sync session may run, so that it does not send what a log or a copy is delivering.
//!
//! The gate only delays sessions. It never changes what they compare or prove.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use rumour_crdt::ActorId;
use tokio::time::Instant;

use crate::base::timeouts::{SLOW_REPLY_TIMEOUT, SYNC_STALL_TIMEOUT};
use crate::replica::clock::SteadyTime;

/// A log has a backlog if it takes longer than this to deliver a change.
pub(super) const BACKLOG_LAG: Duration = Duration::from_millis(1_250);
/// A backlog stops delaying sessions after this many rounds in which it has not shrunk.
const STEADY_ROUNDS: u32 = 3;
/// How long a backlog delays sessions unless a round leaves it smaller. Another peer may have a far better link.
pub(super) const BACKLOG_PATIENCE: Duration = SYNC_STALL_TIMEOUT.saturating_mul(5);
/// The longest wait for backlogs. Each one that shrinks is finite, but those of several writers can overlap forever.
pub(super) const BACKLOG_WAIT_LIMIT: Duration = Duration::from_secs(1_800);
/// How long a writer's notice of its backlog is valid.
const NOTICE_LIFETIME: Duration = Duration::from_secs(3);
/// After a partition, the members reconnect within this time of each other.
const RECONNECTION_SPREAD: Duration = Duration::from_secs(6);
/// A writer announces its backlog within this time of connecting.
const FIRST_NOTICE_WITHIN: Duration = Duration::from_millis(1_500);
/// After a pause of this length, the peers may have backlogs for this node.
const PAUSE_MIN_MS: u64 = 3_000;
/// How long a source may be silent before another peer takes its place.
const SOURCE_STALL: Duration = SLOW_REPLY_TIMEOUT;
/// How long a fill counts as running without progress. It leaves time to replace a source.
const FILL_STALL: Duration = SOURCE_STALL.saturating_mul(2);
/// Once this many copies of a fill have failed midway, a source that fails is passed over.
const FAILURES_LIMIT: u32 = 8;
/// The longest that a copy waits for the backlog behind its large keys. Readiness waits meanwhile.
const COPY_BACKLOG_LIMIT: Duration = Duration::from_secs(60);
/// How long an urgent request lasts. Its callers repeat it sooner.
const URGENCY_LIFETIME: Duration = Duration::from_secs(3);

/// The state of this node and its link to one peer, at the time of a decision.
pub(super) struct SessionFacts {
    pub(super) peer: ActorId,
    /// Whether the peer has a gate too, and this node has enough data to make waiting worthwhile.
    pub(super) takes_turns: bool,
    pub(super) is_far: bool,
    /// Whether this node is gaining or handing over slots.
    pub(super) is_moving: bool,
    pub(super) is_serving: bool,
    pub(super) has_evicted_keys: bool,
    /// Whether the peer lacks writes that are not in its log.
    pub(super) lacks_unlogged: bool,
    /// The offsets of the log that the peer lacks, if it is linked.
    pub(super) undelivered: Option<Range<u64>>,
    /// The offset at which the peer has the large keys that sessions have handed to the log.
    pub(super) handed_until: u64,
}

impl SessionFacts {
    /// Returns whether keys are evicted and the peer is near. A late repair then loses keys, and duplicates are cheap.
    fn is_repair_urgent(&self) -> bool {
        self.has_evicted_keys && !self.is_far
    }

    /// Returns whether the peer's repairs keep the log busy. They request every unconfirmed key that the peer has
    /// evicted, and this node's writes may stay unconfirmed until its own repair has run.
    fn is_log_kept_busy(&self) -> bool {
        self.has_evicted_keys
            && self.undelivered.as_ref().is_some_and(|offsets| offsets.start < self.handed_until)
    }

    /// Returns whether a copy need not wait for the others. In a full cluster, taking turns would delay slot moves.
    pub(super) fn copies_in_parallel(&self) -> bool {
        self.is_repair_urgent() && self.is_serving
    }

    /// Returns whether a session may send nothing to the peer, because it has no overflow to repair.
    pub(super) fn may_leave_to_logs(&self) -> bool {
        self.takes_turns && !self.lacks_unlogged
    }

    pub(super) fn may_await_backlogs(&self) -> bool {
        self.takes_turns && !self.is_repair_urgent()
    }

    pub(super) fn may_await_peer_log(&self) -> bool {
        self.may_leave_to_logs() && !self.is_repair_urgent()
    }
}

/// The deliveries that sessions wait for. Does no I/O: `now` is passed in.
///
/// Call [`sample_log`](Self::sample_log) regularly for each peer, and [`follow_fill`](Self::follow_fill) before each
/// decision about a copy.
#[derive(Default)]
pub(super) struct SessionGate {
    logs: BTreeMap<ActorId, LogRounds>,
    /// The writers that have a backlog for this node, each with the time of its latest notice.
    notices: BTreeMap<ActorId, Instant>,
    /// Since when some notice has always been valid.
    notified_since: Option<Instant>,
    connected_at: Option<Instant>,
    /// Whether this node had enough data at the latest tick to wait for late notices.
    is_large: bool,
    /// The end of the latest pause, and whether that was long and no tick has followed it.
    resumed_ms: u64,
    was_paused: bool,
    copies: BTreeMap<ActorId, RunningCopy>,
    fill: Fill,
    /// Until this time, sessions do not wait for backlogs.
    urgent_until: Option<Instant>,
}

/// Measures a log in rounds. A round ends when the peer has all that was logged at its start.
struct LogRounds {
    round_began: Instant,
    /// The offsets that the peer lacked when the round began.
    round: Range<u64>,
    /// When a round last left less to deliver than it began with.
    shrunk_at: Instant,
    /// When the log last kept up, or was linked.
    level_at: Instant,
    /// The shortest round of the backlog, if there is one.
    shortest: Option<Duration>,
    steady_rounds: u32,
}

/// A session that fills this node, and the delivery of its large keys and of the writes behind them.
struct RunningCopy {
    /// Whether it is the fill's first with that peer. Later ones have little to transfer.
    is_first: bool,
    /// Whether the session has waited for a large key that a writer is sending.
    has_awaited_key: bool,
    /// Identifies the fill whose slots it copies.
    slot_changes: u64,
    began: Instant,
    answered_at: Instant,
}

/// The copies since this node's slots last changed.
#[derive(Default)]
struct Fill {
    slot_changes: u64,
    began: Option<Instant>,
    progressed_at: Option<Instant>,
    /// The peers that were copied from or passed over.
    done: BTreeSet<ActorId>,
    failures: u32,
}

impl LogRounds {
    fn new(round: Range<u64>, shortest: Option<Duration>, now: Instant) -> Self {
        Self { round_began: now, round, shrunk_at: now, level_at: now, shortest, steady_rounds: 0 }
    }

    fn end_round(&mut self, undelivered: &Range<u64>, now: Instant) {
        let took = now - self.round_began;
        let left = undelivered.end.saturating_sub(undelivered.start);
        let delivered = self.round.end.saturating_sub(self.round.start);
        // All waiting sessions start when a backlog ends, and each would repeat its last changes.
        let was_behind = self.shortest.is_some_and(|shortest| shortest < Duration::MAX);
        let is_draining = was_behind && left < delivered - delivered / 8;
        if took <= BACKLOG_LAG && !is_draining || left == 0 {
            *self = Self::new(undelivered.clone(), None, now);
            return;
        }
        if self.shortest.is_none_or(|shortest| took < shortest.saturating_sub(shortest / 20)) {
            self.shortest = Some(took);
            self.steady_rounds = 0;
        } else {
            self.steady_rounds += 1;
        }
        if left < delivered {
            self.shrunk_at = now;
        }
        self.round_began = now;
        self.round = undelivered.clone();
    }
}

impl SessionGate {
    /// Returns whether a session must wait for a backlog that this node knows of, or that `is_reported` by the peer.
    pub(super) fn must_await_backlog(
        &mut self,
        facts: &SessionFacts,
        is_reported: bool,
        now: Instant,
    ) -> bool {
        if self.is_urgent(facts, now) || facts.is_repair_urgent() || facts.is_log_kept_busy() {
            return false;
        }
        is_reported || self.has_backlog(facts, now)
    }

    /// Returns whether a backlog is on its way from this node to the peer, or from any writer to this node.
    pub(super) fn has_backlog(&mut self, facts: &SessionFacts, now: Instant) -> bool {
        let age = facts.undelivered.as_ref().and_then(|offsets| self.sample_log(facts.peer, offsets, now));
        age.is_some() || self.receives_backlog(now)
    }

    /// Returns whether sessions must not wait for backlogs.
    pub(super) fn is_urgent(&self, facts: &SessionFacts, now: Instant) -> bool {
        // Quorums and stops wait for a move, so one slow link must not delay it.
        facts.is_moving || self.urgent_until > Some(now)
    }

    pub(super) fn handle_urgent_request(&mut self, now: Instant) {
        self.urgent_until = Some(now + URGENCY_LIFETIME);
    }

    /// Takes the offsets that a linked peer lacks. Returns the age of the backlog, if sessions should wait for one.
    pub(super) fn sample_log(
        &mut self,
        peer: ActorId,
        undelivered: &Range<u64>,
        now: Instant,
    ) -> Option<Duration> {
        // The records that a new link finds may have any age.
        let log =
            self.logs.entry(peer).or_insert(LogRounds::new(undelivered.clone(), Some(Duration::MAX), now));
        if undelivered.start >= log.round.end {
            log.end_round(undelivered, now);
        }
        let is_behind = log.shortest.is_some() || now - log.round_began > BACKLOG_LAG;
        let age = now - log.level_at;
        let is_shrinking = log.steady_rounds < STEADY_ROUNDS && now - log.shrunk_at < BACKLOG_PATIENCE;
        (is_behind && is_shrinking && age < BACKLOG_WAIT_LIMIT).then_some(age)
    }

    /// Takes note of a pause that the clock reports.
    pub(super) fn handle_time(&mut self, time: SteadyTime) {
        if time.resumed_ms > self.resumed_ms {
            self.resumed_ms = time.resumed_ms;
            self.was_paused |= self.is_large && time.pause_ms >= PAUSE_MIN_MS;
        }
    }

    /// Forgets former peers. After a pause, assumes that each peer has a backlog, because its notice may be late.
    pub(super) fn tick(&mut self, connected: &BTreeSet<ActorId>, is_large: bool, now: Instant) {
        if std::mem::take(&mut self.was_paused) {
            for peer in connected {
                self.handle_notice(*peer, true, now);
            }
        }
        self.is_large = is_large;
        self.logs.retain(|peer, _| connected.contains(peer));
        self.notices.retain(|_, at| now - *at < NOTICE_LIFETIME);
    }

    /// Returns whether writers may have backlogs that they could not announce yet.
    fn awaits_notices(&self, now: Instant) -> bool {
        let has_just_connected = self.connected_at.is_some_and(|at| now - at < FIRST_NOTICE_WITHIN);
        self.was_paused || has_just_connected && self.is_large
    }

    pub(super) fn handle_connection(&mut self, now: Instant) {
        // A peer that keeps reconnecting must not keep sessions waiting.
        if self.connected_at.is_none_or(|at| now - at > 3 * RECONNECTION_SPREAD) {
            self.connected_at = Some(now);
        }
    }

    /// Assumes that the `absent` members are about to return with backlogs, if another peer has just connected.
    pub(super) fn expect_returns(&mut self, absent: &[ActorId], now: Instant) {
        if self.connected_at.is_some_and(|at| now - at < RECONNECTION_SPREAD) {
            for member in absent {
                self.handle_notice(*member, true, now);
            }
        }
    }

    pub(super) fn handle_notice(&mut self, writer: ActorId, has_backlog: bool, now: Instant) {
        if has_backlog {
            if !self.has_notice(now) {
                self.notified_since = Some(now);
            }
            self.notices.insert(writer, now);
        } else {
            self.notices.remove(&writer);
        }
    }

    /// Returns whether any writer is delivering a backlog to this node. Each writer judges its own progress.
    pub(super) fn receives_backlog(&self, now: Instant) -> bool {
        self.awaits_notices(now)
            || self.has_notice(now)
                && self.notified_since.is_some_and(|since| now - since < BACKLOG_WAIT_LIMIT)
    }

    /// Like [`receives_backlog`](Self::receives_backlog), but ignores the notice of `writer`.
    pub(super) fn receives_backlog_besides(&self, writer: ActorId, now: Instant) -> bool {
        self.awaits_notices(now)
            || self.receives_backlog(now)
                && self.notices.iter().any(|(other, at)| *other != writer && now - *at < NOTICE_LIFETIME)
    }

    fn has_notice(&self, now: Instant) -> bool {
        self.notices.values().any(|at| now - *at < NOTICE_LIFETIME)
    }

    /// Begins a new fill if this node's slots have changed. Returns the age of the fill.
    pub(super) fn follow_fill(&mut self, slot_changes: u64, now: Instant) -> Duration {
        if self.fill.slot_changes != slot_changes {
            // Without the progress so far, an overdue join would end at once.
            self.fill = Fill { slot_changes, progressed_at: self.fill.progressed_at, ..Fill::default() };
        }
        now - *self.fill.began.get_or_insert(now)
    }

    /// Returns whether the fill has yet to copy from a peer, and is not stalled.
    pub(super) fn expects_copy_from(&self, peer: ActorId, now: Instant) -> bool {
        let active_at = self.fill.progressed_at.max(self.fill.began);
        !self.fill.done.contains(&peer) && active_at.is_some_and(|at| now - at < SOURCE_STALL)
    }

    /// Returns whether a session with a peer would bring keys that the fill brings too.
    pub(super) fn overlaps_fill(&self, peer: ActorId, now: Instant) -> bool {
        self.expects_copy_from(peer, now)
            || self.live_copies(now).any(|copy| copy.is_first || copy.has_awaited_key)
    }

    fn live_copies(&self, now: Instant) -> impl Iterator<Item = &RunningCopy> {
        self.copies.values().filter(move |copy| now - copy.answered_at < SOURCE_STALL)
    }

    /// Begins a copy, unless another is running or one of the `nearer` peers comes first.
    pub(super) fn try_begin_copy(&mut self, source: ActorId, nearer: &[ActorId], now: Instant) -> bool {
        if self.live_copies(now).next().is_some()
            || nearer.iter().any(|peer| self.expects_copy_from(*peer, now))
        {
            return false;
        }
        self.fill.done.extend(nearer);
        self.begin_copy(source, now);
        true
    }

    pub(super) fn begin_copy(&mut self, source: ActorId, now: Instant) {
        let is_first = !self.fill.done.contains(&source);
        let slot_changes = self.fill.slot_changes;
        let copy =
            RunningCopy { is_first, has_awaited_key: false, slot_changes, began: now, answered_at: now };
        self.copies.insert(source, copy);
    }

    pub(super) fn handle_awaited_key(&mut self, source: ActorId) {
        self.copies.entry(source).and_modify(|copy| copy.has_awaited_key = true);
    }

    /// Returns whether a copy whose large keys have `arrived` may still wait for the backlog behind them. It waits no
    /// longer than it took. A quick copy cannot have caused a backlog.
    pub(super) fn may_prolong_copy(&self, facts: &SessionFacts, arrived: Instant, now: Instant) -> bool {
        let Some(copy) = self.copies.get(&facts.peer) else { return false };
        let took = arrived - copy.began;
        let has_time = took > BACKLOG_LAG && now - arrived < took.min(COPY_BACKLOG_LIMIT);
        let is_current = copy.slot_changes == self.fill.slot_changes;
        // A starting node always gains slots, so only the move of a serving node is urgent.
        let is_urgent = facts.is_moving && facts.is_serving || self.urgent_until > Some(now);
        has_time && is_current && facts.may_await_backlogs() && !is_urgent
    }

    pub(super) fn is_copying_from(&self, source: ActorId) -> bool {
        self.copies.contains_key(&source)
    }

    /// Records that a peer has too little data to be waited for.
    pub(super) fn pass_over(&mut self, peer: ActorId) {
        self.fill.done.insert(peer);
    }

    /// Records that a source still answers. The copy itself fails if its bytes stop moving.
    pub(super) fn handle_answer(&mut self, source: ActorId, now: Instant) {
        let Some(copy) = self.copies.get_mut(&source) else { return };
        copy.answered_at = now;
        if copy.is_first {
            self.fill.progressed_at = Some(now);
        }
    }

    pub(super) fn end_copy(&mut self, source: ActorId, is_complete: bool, now: Instant) {
        let Some(copy) = self.copies.remove(&source).filter(|copy| copy.is_first) else { return };
        if is_complete {
            if copy.slot_changes == self.fill.slot_changes {
                self.fill.done.insert(source);
            }
            self.fill.progressed_at = Some(now);
        } else if copy.answered_at > copy.began {
            self.fill.failures += 1;
            if self.fill.failures >= FAILURES_LIMIT {
                self.fill.done.insert(source);
            }
        }
    }

    /// Returns whether the fill makes progress.
    pub(super) fn is_copying(&self, now: Instant) -> bool {
        self.fill.progressed_at.is_some_and(|at| now - at < FILL_STALL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns for how many seconds sessions wait for a link that delivers 100 bytes a second.
    fn wait_s(backlog: u64, written_per_s: u64) -> u64 {
        let mut gate = SessionGate::default();
        let start = Instant::now();
        let is_open = |second: &u64| {
            let end = backlog + written_per_s * second;
            let undelivered = end.min(100 * second)..end;
            gate.sample_log(ActorId::new(1), &undelivered, start + Duration::from_secs(*second)).is_none()
        };
        (0..2_000).find(is_open).expect("every wait ends")
    }

    #[test]
    fn backlog_delays_sessions_only_while_it_shrinks() {
        assert_eq!(wait_s(0, 60), 0);
        assert!((27..=30).contains(&wait_s(1_200, 60)));
        assert!((65..=80).contains(&wait_s(1_600, 80)));
        assert_eq!(wait_s(300, 100), 12);
        assert_eq!(wait_s(1_000_000, 0), BACKLOG_PATIENCE.as_secs());
    }

    #[test]
    fn shrinking_backlog_extends_the_wait_up_to_a_limit() {
        assert!((380..=400).contains(&wait_s(8_000, 80)));
        assert_eq!(wait_s(20_000, 100), BACKLOG_PATIENCE.as_secs());
        assert_eq!(wait_s(25_000, 90), BACKLOG_WAIT_LIMIT.as_secs());
    }

    #[test]
    fn backlog_lasts_until_its_quick_rounds_stop_shrinking() {
        let mut gate = SessionGate::default();
        let start = Instant::now();
        let samples = [(0, 0..250), (2_500, 250..350), (3_500, 350..390), (3_900, 390..430)];
        let waits = samples.map(|(at_ms, undelivered)| {
            gate.sample_log(ActorId::new(1), &undelivered, start + Duration::from_millis(at_ms)).is_some()
        });
        assert_eq!(waits, [true, true, true, false]);
    }

    #[test]
    fn notice_lasts_until_it_is_withdrawn_or_expires() {
        let mut gate = SessionGate::default();
        let now = Instant::now();
        gate.handle_notice(ActorId::new(1), true, now);
        assert!(gate.receives_backlog(now + SECOND));
        assert!(gate.receives_backlog_besides(ActorId::new(2), now));
        assert!(!gate.receives_backlog_besides(ActorId::new(1), now));
        assert!(!gate.receives_backlog(now + NOTICE_LIFETIME));
        gate.handle_notice(ActorId::new(1), false, now);
        assert!(!gate.receives_backlog(now));
    }

    #[test]
    fn absent_member_is_expected_only_shortly_after_a_connection() {
        let mut gate = SessionGate::default();
        let start = Instant::now();
        gate.handle_connection(start);
        let is_open = |second: &u32| {
            let now = start + *second * SECOND;
            gate.expect_returns(&[ActorId::new(1)], now);
            !gate.receives_backlog(now)
        };
        assert_eq!((0..60).find(is_open), Some(8));
    }

    fn facts() -> SessionFacts {
        SessionFacts {
            peer: ActorId::new(1),
            takes_turns: true,
            is_far: true,
            is_moving: false,
            is_serving: true,
            has_evicted_keys: true,
            lacks_unlogged: false,
            undelivered: Some(0..100),
            handed_until: 0,
        }
    }

    #[test]
    fn copy_waits_for_its_backlog_no_longer_than_it_took_unless_work_is_urgent() {
        let mut gate = SessionGate::default();
        let start = Instant::now();
        gate.begin_copy(facts().peer, start);
        let wait_s = |gate: &SessionGate, took_s: u32| {
            let arrived = start + took_s * SECOND;
            (0..1_000_u32)
                .take_while(|second| gate.may_prolong_copy(&facts(), arrived, arrived + *second * SECOND))
                .count()
        };
        assert_eq!([1, 20, 600].map(|took_s| wait_s(&gate, took_s)), [0, 20, 60]);

        let arrived = start + 20 * SECOND;
        let moving = |is_serving| SessionFacts { is_moving: true, is_serving, ..facts() };
        assert!(gate.may_prolong_copy(&moving(false), arrived, arrived));
        assert!(
            !gate.may_prolong_copy(&moving(true), arrived, arrived),
            "quorums and stops wait for the move"
        );

        gate.handle_urgent_request(arrived);
        assert_eq!(wait_s(&gate, 20), 0);
        gate.follow_fill(1, start);
        assert_eq!(wait_s(&gate, 600), 0, "the new slots need a copy of their own");
    }

    #[test]
    fn urgent_sessions_do_not_wait_for_a_backlog() {
        let mut gate = SessionGate::default();
        let now = Instant::now();
        assert!(gate.must_await_backlog(&facts(), false, now));
        assert!(!gate.must_await_backlog(&SessionFacts { is_moving: true, ..facts() }, true, now));
        assert!(!gate.must_await_backlog(&SessionFacts { is_far: false, ..facts() }, true, now));
        let handing = |handed_until| SessionFacts { undelivered: Some(10..20), handed_until, ..facts() };
        assert_eq!([10, 11].map(|until| gate.must_await_backlog(&handing(until), true, now)), [true, false]);
        gate.handle_urgent_request(now);
        assert!(!gate.must_await_backlog(&facts(), true, now));
        assert!(gate.must_await_backlog(&facts(), false, now + URGENCY_LIFETIME));
    }

    #[test]
    fn backlogs_are_expected_after_a_pause() {
        let mut gate = SessionGate::default();
        let peers = BTreeSet::from([ActorId::new(1)]);
        let mut now = Instant::now();
        gate.tick(&peers, true, now);
        assert!(!gate.receives_backlog(now + SECOND));
        now += 9 * SECOND;
        gate.handle_time(SteadyTime { now_ms: 9_000, resumed_ms: 9_000, pause_ms: 9_000 });
        assert!(gate.receives_backlog(now));
        gate.tick(&peers, true, now);
        assert!(gate.receives_backlog(now + SECOND));
        assert!(!gate.receives_backlog(now + NOTICE_LIFETIME));
    }

    #[test]
    fn near_source_comes_first_and_is_replaced_if_it_stalls() {
        let mut gate = SessionGate::default();
        let [near, far] = [1, 2].map(ActorId::new);
        let mut now = Instant::now();
        gate.follow_fill(1, now);
        assert!(!gate.try_begin_copy(far, &[near], now));
        assert!(gate.try_begin_copy(near, &[], now));

        now += 600 * SECOND;
        gate.handle_answer(near, now);
        assert!(gate.overlaps_fill(far, now));
        assert!(!gate.try_begin_copy(far, &[], now));

        now += SOURCE_STALL;
        assert!(gate.is_copying(now));
        assert!(gate.try_begin_copy(far, &[near], now));
        gate.end_copy(far, true, now);
        assert!(!gate.overlaps_fill(far, now));
    }

    #[test]
    fn repeated_copy_delays_other_sessions_only_if_it_awaits_a_key() {
        let mut gate = SessionGate::default();
        let source = ActorId::new(1);
        let now = Instant::now();
        gate.pass_over(source);
        gate.begin_copy(source, now);
        assert!(!gate.overlaps_fill(source, now));

        gate.handle_awaited_key(source);
        assert!(gate.overlaps_fill(source, now));
        gate.end_copy(source, true, now);
        assert!(!gate.overlaps_fill(source, now));
    }

    #[test]
    fn change_of_slots_keeps_the_progress_and_needs_a_new_copy() {
        let mut gate = SessionGate::default();
        let source = ActorId::new(1);
        let now = Instant::now();
        gate.follow_fill(1, now);
        gate.begin_copy(source, now);
        gate.handle_answer(source, now);
        gate.follow_fill(2, now);
        assert!(gate.is_copying(now));
        gate.end_copy(source, true, now);
        assert!(gate.expects_copy_from(source, now));
    }

    #[test]
    fn copies_that_keep_failing_are_no_progress() {
        let mut gate = SessionGate::default();
        let source = ActorId::new(1);
        let mut now = Instant::now();
        for attempt in 0..=FAILURES_LIMIT {
            gate.begin_copy(source, now);
            now += FILL_STALL;
            gate.handle_answer(source, now);
            gate.end_copy(source, false, now);
            assert_eq!(gate.is_copying(now), attempt < FAILURES_LIMIT);
        }
    }
}
