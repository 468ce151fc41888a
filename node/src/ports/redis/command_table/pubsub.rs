//! Commands about publish/subscribe.

use super::common::{ANYWHERE, container, help};
use super::cost;
use crate::ports::redis::command::flag::{
    FAST, LOADING, MAY_REPLICATE, PUBSUB, SENTINEL, STALE, WHILE_SUBSCRIBED,
};
use crate::ports::redis::command::{Channels, Command, Keys};
use crate::ports::redis::commands::pubsub::census::{channels, patterns, subscribers};
use crate::ports::redis::commands::pubsub::publish::publish;
use crate::ports::redis::commands::pubsub::subscribe::{subscribe, unsubscribe};
use crate::protocols::pubsub::{Audience, Topic};

const GROUP: &str = "pubsub";
const SUBSCRIBES: u32 = PUBSUB | ANYWHERE | WHILE_SUBSCRIBED;
const COUNTS: u32 = PUBSUB | LOADING | STALE;
const PUBLISHES: u32 = COUNTS | FAST | MAY_REPLICATE;
const NAMES: &str = "O(N) for N names with subscribers on each node.";

pub(super) static COMMANDS: &[Command] = &[
    Command::new("psubscribe", -2, SUBSCRIBES | SENTINEL, 0)
        .doc(GROUP, "2.0.0", cost::ARGUMENTS, "Receives the messages of all channels that match patterns.")
        .channels(Channels::Patterns)
        .run(|session, args, reply| subscribe(Topic::Pattern, session, args, reply)),
    Command::new("publish", 3, PUBLISHES, 0)
        .doc(
            GROUP,
            "2.0.0",
            "O(S + P) on each node, for S subscribers of the channel and P patterns.",
            "Sends a message to the subscribers at all nodes and returns their number.",
        )
        .channels(Channels::Published)
        .run(|session, args, reply| publish(Audience::Channel, session, args, reply)),
    container("pubsub", GROUP, "2.8.0", "Describes the subscriptions at all nodes.")
        .containing(PUBSUB_COMMANDS),
    Command::new("punsubscribe", -1, SUBSCRIBES | SENTINEL, 0)
        .doc(GROUP, "2.0.0", cost::ARGUMENTS, "Ends the subscriptions to some or all patterns.")
        .run(|session, args, reply| unsubscribe(Topic::Pattern, session, args, reply)),
    Command::new("spublish", 3, PUBLISHES, 0)
        .doc(GROUP, "7.0.0", "O(S) for S subscribers of the channel.", "Like PUBLISH, for a shard channel.")
        .shard_channels(Keys::ONE)
        .channels(Channels::Published)
        .run(|session, args, reply| publish(Audience::ShardChannel, session, args, reply)),
    Command::new("ssubscribe", -2, SUBSCRIBES, 0)
        .doc(GROUP, "7.0.0", cost::ARGUMENTS, "Like SUBSCRIBE, for shard channels.")
        .shard_channels(Keys::ALL)
        .channels(Channels::Subscribed)
        .run(|session, args, reply| subscribe(Topic::ShardChannel, session, args, reply)),
    Command::new("subscribe", -2, SUBSCRIBES | SENTINEL, 0)
        .doc(GROUP, "2.0.0", cost::ARGUMENTS, "Receives the messages of channels, from all nodes.")
        .channels(Channels::Subscribed)
        .run(|session, args, reply| subscribe(Topic::Channel, session, args, reply)),
    Command::new("sunsubscribe", -1, SUBSCRIBES, 0)
        .doc(GROUP, "7.0.0", cost::ARGUMENTS, "Like UNSUBSCRIBE, for shard channels.")
        .shard_channels(Keys::ALL)
        .run(|session, args, reply| unsubscribe(Topic::ShardChannel, session, args, reply)),
    Command::new("unsubscribe", -1, SUBSCRIBES | SENTINEL, 0)
        .doc(GROUP, "2.0.0", cost::ARGUMENTS, "Ends the subscriptions to some or all channels.")
        .run(|session, args, reply| unsubscribe(Topic::Channel, session, args, reply)),
];

const PUBSUB_COMMANDS: &[Command] = &[
    Command::new("pubsub|channels", -2, COUNTS, 0)
        .doc(GROUP, "2.8.0", NAMES, "Lists the channels that have subscribers.")
        .run(|session, args, reply| channels(Topic::Channel, session, args, reply)),
    help("pubsub|help", 0),
    Command::new("pubsub|numpat", 2, COUNTS, 0)
        .doc(GROUP, "2.8.0", NAMES, "Counts the patterns that have subscribers.")
        .run(patterns),
    Command::new("pubsub|numsub", -2, COUNTS, 0)
        .doc(GROUP, "2.8.0", cost::ARGUMENTS, "Counts the subscribers of each given channel.")
        .run(|session, args, reply| subscribers(Topic::Channel, session, args, reply)),
    Command::new("pubsub|shardchannels", -2, COUNTS, 0)
        .doc(GROUP, "7.0.0", NAMES, "Lists the shard channels that have subscribers.")
        .run(|session, args, reply| channels(Topic::ShardChannel, session, args, reply)),
    Command::new("pubsub|shardnumsub", -2, COUNTS, 0)
        .doc(GROUP, "7.0.0", cost::ARGUMENTS, "Counts the subscribers of each given shard channel.")
        .run(|session, args, reply| subscribers(Topic::ShardChannel, session, args, reply)),
];
