use std::time::Duration;

use proptest::prelude::*;
use tokio::time::advance;

use super::*;

const BEGIN_MS: u64 = 1_790_000_000_000;
const HOUR_MS: i64 = 3_600_000;

/// Test clocks based on tokio's paused time, which does not advance during a simulated suspend. The wall
/// clock is off by `error_ms`.
struct Wall {
    began: Instant,
    error_ms: AtomicI64,
    suspended_ms: AtomicU64,
}

impl Wall {
    fn right_ms(&self) -> u64 {
        BEGIN_MS + self.began.elapsed().as_millis() as u64 + self.suspended_ms.load(Ordering::Relaxed)
    }
}

impl WallClock for Wall {
    fn now_ms(&self) -> u64 {
        self.right_ms().saturating_add_signed(self.error_ms.load(Ordering::Relaxed))
    }

    fn steady_ms(&self) -> Option<u64> {
        Some(self.right_ms() - BEGIN_MS / 2)
    }
}

fn clock(error_ms: i64) -> (Arc<Wall>, NodeClock) {
    let wall = Arc::new(Wall {
        began: Instant::now(),
        error_ms: AtomicI64::new(error_ms),
        suspended_ms: AtomicU64::new(0),
    });
    let clock = NodeClock::new(wall.clone(), ActorId::new(1), 500, Arc::default());
    (wall, clock)
}

fn peer(name: &str) -> PeerInfo {
    let addr = std::net::SocketAddr::from(([10, 0, 0, 1], 7400));
    PeerInfo { node: name.parse().expect("a name"), incarnation: 1, started_ms: 1, addr }
}

/// Records readings from two peers with correct clocks.
fn read_peer_clocks(wall: &Wall, clock: &NodeClock) {
    for name in ["a", "b"] {
        let now_ms = clock.steady_ms();
        let reading =
            SkewSample { sent_ms: now_ms, received_ms: now_ms, wall_ms: wall.right_ms(), lead_ms: Some(0) };
        assert!(clock.read(&peer(name), reading));
    }
}

#[tokio::test(start_paused = true)]
async fn forward_jump_affects_neither_stamps_nor_expiry() {
    let (wall, clock) = clock(0);
    read_peer_clocks(&wall, &clock);
    assert_eq!(clock.settle(), []);
    let before = clock.mint(None);
    wall.error_ms.store(HOUR_MS, Ordering::Relaxed);
    let between = clock.mint(None);
    assert!(between > before && between.time.millis() == BEGIN_MS);
    for _ in 0..8 {
        advance(Duration::from_millis(250)).await;
        clock.judge();
    }
    assert_eq!(clock.check(), Err(CacheError::ClockFault { off_ms: HOUR_MS, limit_ms: 500, peers: 2 }));
    assert_eq!(clock.now_ms(), BEGIN_MS + 2_000);
    assert_eq!(clock.send_time(), between.time, "a wrong clock is not passed on");
    assert!(clock.observe(Hlc::from_parts(BEGIN_MS + 2_400, 0)).is_ok());
    assert!(clock.observe(Hlc::from_parts(BEGIN_MS + 2_600, 0)).is_err(), "judged by the peers' clocks");

    wall.error_ms.store(0, Ordering::Relaxed);
    clock.judge();
    assert_eq!(clock.judge(), [ClockChange { node: None, fault_ms: None }]);
    assert_eq!(clock.check(), Ok(()));
    assert!(clock.mint(None) > between);
}

#[tokio::test(start_paused = true)]
async fn stamps_and_expiry_stop_at_the_end_of_a_lease() {
    let (wall, clock) = clock(0);
    read_peer_clocks(&wall, &clock);
    assert_eq!(clock.settle(), []);
    clock.hold_at(Some(clock.steady_ms() + 2_000));
    advance(Duration::from_secs(20)).await;
    let times = [clock.send_time(), clock.mint(None).time, clock.mint_at(clock.now_ms(), None).time];
    assert_eq!((times.map(Hlc::millis), clock.due_ms()), ([BEGIN_MS + 2_000; 3], BEGIN_MS + 2_000));
    clock.hold_at(None);
    assert_eq!(clock.mint(None).time.millis(), BEGIN_MS + 20_000);
}

