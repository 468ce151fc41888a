//! Measures typed hits beside raw ones, and the example service beside the same service on Redis.

mod service;
#[path = "../../../../examples/src/bin/service/shop.rs"]
mod shop;

use std::hint::black_box;
use std::time::{Duration, Instant};

use crate::support::median;
use anyhow::{Context, Result};
use rumour::Node;
use rumour::codec::Bincode;
use serde::{Deserialize, Serialize};

/// Reports the cost of a typed hit, and the rate of cached HTTP requests.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds of each measurement of a service.
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// Rounds, of which the medians are reported.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

#[derive(Serialize, Deserialize)]
struct User {
    id: u64,
    name: String,
    email: String,
    roles: Vec<u32>,
}

/// Returns the nanoseconds that `hit` takes for one of 10,000 keys.
async fn time(mut hit: impl AsyncFnMut(usize) -> Result<User>) -> Result<f64> {
    const HITS: usize = 300_000;
    let began = Instant::now();
    for number in 0..HITS {
        black_box(hit(number * 7_919 % 10_000).await?);
    }
    Ok(began.elapsed().as_secs_f64() * 1e9 / HITS as f64)
}

async fn typed_hits(rounds: usize) -> Result<()> {
    let (node, config) = (Node::local().await?, bincode::config::standard());
    let (cache, users) = (node.cache(), node.cache().typed::<User>("user:").codec(Bincode));
    let keys = Vec::from_iter((0..10_000).map(|id| (id.to_string(), format!("raws:{id}"))));
    for (id, (typed, raw)) in (0..).zip(&keys) {
        let user =
            User { id, name: format!("User {id}"), email: format!("{id}@example.com"), roles: vec![1, 2, 3] };
        users.set(typed, &user)?.await?;
        cache.set(raw.clone(), bincode::serde::encode_to_vec(&user, config)?).await?;
    }
    let (mut raw, mut typed) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let get_and_decode = async |at: usize| {
            let stored = cache.get(&keys[at].1).await?.context("a miss")?;
            Ok(bincode::serde::decode_from_slice(&stored, config)?.0)
        };
        raw.push(time(get_and_decode).await?);
        typed.push(time(async |at| users.get(&keys[at].0).await?.context("a miss")).await?);
    }
    let (raw, typed) = (median(raw), median(typed));
    println!("typed bincode hit {typed:.0} ns, raw get and decoding {raw:.0} ns: {:.2} times", typed / raw);
    Ok(())
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    typed_hits(args.rounds).await?;
    service::compare(args.rounds, Duration::from_secs_f64(args.seconds)).await
}
