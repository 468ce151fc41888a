//! Tests wall clocks that all jump at once, as when the nodes' shared machine sets its clock or resumes from
//! suspend, and clocks that are allowed to differ widely.

use std::time::Duration;

use rumour_sim::Simulation;
use rumour_sim::runner::Settings;
use rumour_sim::scenario::find;
use tokio::time::sleep;

use crate::determinism::WALL_BUDGET;

#[test]
fn simultaneous_clock_jump_does_not_block_writes() {
    for (seed, jump_ms) in [(1, 736), (2, 30_000), (3, 3_600_000)] {
        let outcome = Simulation::new(seed).nodes(3).run(async move |cluster| {
            sleep(Duration::from_secs(5)).await;
            for node in 0..3 {
                cluster.jump_clock(node, jump_ms);
            }
            let mut refused = Vec::new();
            for write in 0..100 {
                let written = cluster.cache(write % 3).unwrap().set("key", write.to_string()).await;
                refused.extend(written.err().map(|error| error.to_string()));
                sleep(Duration::from_millis(50)).await;
            }
            refused
        });
        assert_eq!(outcome.unwrap().output, Some(vec![]), "clocks were set by {jump_ms} ms");
    }
}

#[test]
fn timeouts_follow_the_allowed_skew() {
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(0) };
    let report = find("wide-skew").unwrap().run(4, settings).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}
