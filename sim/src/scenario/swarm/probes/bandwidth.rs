//! Probes of the bandwidth that replication needs for keys that are written again and again.

use super::replication::{NOISE_BYTES_MAX, undrained};
use super::*;

/// The number of writes that are queued at once. It is below every outbox limit.
const BURST: usize = 32;
const LARGE_BYTES: usize = 20_000;
const DRAIN_BOUND: Duration = Duration::from_secs(2);
/// Separates the attempts, so that one event cannot disturb them all. A cluster's first list, for example, starts the
/// election of the primaries of all slots.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(300);

/// Commands that take turns on one key, for which `K` stands. `N` stands for the number of the turn.
const SMALL_WRITES: [&[&str]; 8] = [
    &["SET K value-N"],
    &["INCR K"],
    &["SET K value-N", "EXPIRE K 100000"],
    &["HSET K field value-N", "HINCRBY K hits 1"],
    &["ZADD K N member", "ZINCRBY K 1 other"],
    &["SADD K lasting member", "SREM K member"],
    &["RPUSH K element-N", "RPUSH K element-N", "LPOP K"],
    &["SET K value-N", "DEL K"],
];

pub(super) async fn probe(stage: &mut Stage) -> Checked {
    let ([writer], meter) = (stage.pick(), stage.cluster.meter());
    check_large(stage, writer).await?;
    for commands in SMALL_WRITES {
        check_small(stage, writer, commands).await?;
    }
    stage.check_undisturbed(&meter)
}

/// Checks that of the large values that a key had during a burst, only the last is sent.
async fn check_large(stage: &mut Stage, writer: usize) -> Checked {
    const RULE: &str = "large values coalesce";
    let keys = [stage.key_of("large", &[writer])?, stage.key_of("large", &[writer])?];
    let (meter, mut written) = (stage.cluster.meter(), Vec::new());
    for key in keys.iter().cycle().take(BURST) {
        written.push(stage.write(writer, key.clone(), LARGE_BYTES)?);
    }
    let last = &written[BURST - keys.len()..];
    stage.within(RULE, DRAIN_BOUND, || stage.undelivered(last).or_else(|| undrained(stage))).await?;
    let copies: usize = keys.iter().map(|key| stage.cluster.owners_of(key).len() - 1).sum();
    // A sync session may send a value too.
    meter.read().require(RULE, Count::Bytes, 0..=(3 * copies * LARGE_BYTES) as u64 + NOISE_BYTES_MAX)
}

/// Checks that no link between the owners carries twice the bytes of a pipeline. Redis sends the commands themselves
/// to its replicas.
async fn check_small(stage: &mut Stage, writer: usize, commands: &[&str]) -> Checked {
    const RULE: &str = "a small write costs less than twice its command";
    let key = stage.key_of(&format!("{SEQUENTIAL_MARK}hot-key"), &[writer])?;
    let turns = commands.iter().cycle().take(BURST).enumerate();
    let texts = Vec::from_iter(turns.map(|(turn, command)| {
        Vec::from_iter(command.split(' ').map(|word| match word {
            "K" => key.clone(),
            _ if word.ends_with('N') => word.replace('N', &turn.to_string()),
            _ => word.to_owned(),
        }))
    }));
    let (cluster, owners) = (&stage.cluster, stage.cluster.owners_of(&key));
    let sent = || {
        let links = owners.iter().flat_map(|from| owners.iter().map(move |to| (*from, *to)));
        let bytes =
            |(from, to)| cluster.world().network().link_bytes(cluster.address(from), cluster.address(to));
        Vec::from_iter(links.map(bytes))
    };
    let (mut client, mut least) = (Client::connect(cluster, writer, "local").await?, u64::MAX);
    let bytes_max = 2 * texts.iter().flat_map(|command| encode_command(command)).count() as u64 - 1;
    // The cheapest attempt has the least background traffic.
    for attempt in 1..=6 {
        let before = sent();
        client.pipeline(&texts).await?;
        sleep(stage.trips(2)).await;
        stage.within("queues drain", DRAIN_BOUND, || undrained(stage)).await?;
        let grown = sent().into_iter().zip(before).map(|(after, before)| after - before);
        least = least.min(grown.max().unwrap_or(0));
        if least > bytes_max {
            sleep(ATTEMPT_PAUSE).await;
        } else if attempt >= 3 {
            break;
        }
    }
    require_in(RULE, format_args!("{commands:?}"), least, 0..=bytes_max)
}