#[tokio::test(start_paused = true)]
async fn node_far_behind_still_follows_its_peers() {
    let (wall, clock) = clock(-HOUR_MS);
    let theirs = Hlc::from_parts(BEGIN_MS, 7);
    assert_eq!(clock.due_ms(), 0, "nothing expires by a clock that was not compared");
    assert!(clock.observe(theirs).is_err());
    read_peer_clocks(&wall, &clock);
    assert_eq!(clock.settle(), [ClockChange { node: None, fault_ms: Some(-HOUR_MS) }]);
    assert!(clock.observe(theirs).is_ok());
    assert!(clock.check().is_err());
    assert_eq!(clock.due_ms(), BEGIN_MS);
    assert!(clock.mint(None).time > theirs);
}

#[tokio::test(start_paused = true)]
async fn future_stamps_block_writes_until_time_catches_up() {
    let (wall, clock) = clock(10_000);
    clock.settle();
    let ahead = clock.mint(None);
    assert_eq!(ahead.time.millis(), BEGIN_MS + 10_000, "alone it cannot know");
    read_peer_clocks(&wall, &clock);
    wall.error_ms.store(0, Ordering::Relaxed);
    clock.judge();
    assert_eq!(clock.check(), Err(CacheError::StampsAhead { ahead_ms: 10_000, limit_ms: 500 }));
    advance(Duration::from_millis(9_600)).await;
    clock.judge();
    assert_eq!(clock.check(), Ok(()));
    assert!(clock.mint(None) > ahead);
}

