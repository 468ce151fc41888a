//! Kills the primary while its members have different parts of its log.

use super::episode::{Episode, Moment};
use super::history::Op;
use super::*;

pub(super) async fn check(stage: &Stage) -> Result<(), Failed> {
    if !stage.needs_majority {
        stage.check_unrouted().await?;
    }
    stage.episode("idle crash", crash_idle).await?;
    for moment in [Moment::Executed, Moment::Replicated] {
        stage.episode(&format!("crash, {moment:?}"), async |episode| crash_at(episode, moment).await).await?;
    }
    let (mut client, digest) = run_script(stage).await?;
    stage.episode("quick restart", restart_at_once).await?;
    let replies = client.pipeline(&[vec!["MULTI"], vec!["EVALSHA", &digest, "0"], vec!["EXEC"]]).await;
    ensure!(&stage.cluster, replies.is_ok(), "a script survives its primary", "{replies:?}");
    stage.episode("long replies", crash_after_long_replies).await?;
    stage.episode("lagging successor", crash_before_lagging_successor).await?;
    stage.episode("late unit", crash_with_units_in_flight).await
}

pub(super) async fn check_units(stage: &Stage) -> Result<(), Failed> {
    stage.cluster.lower_limits();
    for round in 0..4 {
        stage.episode(&format!("unfinished unit {round}"), crash_inside_unit).await?;
    }
    Ok(())
}

/// Sends a script through a member without loading it. Returns the connection and the script's digest.
async fn run_script(stage: &Stage) -> Result<(Client, String), Failed> {
    const SOURCE: &str = "return redis.sha1hex(ARGV[1] or '')";
    let mut client = Client::connect(&stage.cluster, THIRD, "all").await?;
    let digest = client.call(&["EVAL", SOURCE, "0", SOURCE]).await?.text()?;
    Ok((client, digest))
}

async fn crash_idle(episode: &Episode<'_>) {
    episode.rest();
    episode.sleep_ms(2_000..=30_000).await;
    episode.crash_primary();
    sleep(NOTICE_BOUND).await;
    let (cluster, followers) = (episode.cluster, episode.followers_of(SUCCESSOR));
    require(cluster, followers == cluster.running(), "a dead primary is noticed without traffic", || {
        format!("after {NOTICE_BOUND:?}, only {followers:?} name the successor")
    });
}

async fn crash_at(episode: &Episode<'_>, moment: Moment) {
    episode.burst(SUCCESSOR);
    episode.pause_primary(moment, THIRD).await;
    episode.crash_primary();
    continue_without_primary(episode, NOTICE_BOUND).await;
}

/// The new incarnation connects before anyone has missed the old one.
async fn restart_at_once(episode: &Episode<'_>) {
    episode.pause_primary(Moment::Replicated, THIRD).await;
    episode.crash_primary();
    episode.sleep_ms(0..=1_000).await;
    start(episode.cluster, PRIMARY).await;
    continue_without_primary(episode, NOTICE_BOUND).await;
}

/// The members have two scripts whose replies were still being sent. One of these just fits into a receipt.
async fn crash_after_long_replies(episode: &Episode<'_>) {
    episode.cluster.cut(Cut::OneWay, &[PRIMARY], &[THIRD]);
    for padding_bytes in [65_000, 70_000] {
        episode.send(THIRD, vec![Op::Script { padding_bytes }]);
    }
    episode.sleep_ms(200..=200).await;
    episode.crash_primary();
    continue_without_primary(episode, NOTICE_BOUND).await;
}

/// Only the other members have the last answered writes, and the receipts of the successor's own clients.
async fn crash_before_lagging_successor(episode: &Episode<'_>) {
    episode.cluster.cut(Cut::OneWay, &[PRIMARY], &[SUCCESSOR]);
    [SUCCESSOR, THIRD, PRIMARY].into_iter().for_each(|node| episode.burst(node));
    episode.sleep_ms(500..=1_500).await;
    episode.crash_primary();
    continue_without_primary(episode, SERVICE_BOUND).await;
}

/// The last units reach a member at about the time of the successor's claim, and no other node at all.
async fn crash_with_units_in_flight(episode: &Episode<'_>) {
    let (cluster, latency_ms) = (episode.cluster, episode.draw(1_700..=3_000));
    cluster.cut(Cut::OneWay, &[PRIMARY], &episode.cluster.running_but(&[PRIMARY, THIRD]));
    cluster.slow_down(PRIMARY, THIRD, Some(LinkFaults::latency(latency_ms)));
    [SUCCESSOR, THIRD].into_iter().for_each(|node| episode.burst(node));
    // No member lags yet, so none of these writes is answered.
    episode.sleep_ms(100..=100).await;
    episode.crash_primary();
    continue_without_primary(episode, SERVICE_BOUND).await;
    episode.sleep_ms(latency_ms..=latency_ms).await;
}

/// Slow links carry transactions that may be longer than a frame, and the messages of sync sessions beside them.
async fn crash_inside_unit(episode: &Episode<'_>) {
    let cluster = episode.cluster;
    episode.allow_lag();
    for node in episode.cluster.running_but(&[PRIMARY]) {
        let bandwidth = NonZeroU64::new(episode.draw(150_000..=600_000));
        cluster.world().network().set_bandwidth(cluster.address(PRIMARY), cluster.address(node), bandwidth);
    }
    for _ in 0..episode.draw(4..=12) {
        let padding_bytes = episode.draw(10_000..=400_000) as usize;
        episode.send(episode.draw(0..=2) as usize, vec![Op::Transaction { padding_bytes }, Op::Move]);
        episode.sleep_ms(20..=150).await;
    }
    episode.crash_primary();
    continue_without_primary(episode, SERVICE_BOUND).await;
}

async fn continue_without_primary(episode: &Episode<'_>, bound: Duration) {
    let survivors = episode.cluster.running_but(&[PRIMARY]);
    // These wait for the successor, and are the first commands that it executes.
    survivors.iter().for_each(|node| episode.burst(*node));
    episode.require_service(&survivors, bound).await;
    episode.hurry();
    episode.sleep_ms(500..=500).await;
}
