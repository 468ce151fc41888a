//! Tests that the primary of the preset keeps its role until it fails or an operator moves it.

use std::time::Duration;

use rumour_sim::cluster::{Cluster, Cut};
use tokio::time::sleep;

use crate::output_of;
use crate::slow_members::{call, preset, primaries, set_round_trip, time};

const SECOND: Duration = Duration::from_secs(1);

async fn settle(cluster: &Cluster) {
    sleep(20 * SECOND).await;
    assert_eq!(primaries(cluster), [0], "a new cluster chooses the first node by name");
}

async fn assert_stays(cluster: &Cluster, primary: usize, seconds: u32) {
    for _ in 0..10 * seconds {
        assert_eq!(primaries(cluster), [primary]);
        sleep(SECOND / 10).await;
    }
}

#[test]
fn first_node_in_a_crash_loop_does_not_take_the_role_back() {
    output_of(preset().run(|cluster| async move {
        settle(&cluster).await;
        for seconds in [2, 15, 15] {
            cluster.crash(0);
            assert!(time(&cluster, 2, "INCR ~count").await < 4 * SECOND);
            cluster.start(0).await.unwrap();
            assert_stays(&cluster, 1, seconds).await;
        }
        assert_eq!(call(&cluster, 0, "INCR ~count").await, ":4\r\n");
    }));
}

#[test]
fn former_primary_returns_from_a_partition_as_a_follower() {
    output_of(preset().run(|cluster| async move {
        settle(&cluster).await;
        cluster.cut(Cut::BothWays, &[0], &[1, 2]);
        sleep(8 * SECOND).await;
        cluster.heal();
        assert_stays(&cluster, 1, 20).await;
        assert_eq!(call(&cluster, 0, "INCR ~count").await, ":1\r\n");
    }));
}

#[test]
fn short_delays_do_not_move_the_role() {
    output_of(preset().run(|cluster| async move {
        settle(&cluster).await;
        for _ in 0..4 {
            for round_trip_ms in [800, 4] {
                set_round_trip(&cluster, 0, round_trip_ms);
                assert_stays(&cluster, 0, 2).await;
            }
        }
    }));
}

#[test]
fn operator_moves_the_role_from_any_node() {
    output_of(preset().run(|cluster| async move {
        settle(&cluster).await;
        // Node 2 is a bystander, then the successor, and then the primary.
        for (count, successor) in [(1, 1), (2, 2), (3, 0)] {
            cluster.engine(2).unwrap().move_primary().await.unwrap();
            assert_eq!(call(&cluster, 1, "INCR ~count").await, format!(":{count}\r\n"));
            sleep(SECOND).await;
            assert_stays(&cluster, successor, 5).await;
        }
    }));
}
