//! Tests that the default policy suits both recent and frequent keys in a small cache.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::replica::store::EvictionPolicy;
use crate::replica::store::tests::{get, limited, write};

const VALUE: [u8; 4_000] = [b'v'; 4_000];
/// Room for about 500 values.
const LIMIT: u64 = 2_100_000;
const REQUESTS: u64 = 24_000;

/// Reads each key of a trace and writes it after a miss. Returns the percentage of hits in the second half.
fn percent_hit(policy: EvictionPolicy, key_at: impl Fn(u64, &mut SmallRng) -> u64) -> f64 {
    let (store, mut minter) = limited(policy, LIMIT);
    let mut rng = SmallRng::seed_from_u64(1);
    let mut hits = 0;
    for request in 0..REQUESTS {
        let key = key_at(request, &mut rng).to_string();
        if get(&store, key.as_bytes(), 1000).is_none() {
            write(&store, &mut minter, key.as_bytes(), Some(&VALUE), 1000);
        } else if request >= REQUESTS / 2 {
            hits += 1;
        }
    }
    200.0 * f64::from(hits) / REQUESTS as f64
}

#[test]
fn keys_that_are_popular_only_briefly_hit_as_often_as_under_lru() {
    for (reads, window) in [(8, 200), (2, 250)] {
        let trace = |request, rng: &mut SmallRng| request / reads + rng.random_range(0..window);
        let lru = percent_hit(EvictionPolicy::AllKeysLru, trace);
        let lfu = percent_hit(EvictionPolicy::AllKeysLfu, trace);
        assert!(lfu > lru - 1.0, "{reads} reads: {lfu} % against {lru} %");
    }
}

#[test]
fn popular_keys_outlast_scans() {
    let is_scan = |request| request % 3_000 >= 2_000;
    let trace =
        |request, rng: &mut SmallRng| if is_scan(request) { request } else { rng.random_range(0..400) };
    let lfu = percent_hit(EvictionPolicy::AllKeysLfu, trace);
    // Two thirds of the requests can hit.
    assert!(lfu > 65.5, "{lfu} %");
}

#[test]
fn new_working_set_replaces_the_old_one() {
    let trace = |request, rng: &mut SmallRng| request / 6_000 * 1_000 + rng.random_range(0..350);
    let lru = percent_hit(EvictionPolicy::AllKeysLru, trace);
    let lfu = percent_hit(EvictionPolicy::AllKeysLfu, trace);
    assert!(lfu > lru - 1.0, "{lfu} % against {lru} %");
}
