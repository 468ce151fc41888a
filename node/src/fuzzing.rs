//! Access to private parsers for the targets in `sim/fuzz`, which hold the assertions. Only `cargo fuzz`
//! and clippy compile this module.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rumour_crdt::Entry;
use rumour_transport::{ClusterKey, PeerInfo, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use crate::base::env::WallClock;
use crate::base::glob;
use crate::cluster::lock_group::{Image, Machine};
use crate::cluster::{agreement, configuration, gossip};
use crate::ports::redis::Users;
use crate::ports::redis::protocol::{self, BufferShare, Parser};
use crate::protocols::inspection::{DescribeKeys, NameKeys, SlotDigests, SlotVersions};
use crate::protocols::peers::{Probe, Rpc, Traced};
use crate::protocols::replication::fuzzing::merge_frames;
pub use crate::protocols::replication::fuzzing::{LOG_WRITER, log_frame};
use crate::protocols::replication::{Ack, Reassembler};
use crate::protocols::{
    anti_entropy, eviction, forwarding, invalidation, loading, locks, progress, rate_limits, reads,
};
use crate::replica::Replica;
use crate::replica::snapshot::{self, Manifest, Part, SnapshotInfo, envelope};
use crate::replica::tracking::subscriptions::Poll;
use crate::runtime::{
    AsksForAll, FiguresRequest, ForgetSeed, Forgotten, Goodbye, Greeting, KeepDialing, PausePops, ReadClock,
    ReadTime, Settle,
};

/// Decodes a message and encodes it again. Returns `None` if the message is invalid.
pub type Recode = fn(&[u8]) -> Option<Bytes>;

/// Every request of `runtime::dispatch` with its reply, and the other messages between nodes.
pub const MESSAGES: &[Recode] = [
    rpc::<Probe>(),
    rpc::<Greeting>(),
    rpc::<ReadClock>(),
    rpc::<ReadTime>(),
    rpc::<configuration::StopNotice>(),
    rpc::<Goodbye>(),
    rpc::<KeepDialing>(),
    rpc::<crate::runtime::Spanned>(),
    rpc::<PausePops>(),
    rpc::<crate::runtime::WatchShortages>(),
    rpc::<Settle>(),
    rpc::<SlotDigests>(),
    rpc::<SlotVersions>(),
    rpc::<NameKeys>(),
    rpc::<DescribeKeys>(),
    rpc::<AsksForAll>(),
    rpc::<configuration::ClusterState>(),
    rpc::<agreement::Request>(),
    rpc::<configuration::Candidacy>(),
    rpc::<configuration::LeaseRequest>(),
    rpc::<Forgotten>(),
    rpc::<ForgetSeed>(),
    rpc::<configuration::Maintenance>(),
    rpc::<FiguresRequest>(),
    rpc::<snapshot::protocol::Request>(),
    rpc::<reads::ReadRequest>(),
    rpc::<reads::ListRequest>(),
    rpc::<invalidation::Invalidated>(),
    rpc::<invalidation::flush::ConfirmFlush>(),
    rpc::<loading::LoadRequest>(),
    rpc::<Poll>(),
    rpc::<rate_limits::RateLimitCounts>(),
    rpc::<crate::protocols::routing::RoutedRequest>(),
    rpc::<forwarding::PayloadPart>(),
    rpc::<crate::protocols::routing::PassReceipts>(),
    rpc::<crate::protocols::routing::ReignQuery>(),
    rpc::<crate::protocols::routing::Seal>(),
    rpc::<crate::protocols::routing::EnterReign>(),
    rpc::<crate::protocols::routing::ReignDigests>(),
    rpc::<crate::protocols::routing::ReignVersions>(),
    rpc::<crate::protocols::routing::ReignEntries>(),
    rpc::<crate::protocols::scripts::ScriptRequest>(),
    rpc::<crate::protocols::libraries::LibraryExchange>(),
    rpc::<crate::protocols::libraries::LibraryChange>(),
    #[cfg(feature = "scripts")]
    rpc::<crate::protocols::long_scripts::Kill>(),
    rpc::<crate::protocols::pubsub::Broadcast>(),
    rpc::<crate::protocols::pubsub::Census>(),
    rpc::<crate::protocols::clients::ClientRequest>(),
    rpc::<crate::protocols::clients::ReplicaLookup>(),
    rpc::<crate::protocols::pubsub::EventSetting>(),
    rpc::<crate::protocols::pubsub::Received>(),
    rpc::<crate::protocols::pubsub::ReceivedQuery>(),
    rpc::<crate::protocols::routing::AwaitHolders>(),
    rpc::<crate::protocols::routing::AvailabilityQuery>(),
    rpc::<crate::protocols::waiting::WaiterReport>(),
    rpc::<crate::protocols::routing::Heartbeat>(),
    rpc::<anti_entropy::SyncRequest>(),
    rpc::<anti_entropy::Settlement>(),
    rpc::<anti_entropy::Purge>(),
    rpc::<anti_entropy::IncludeWrite>(),
    rpc::<anti_entropy::TurnQuery>(),
    rpc::<anti_entropy::BacklogNotice>(),
    rpc::<anti_entropy::OutlineRequest>(),
    rpc::<anti_entropy::SyncDifference>(),
    rpc::<anti_entropy::PullDifference>(),
    rpc::<forwarding::UploadPart>(),
    rpc::<forwarding::KeepPayload>(),
    rpc::<reads::DifferenceRequest>(),
    rpc::<progress::Confirm>(),
    rpc::<progress::LastConfirmation>(),
    rpc::<crate::replica::progress::DeliveryRequest>(),
    rpc::<progress::MergedRequest>(),
    rpc::<eviction::ReadHints>(),
    rpc::<eviction::HotKeysRequest>(),
    rpc::<locks::RaftRequest>(),
    rpc::<locks::GroupRequest>(),
    rpc::<locks::RelayedRequest>(),
    rpc::<forwarding::AwaitReplication>(),
    rpc::<reads::PositionsRequest>(),
    rpc::<reads::Prompt>(),
    rpc::<reads::PullRequest>(),
    rpc::<forwarding::HasMerged>(),
    rpc::<reads::ExportRequest>(),
    rpc::<forwarding::Execute>(),
    rpc::<forwarding::AwaitDelivery>(),
    rpc::<reads::TransferQuery>(),
    rpc::<crate::protocols::routing::CompressedAnnouncement>(),
    rpc::<anti_entropy::DebtOffer>(),
    [recode::<Traced>, recode::<Ack>],
    // Random bytes rarely pass the decompression of an announcement.
    [recode::<crate::protocols::routing::Announcement> as Recode; 2],
]
.as_flattened();

const fn rpc<R: Rpc + DeserializeOwned>() -> [Recode; 2] {
    [
        |body| codec::encode(&R::decode(&Bytes::copy_from_slice(body)).ok()?).ok(),
        |body| R::encode_reply(&R::decode_reply(body).ok()?).ok(),
    ]
}

/// The [`Recode`] function of a type.
pub fn recode<T: Serialize + DeserializeOwned>(body: &[u8]) -> Option<Bytes> {
    codec::encode(&codec::decode::<T>(body).ok()?).ok()
}

/// The [`Recode`] function of the lock group's state.
pub fn recode_lock_state(part: &[u8]) -> Option<Bytes> {
    let image = Image { parts: vec![Bytes::copy_from_slice(part)], is_partial: false };
    Some(Machine::from_image(image, 1).ok()?.image(1).ok()?.parts.concat().into())
}

/// Reassembles a replication batch from the bodies of its frames, and returns its entries.
pub fn batch(parts: &[&[u8]], last: &[u8]) -> Option<Vec<(Bytes, Entry)>> {
    let mut reassembler = Reassembler::default();
    parts.iter().try_for_each(|part| reassembler.part(Bytes::copy_from_slice(part))).ok()?;
    Some(reassembler.last(Bytes::copy_from_slice(last)).ok()?.peek().ok()?.to_vec())
}

/// Merges the bodies of log frames into a new node, and returns its entries.
pub fn merge_log(frames: Vec<Vec<u8>>) -> Vec<Entry> {
    struct Stopped;

    impl WallClock for Stopped {
        fn now_ms(&self) -> u64 {
            1 << 40
        }

        fn steady_ms(&self) -> Option<u64> {
            Some(0)
        }
    }

    let Ok(name) = "a".parse() else { return Vec::new() };
    let replica = Replica::offline(name, Arc::new(Stopped));
    merge_frames(&replica, frames);
    replica.export().into_iter().map(|(_, entry)| entry).collect()
}

/// Lets a new node's gossip receive `messages`, and then reads its members.
pub async fn gossip(me: &PeerInfo, messages: Vec<Bytes>) -> anyhow::Result<()> {
    let (sender, incoming) = mpsc::channel(messages.len() + 1);
    messages.into_iter().try_for_each(|message| sender.try_send((me.addr, message)))?;
    drop(sender);
    let transport = gossip::GossipTransport::new(me, Arc::new(|_, _| ()), incoming, Arc::default());
    let config = gossip::gossip_config(me, "", Duration::from_secs(1));
    let facts = gossip::facts(gossip::Reported::Ready, me.started_ms);
    let handle = transport.spawn(config, facts).await?;
    // Gossip ends with an error after the last message, because the channel is closed.
    let _ = handle.termination_watcher().await;
    handle.with_chitchat(|chitchat| gossip::read_members(chitchat)).await;
    Ok(())
}

/// Returns the payload of a typed value.
pub fn typed_value(stored: &[u8]) -> Option<Vec<u8>> {
    Some(crate::api::codec::envelope::open(stored, u32::MAX).ok()?.payload.into_owned())
}

/// Reads a snapshot file as a manifest.
pub fn snapshot_manifest(file: &[u8], key: &ClusterKey) -> Option<SnapshotInfo> {
    Some(envelope::open::<Manifest>(file, Some(key)).ok()?.info())
}

/// Reads a snapshot file as a part, and returns its entries.
pub fn snapshot_part(file: &[u8], key: &ClusterKey) -> Option<Vec<(Bytes, Entry)>> {
    Some(envelope::open::<Part>(file, Some(key)).ok()?.entries)
}

/// Parses the bytes that a Redis connection receives. Returns the arguments or the error of each request.
/// Unless the port's buffers have room, long requests are skipped.
pub fn requests(
    received: &[&[u8]],
    authenticated: bool,
    has_room: bool,
) -> Vec<Result<Vec<Vec<u8>>, String>> {
    let budget = Arc::default();
    let mut others = BufferShare::of(&budget);
    others.take(if has_room { 0 } else { usize::MAX / 2 });
    let mut parser = Parser::new(&budget);
    let mut buffer = BytesMut::new();
    let mut requests = Vec::new();
    for bytes in received {
        buffer.extend_from_slice(bytes);
        while let Some(request) = parser.next(&mut buffer, authenticated).transpose() {
            let is_fatal = request.is_err_and(|error| !error.is_skipped());
            let arguments = request.map(|args| args.from(0).map(<[u8]>::to_vec).collect());
            requests.push(arguments.map_err(|error| error.to_string()));
            if is_fatal {
                return requests;
            }
        }
        parser.discard(&mut buffer);
    }
    requests
}

/// Parses an argument as an integer.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    protocol::parse_i64(text)
}

/// Parses an argument as a float, and returns it with its form in replies.
pub fn parse_f64(text: &[u8]) -> Option<(f64, String)> {
    protocol::parse_f64(text).map(|number| (number, protocol::format_f64(number)))
}

/// Runs `ACL SETUSER`, and returns whether it succeeded.
pub fn set_user(users: &Users, name: &[u8], rules: &[&[u8]]) -> bool {
    users.set(name, rules).is_ok()
}

/// Returns the lines that `ACL SAVE` writes.
pub fn user_lines(users: &Users) -> Vec<String> {
    users.lines()
}

/// Returns whether a glob pattern matches `text`.
pub fn glob_matches(pattern: &[u8], text: &[u8], ignore_case: bool) -> bool {
    glob::matches(pattern, text, ignore_case)
}

/// Returns the prefix of all texts that a glob pattern matches.
pub fn glob_prefix(pattern: &[u8]) -> &[u8] {
    glob::literal_prefix(pattern)
}
