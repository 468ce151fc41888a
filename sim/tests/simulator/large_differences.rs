//! Tests the traffic with which sync repairs large keys.

use std::ops::Range;
use std::time::Duration;

use rumour::Tuning;
use rumour::internals::{Fields, Writer};
use rumour_sim::Simulation;
use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::sleep;

use crate::output_of;

/// The leading `+` marks the key as a collection for the checkers.
const SET: &[u8] = b"+set-large";
const NAME_BYTES: usize = 5_000;
const SECOND: Duration = Duration::from_secs(1);

fn add(cluster: &Cluster, node: usize, members: Range<usize>) {
    let names = members.map(|member| format!("{member:.<NAME_BYTES$}"));
    let put = |key: &mut Writer<'_>| {
        key.members().map(|mut set| names.for_each(|name| set.put(name.as_bytes(), (), None)))
    };
    cluster.engine(node).unwrap().write(SET, put).unwrap().unwrap();
}

fn members(cluster: &Cluster, node: usize) -> Option<usize> {
    cluster.engine(node).unwrap().read(SET, |view| view?.members().map(Fields::len))
}

#[test]
fn sync_sends_only_the_members_that_differ() {
    let tuning = Tuning { sync_interval: 3 * SECOND, ..Tuning::default() };
    let outcome = Simulation::new(1).nodes(3).tuning(tuning).run(|cluster| async move {
        add(&cluster, 0, 0..400);
        sleep(10 * SECOND).await;
        // Only sessions with the third node can deliver the next writes.
        cluster.cut(Cut::BothWays, &[0], &[1]);
        let delivered = || cluster.world().network().traffic().delivered_bytes;
        let before = delivered();
        add(&cluster, 0, 400..402);
        add(&cluster, 1, 402..404);
        sleep(30 * SECOND).await;
        cluster.join_sides();
        ([0, 1].map(|node| members(&cluster, node)), delivered() - before)
    });
    let (members, bytes) = output_of(outcome);
    assert_eq!(members, [Some(404); 2]);
    assert!(bytes < 1_000_000, "the links carried {bytes} bytes, and the set has 2 MB");
}