#[tokio::test(start_paused = true)]
async fn time_continues_when_the_clock_is_set_back_and_then_slowly_meets_it() {
    let (wall, clock) = clock(HOUR_MS);
    clock.settle();
    let before_ms = clock.now_ms();
    wall.error_ms.store(0, Ordering::Relaxed);
    clock.judge();
    assert_eq!((clock.now_ms(), clock.lead_ms(), clock.check()), (before_ms, HOUR_MS.unsigned_abs(), Ok(())));

    for (days, lead_ms) in [(5, 1_872_000), (6, 0)] {
        advance(Duration::from_hours(24 * days)).await;
        clock.judge();
        assert_eq!((clock.lead_ms(), clock.now_ms()), (lead_ms, wall.right_ms() + lead_ms));
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_takes_the_lead_of_its_only_peer() {
    let (wall, clock) = clock(0);
    assert_eq!(clock.vote(), (BEGIN_MS, None));
    let now_ms = clock.steady_ms();
    let reading =
        SkewSample { sent_ms: now_ms, received_ms: now_ms, wall_ms: wall.right_ms(), lead_ms: Some(HOUR_MS) };
    assert!(clock.read(&peer("a"), reading));
    assert_eq!(clock.settle(), []);
    assert_eq!((clock.vote(), clock.check()), ((BEGIN_MS, Some(HOUR_MS)), Ok(())));
    assert!(clock.observe(Hlc::from_parts(BEGIN_MS + HOUR_MS.unsigned_abs(), 0)).is_ok());
}

#[tokio::test(start_paused = true)]
async fn later_snapshot_moves_the_time_unless_most_peers_lack_it() {
    let (wall, clock) = clock(0);
    read_peer_clocks(&wall, &clock);
    clock.settle();
    clock.resume_after(Hlc::from_parts(BEGIN_MS + 10_000, 0));
    clock.judge();
    assert_eq!(clock.check(), Err(CacheError::BehindSnapshot { behind_ms: 10_000 }));

    ["a", "b"].into_iter().for_each(|name| clock.forget(&peer(name).node));
    clock.judge();
    assert_eq!((clock.now_ms(), clock.check()), (BEGIN_MS + 10_000, Ok(())));
}

#[tokio::test(start_paused = true)]
async fn stamps_are_current_right_after_a_suspend() {
    let (wall, clock) = clock(0);
    read_peer_clocks(&wall, &clock);
    assert_eq!(clock.settle(), []);
    assert!(!clock.is_in_doubt());
    let before = clock.mint(None);
    wall.suspended_ms.store(HOUR_MS.unsigned_abs(), Ordering::Relaxed);
    let after = clock.mint(None);
    assert_eq!(after.time.millis() - before.time.millis(), HOUR_MS.unsigned_abs());
    assert_eq!((clock.check(), clock.judge()), (Ok(()), vec![]));
    assert_eq!(clock.now_ms(), wall.right_ms());
    assert!(clock.is_in_doubt(), "the peers' clocks are read at once");
    assert!(!clock.is_in_doubt());
}

/// Clocks whose milliseconds begin at different moments, as those of a real machine do. Each reading takes
/// `reading_us`.
struct Unaligned {
    elapsed_us: AtomicU64,
    reading_us: u64,
}

impl Unaligned {
    fn read_us(&self) -> u64 {
        self.elapsed_us.fetch_add(self.reading_us, Ordering::Relaxed)
    }
}

impl WallClock for Unaligned {
    fn now_ms(&self) -> u64 {
        BEGIN_MS + (self.read_us() + 400) / 1_000
    }

    fn steady_ms(&self) -> Option<u64> {
        Some(self.read_us() / 1_000)
    }
}

#[test]
fn time_does_not_step_back_while_the_wall_clock_is_left_alone() {
    for reading_us in [1, 30, 700, 2_100, 9_000] {
        let wall = Arc::new(Unaligned { elapsed_us: AtomicU64::new(0), reading_us });
        let clock = NodeClock::new(wall.clone(), ActorId::new(1), 500, Arc::default());
        clock.settle();
        for _ in 0..2_000 {
            let before_ms = clock.now_ms();
            clock.judge();
            let after_ms = clock.now_ms();
            assert!(after_ms >= before_ms, "{after_ms} after {before_ms}, with readings of {reading_us} µs");
            let off_ms = wall.now_ms().abs_diff(after_ms);
            assert!(off_ms <= 2 + 2 * reading_us / 1_000, "{off_ms} ms from the wall clock");
        }
    }
}

#[test]
fn clock_fault_message_distinguishes_a_single_peer() {
    let alone = CacheError::ClockFault { off_ms: -900, limit_ms: 500, peers: 1 }.to_string();
    assert!(alone.contains("900 ms behind its only peer's") && alone.contains("either clock"), "{alone}");
    let many = CacheError::ClockFault { off_ms: 900, limit_ms: 500, peers: 4 }.to_string();
    assert!(many.contains("900 ms ahead of the median of its 4 peers'"), "{many}");
}

proptest! {
    /// Covers arbitrary wall clock jumps, with and without peers.
    #[test]
    fn stamps_rise_however_the_clock_jumps(jumps in prop::collection::vec((-7_200_000_i64..7_200_000, 0_u64..3_000, any::<bool>()), 1..40)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
        runtime.block_on(async {
            let (wall, clock) = clock(0);
            clock.settle();
            let mut last = clock.mint(None);
            for (error_ms, pass_ms, reads_peers) in jumps {
                wall.error_ms.store(error_ms, Ordering::Relaxed);
                if reads_peers {
                    read_peer_clocks(&wall, &clock);
                }
                advance(Duration::from_millis(pass_ms)).await;
                clock.judge();
                let next = clock.mint(None);
                prop_assert!(next > last && next.time > last.time);
                last = next;
            }
            Ok(())
        })?;
    }
}
