//! Pauses the primary at each moment of a write, and pauses its successor.

use super::episode::{Episode, Moment};
use super::*;

pub(super) async fn check(stage: &Stage) -> Result<(), Failed> {
    for moment in [Moment::Sent, Moment::Executed, Moment::Replicated] {
        for receiver in [PRIMARY, THIRD] {
            let name = format!("paused primary, {moment:?} through {receiver}");
            stage.episode(&name, async |episode| pause_primary(episode, moment, receiver).await).await?;
        }
    }
    stage.episode("briefly paused primary", pause_briefly).await?;
    for node in [SUCCESSOR, THIRD] {
        stage
            .episode(&format!("paused member {node}"), async |episode| pause_member(episode, node).await)
            .await?;
    }
    // Two nodes of three cannot be spared if a majority is needed.
    if !stage.needs_majority || stage.founders > 4 {
        stage.episode("paused successor", outlast_primary).await?;
        stage.episode("paused primary and forwarder", pause_with_forwarder).await?;
    }
    Ok(())
}

/// The primary resumes just after it was replaced, or after all its connections have timed out.
async fn pause_primary(episode: &Episode<'_>, moment: Moment, receiver: usize) {
    episode.allow_deposition();
    episode.pause_primary(moment, receiver).await;
    episode.require_service(&episode.cluster.running_but(&[PRIMARY]), SERVICE_BOUND).await;
    episode.burst(SUCCESSOR);
    episode.sleep_ms(if episode.draw(0..=1) == 0 { 20..=300 } else { 300..=16_000 }).await;
    resume(episode, PRIMARY).await;
}

/// The pause ends about when the others give up on the primary.
async fn pause_briefly(episode: &Episode<'_>) {
    episode.allow_deposition();
    episode.pause_primary(Moment::Executed, episode.draw(0..=2) as usize).await;
    episode.sleep_ms(1_000..=3_500).await;
    resume(episode, PRIMARY).await;
}

async fn pause_member(episode: &Episode<'_>, node: usize) {
    episode.burst(node);
    episode.sleep_ms(0..=20).await;
    episode.cluster.pause(node);
    let others = episode.cluster.running_but(&[node]);
    // After the longer pauses, the node finds itself without any connection.
    let pause = episode.sleep_ms(if node == THIRD { 12_000..=20_000 } else { 1_000..=12_000 });
    join(episode.require_service(&others, NOTICE_BOUND), pause).await;
    resume(episode, node).await;
}

/// The successor misses the last writes of the primary, and the first ones of the node that takes its turn.
async fn outlast_primary(episode: &Episode<'_>) {
    // Its socket may hold unanswered writes that no other member has.
    episode.allow_deposition();
    episode.cluster.pause(SUCCESSOR);
    episode.sleep_ms(500..=5_000).await;
    episode.cluster.crash(PRIMARY);
    episode.require_service(&episode.cluster.running_but(&[SUCCESSOR]), SERVICE_BOUND).await;
    episode.burst(THIRD);
    episode.sleep_ms(100..=5_000).await;
    resume(episode, SUCCESSOR).await;
}

/// The forwarder asks for its receipts only after the successor has repeated the pops, and has received them late.
async fn pause_with_forwarder(episode: &Episode<'_>) {
    episode.allow_deposition();
    episode.pause_primary(Moment::Executed, THIRD).await;
    episode.cluster.pause(THIRD);
    episode.require_service(&episode.cluster.responsive(), SERVICE_BOUND).await;
    episode.burst(SUCCESSOR);
    episode.sleep_ms(100..=500).await;
    episode.cluster.resume(PRIMARY);
    episode.sleep_ms(100..=4_000).await;
    resume(episode, THIRD).await;
}

/// Resumes a node whose sockets are full of commands, and sends more while it finds out what has happened.
async fn resume(episode: &Episode<'_>, node: usize) {
    episode.burst(node);
    episode.sleep_ms(1..=1).await;
    episode.cluster.resume(node);
    episode.hurry();
    for _ in 0..3 {
        episode.sleep_ms(1..=100).await;
        episode.burst(node);
    }
    episode.require_service(&episode.cluster.running(), SERVICE_BOUND).await;
}
