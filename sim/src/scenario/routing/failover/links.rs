//! Breaks one link, and then kills the primary or the node that relays around the link.

use super::episode::Episode;
use super::*;

/// What happens once the nodes have adapted to the broken link.
#[derive(Debug, Clone, Copy)]
enum Sequel {
    Nothing,
    PrimaryDies,
    RelayDies,
}

pub(super) async fn check(stage: &Stage) -> Result<(), Failed> {
    for (link, sequel) in [
        ((PRIMARY, SUCCESSOR), Sequel::Nothing),
        ((PRIMARY, THIRD), Sequel::Nothing),
        ((SUCCESSOR, THIRD), Sequel::Nothing),
        ((PRIMARY, SUCCESSOR), Sequel::PrimaryDies),
        ((PRIMARY, THIRD), Sequel::PrimaryDies),
        ((PRIMARY, SUCCESSOR), Sequel::RelayDies),
    ] {
        let name = format!("broken link {link:?}, {sequel:?}");
        stage.episode(&name, async |episode| break_link(episode, link, sequel).await).await?;
    }
    Ok(())
}

async fn break_link(episode: &Episode<'_>, (one, other): (usize, usize), sequel: Sequel) {
    let (cluster, everyone) = (episode.cluster, episode.cluster.running());
    match episode.draw(0..=2) {
        0 => cluster.cut(Cut::OneWay, &[one], &[other]),
        1 => cluster.cut(Cut::OneWay, &[other], &[one]),
        _ => cluster.cut(Cut::BothWays, &[one], &[other]),
    }
    episode.burst(other);
    let work = async {
        episode.require_service(&everyone, SERVICE_BOUND).await;
        everyone.iter().for_each(|node| episode.burst(*node));
    };
    // This outlasts the idle timeout of connections, and the failure detector's.
    join(work, episode.require_one_primary(15 * SECOND)).await;
    episode.hurry();
    episode.require_service(&everyone, SECOND).await;
    episode.burst(other);
    episode.sleep_ms(0..=60).await;
    match sequel {
        Sequel::Nothing => {}
        Sequel::PrimaryDies => {
            episode.crash_primary();
            episode.require_service(&cluster.running(), SERVICE_BOUND).await;
            episode.burst(other);
            episode.sleep_ms(500..=500).await;
        }
        Sequel::RelayDies => lose_relay(episode).await,
    }
}

async fn lose_relay(episode: &Episode<'_>) {
    let cluster = episode.cluster;
    cluster.crash(THIRD);
    let survivors = cluster.running();
    if survivors.len() > 2 {
        join(episode.require_service(&survivors, SERVICE_BOUND), episode.require_one_primary(SERVICE_BOUND))
            .await;
        return;
    }
    episode.allow_split();
    // An acknowledgement of the relay may still be on its way.
    episode.sleep_ms(100..=100).await;
    episode.require_minority(&survivors, SERVICE_BOUND).await;
    // The relay returns empty, so the primary is the only node that has some answered writes.
    start(cluster, THIRD).await;
    for _ in 0..4 {
        episode.sleep_ms(1_000..=3_000).await;
        episode.burst(SUCCESSOR);
    }
}
