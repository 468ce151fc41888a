use super::*;

fn usage(policy: EvictionPolicy) -> Usage {
    Usage::new(policy, Arc::new(Ticks::new(policy)), Newcomers::new(Arc::default()), Arc::default(), 1)
}

fn idle_ms(usage: &Usage, access: u16, changed_ms: u64, now_ms: u64) -> u64 {
    match usage.key_use(access, changed_ms, now_ms) {
        KeyUse::Idle(idle) => u64::try_from(idle.as_millis()).expect("a short time"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn idle_time_is_exact_after_write_and_bounded_after_read() {
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::VolatileTtl] {
        let mut usage = usage(policy);
        let start_ms = 1_700_000_000_123;
        let created = usage.created(0, 0, 100, 1, start_ms);
        for later_ms in [0, 1, 2_999, 86_400_000, 30 * 86_400_000] {
            assert_eq!(idle_ms(&usage, created, start_ms, start_ms + later_ms), later_ms);
        }
        for read_ms in [0, 5_000, 9_999, 86_400_000, 655_340_000, 655_350_000, 6_000_000_000] {
            let read = usage.used(created, false, 1, start_ms + read_ms);
            for later_ms in [0, 1, 9_999, 10_000, 25_000, 86_400_000, 7 * 86_400_000] {
                let recorded = idle_ms(&usage, read, start_ms, start_ms + read_ms + later_ms);
                assert!(recorded <= later_ms && recorded + READ_UNIT_MS >= later_ms, "{recorded} {later_ms}");
            }
            assert_eq!(usage.used(read, true, 1, start_ms + read_ms), created);
        }
    }
}

#[test]
fn lru_idle_time_is_measured_in_ticks() {
    let policy = EvictionPolicy::AllKeysLru;
    let mut usage = usage(policy);
    let start_ms = 1_700_000_000_000;
    let created = usage.created(0, 0, 100, 1, start_ms);
    assert_eq!(idle_ms(&usage, created, start_ms, start_ms + 60_000), 0, "nothing else was used");
    let mut latest = created;
    for second in 1..=100 {
        // One more use than fit between two ticks.
        let uses = if second == 1 { 1 } else { 10 * USES_PER_TICK + 1 };
        for _ in 0..uses {
            latest = usage.used(latest, false, 10, start_ms + second * 1000);
        }
        assert_eq!(u64::from(latest), second);
    }
    let now_ms = start_ms + 100_000;
    assert_eq!(idle_ms(&usage, latest, start_ms, now_ms), 0);
    assert_eq!(idle_ms(&usage, created, start_ms, now_ms), 98_000, "the next tick came after 2 s");
    assert_eq!(idle_ms(&usage, created, start_ms + 70_000, now_ms), 30_000, "never used before the change");
}
