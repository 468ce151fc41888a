//! Tests that the traffic of `FUNCTION LOAD` does not depend on the number of libraries.

use std::ops::Range;
use std::time::Duration;

use rumour::Tuning;
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::sleep;

use crate::deposed::{SECOND, call};
use crate::output_of;

/// Loads libraries at node 0, and returns the bytes that it has sent to node 1 meanwhile.
async fn load(cluster: &Cluster, numbers: Range<usize>) -> u64 {
    let sent = || cluster.world().network().link_bytes(cluster.address(0), cluster.address(1));
    let before = sent();
    for number in numbers {
        let source =
            format!("#!lua^name=l{number}\nredis.register_function('f{number}',function()return(1)end)");
        call(cluster, 0, &format!("FUNCTION LOAD {source}")).await;
    }
    sent() - before
}

#[test]
fn load_sends_only_its_own_library_also_around_a_broken_link() {
    // A periodic comparison lists all libraries.
    let tuning = Tuning { sync_interval: Duration::from_hours(1), ..Tuning::default() };
    let simulation = Simulation::new(1).nodes(3).tuning(tuning).configure(|_, node| node);
    output_of(simulation.run(|cluster| async move {
        sleep(15 * SECOND).await;
        let first = load(&cluster, 0..20).await;
        load(&cluster, 20..300).await;
        let later = load(&cluster, 300..320).await;
        assert!(later < 2 * first, "{later} bytes after {first}");

        cluster.cut(Cut::BothWays, &[0], &[2]);
        sleep(15 * SECOND).await;
        let passed_on = load(&cluster, 320..340).await;
        assert!(passed_on < 2 * first, "{passed_on} bytes after {first}");
        assert_eq!(call(&cluster, 2, "FCALL f339 0").await, ":1\r\n");
    }));
}
