//! Tests the frequency and the rate limit of sync.

use std::time::Duration;

use rumour::Tuning;
use rumour::internals::FaultPoint;
use rumour_sim::Simulation;
use tokio::time::{Instant, sleep};

use crate::output_of;

#[test]
fn dead_member_with_full_outbox_does_not_starve_sync() {
    let tuning = Tuning { outbox_keys_limit: 5, ..Tuning::default() };
    let outcome = Simulation::new(3).nodes(3).tuning(tuning).run(|cluster| async move {
        cluster.crash(0);
        // Wait until the crashed node's connections have timed out.
        sleep(Duration::from_secs(15)).await;
        let sessions = || cluster.engine(1).unwrap().status().sync.sessions;
        let before = sessions();
        for key in 0..120 {
            cluster.cache(1).unwrap().set(format!("key-{key}"), format!("value {key}")).await.unwrap();
            sleep(Duration::from_millis(500)).await;
        }
        let held = sessions() - before;
        cluster.start(0).await.unwrap();
        cluster.wait_until_serving(0).await;
        held
    });
    // There is one session every ten seconds, plus or minus the jitter.
    let sessions = output_of(outcome);
    assert!((4..=20).contains(&sessions), "{sessions} sessions in a minute");
}

#[test]
fn fill_respects_the_sync_rate_limit() {
    let took = |sync_rate: usize| {
        let tuning = Tuning { sync_rate, ..Tuning::default() };
        let outcome = Simulation::new(3).nodes(2).tuning(tuning).run(|cluster| async move {
            cluster.crash(1);
            let value = vec![b'v'; 1_000];
            for key in 0..4_000 {
                cluster.cache(0).unwrap().set(format!("key-{key}"), value.clone()).await.unwrap();
            }
            let began = Instant::now();
            cluster.start(1).await.unwrap();
            cluster.wait_until_serving(1).await;
            began.elapsed()
        });
        output_of(outcome)
    };
    let (free, bounded) = (took(Tuning::default().sync_rate), took(500_000));
    assert!(
        bounded > free + Duration::from_secs(4),
        "four megabytes in {bounded:?}, and in {free:?} unbounded"
    );
}

#[test]
fn restarted_node_is_sent_one_copy() {
    const KEYS: u64 = 1_000;
    let outcome = Simulation::new(3).nodes(3).run(|cluster| async move {
        for key in 0..KEYS {
            cluster.cache(0).unwrap().set(format!("key-{key}"), vec![b'v'; 1_000]).await.unwrap();
        }
        sleep(Duration::from_secs(3)).await;
        cluster.crash(2);
        let sent_by = |node| cluster.engine(node).unwrap().status().sync.entries_sent;
        let before = sent_by(0) + sent_by(1);
        cluster.start(2).await.unwrap();
        cluster.wait_until_serving(2).await;
        sleep(Duration::from_secs(5)).await;
        sent_by(0) + sent_by(1) - before
    });
    let sent = output_of(outcome);
    assert!((KEYS..=KEYS * 13 / 10).contains(&sent), "{sent} entries for {KEYS} keys");
}

#[test]
fn restarted_node_counts_for_wait_although_its_first_sessions_fail() {
    const SYNC_REQUEST: FaultPoint = FaultPoint::Request(3);
    let tuning = Tuning { sync_interval: Duration::from_secs(3_600), ..Tuning::default() };
    let outcome = Simulation::new(3).nodes(4).tuning(tuning).run(|cluster| async move {
        let sessions =
            || Vec::from_iter((0..4).map(|node| cluster.engine(node).unwrap().status().sync.sessions));
        cluster.crash(3);
        // The first session of each connection times out, in both directions.
        let delay = Duration::from_secs(65);
        cluster.delay_next(6, SYNC_REQUEST, delay);
        cluster.start(3).await.unwrap();
        cluster.wait_until_serving(3).await;
        sleep(delay).await;
        assert!(cluster.engine(0).unwrap().status().sync.failed > 0);

        let mut holders = Vec::new();
        for node in 0..4 {
            cluster.cache(node).unwrap().set(format!("key-{node}"), "value").await.unwrap();
            holders.push(cluster.engine(node).unwrap().wait_for(3, Some(Duration::from_secs(5))).await);
        }
        sleep(Duration::from_secs(5)).await;
        let before = sessions();
        sleep(Duration::from_secs(35)).await;
        (holders, before, sessions())
    });
    let (holders, before, after) = output_of(outcome);
    assert_eq!(holders, [3; 4]);
    assert_eq!(before, after, "the sessions went on");
}
