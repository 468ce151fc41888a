//! A program as services wrote it for the previous release. It builds settings by literal, and matches enums without a
//! wildcard. It uses only names that the rustdoc of that release shows.
//!
//! A failure here is a break for those services, which needs an upgrade step in the changelog.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rumour::cache::SetRequest;
use rumour::config::{DEFAULT_NAMESPACE, HANDED_KEYS_LIMIT, UnknownPolicy};
use rumour::consistency::{Tally, UnknownConsistency};
use rumour::events::{ConflictReport, ConflictSide};
use rumour::membership::{InvalidRedisAddr, RedisAddr};
use rumour::placement::{
    Configuration, Former, InvalidConfiguration, Lineage, MEMBERS_LIMIT, Replicas, RingEpoch, Share, Table,
    UnknownReplicas,
};
use rumour::placement::{SLOTS, slot_of};
use rumour::status::{
    ClockStatus, CollectionStatus, ConfigurationStatus, MemberStatus, ReplicationStatus, SeedStatus,
    SlotsStatus, SyncStatus,
};
use rumour::values::{KEY_BYTES_LIMIT, Kind, PAYLOAD_BYTES_LIMIT, Stamp, VALUE_BYTES_LIMIT, Written};
use rumour::{
    Cache, CacheError, ClusterKey, ClusterName, Consistency, Counter, Credentials, Event, Events,
    EvictionPolicy, ExpiryPolicy, Map, Member, MemberState, MemoryLimit, Namespace, Node, NodeBuilder,
    NodeError, NodeId, SetOf, SortedSet, Status, Ttl, Tuning, Values,
};

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// The variants of what is matched by name alone can be imported.
mod by_variant {
    use rumour::MemberState::{Down, Healthy, Joining, Leaving, Suspect};
    use rumour::values::Kind::{self, Map, Set, SortedSet, String, Values};
    use rumour::values::Written::{self, Deleted, Elements, Expired, Value};

    pub(super) fn kind(kind: Kind) -> &'static str {
        match kind {
            String => "string",
            Values => "values",
            Set => "set",
            SortedSet => "sorted set",
            Map => "map",
        }
    }

    pub(super) fn state(state: rumour::MemberState) -> bool {
        match state {
            Healthy => true,
            Joining | Suspect | Down | Leaving => false,
        }
    }

    pub(super) fn written(written: &Written) -> usize {
        match written {
            Value(value) => value.len(),
            Deleted | Expired => 0,
            Elements(_, count) => *count,
        }
    }
}

fn builder(name: &str, key: &ClusterKey) -> NodeBuilder {
    Node::builder().name(name).cluster_key(key.clone()).listen("127.0.0.1:0")
}

async fn node() -> Result<Node, Box<dyn std::error::Error>> {
    Ok(builder("released", &ClusterKey::generate()?).start().await?)
}

/// Every field by name and none by `..`.
fn tuning() -> Tuning {
    Tuning {
        gossip_interval: Duration::from_millis(100),
        suspicion: Duration::from_secs(3),
        sync_interval: Duration::from_secs(10),
        sync_rate: 256_000_000,
        max_clock_skew: Duration::from_millis(500),
        rebalance_after: Duration::from_secs(30),
        outbox_keys_limit: 100_000,
        tombstones_limit: 1_000_000,
        whole_entry_bytes: 9 * 1024 * 1024,
        consistency_patience: Duration::from_secs(2),
        join_patience: Duration::from_secs(30),
    }
}

#[tokio::test]
async fn a_node_takes_all_settings() -> Outcome {
    let key = ClusterKey::generate()?;
    let namespace = Namespace {
        name: "orders".to_owned(),
        prefix: "order:".to_owned(),
        expiry: ExpiryPolicy::Longest,
        read: Consistency::One,
        write: Consistency::One,
    };
    let node = Node::builder()
        .name("released")
        .cluster("shop")
        .credentials(Credentials::ClusterKey(key.clone()))
        .listen("127.0.0.1:0")
        .bootstrap_expect(NonZeroUsize::MIN)
        .replicas(Replicas::Count(NonZeroU16::MIN))
        .weight(NonZeroU16::MIN)
        .zone("rack-1")
        .namespace(namespace)
        .tuning(tuning())
        .max_memory(64 * 1024 * 1024)
        .eviction(EvictionPolicy::AllKeysLru)
        .launch()
        .await?;
    node.ready().await?;
    assert!(node.cache().set("order:1", "paid").await?);
    let status: Status = node.status();
    assert_eq!((status.cluster.as_str(), status.memory.max_bytes), ("shop", 64 * 1024 * 1024));
    node.stop().await?;

    assert_eq!(Tuning::default(), Tuning { gossip_interval: Duration::from_millis(500), ..tuning() });
    assert_eq!(MemoryLimit { bytes: None, policy: EvictionPolicy::NoEviction }, MemoryLimit::default());
    assert!(matches!(Node::builder().name("x").launch().await, Err(NodeError::NoIdentity)));
    let wrong = builder("x", &key).advertise("nowhere").seed("10.0.0.1").launch().await;
    assert!(matches!(wrong, Err(NodeError::Config(_))));
    let certificates =
        Credentials::Certificates { certificate: String::new(), key: String::new(), ca: String::new() };
    let wrong = Node::builder().name("x").listen("127.0.0.1:0").credentials(certificates).launch().await;
    assert!(wrong.is_err());
    Ok(())
}

#[tokio::test]
async fn a_cache_keeps_values_and_collections() -> Outcome {
    let node = node().await?;
    let cache: Cache = node.cache();
    let request: SetRequest<'_> =
        cache.set("k", "v").ttl(Duration::from_secs(60)).consistency(Consistency::One);
    assert!(request.await?);
    assert!(!cache.set("k", "w").if_absent().await? && cache.set("k", "w").if_present().await?);
    assert_eq!(cache.get("k").await?, Some(Bytes::from("w")));
    assert_eq!(cache.ttl("k").await?, Ttl::Persistent);
    assert!(cache.expire("k", Duration::from_secs(60)).await? && cache.persist("k").await?);
    assert!(cache.delete("k").await? && !cache.delete("k").await?);
    assert_eq!(cache.ttl("k").await?, Ttl::Missing);

    let counter: Counter<'_> = cache.counter("counter");
    assert_eq!((counter.add(2).await?, counter.get().await?), (2, 2));
    assert_eq!((counter.add_float(0.5).await?, counter.get_float().await?), (2.5, 2.5));
    counter.reset().await?;

    let map: Map<'_> = cache.map("map");
    assert!(map.put("name", "ada").await? && map.add("logins", 2).await? == 2);
    assert_eq!(map.get("name").await?, Some("ada".into()));
    assert_eq!((map.len().await?, map.is_empty().await?, map.entries().await?.len()), (2, false, 2));
    assert!(map.expire("name", Some(Duration::from_secs(60))).await?);
    assert!(matches!(map.ttl("name").await?, Ttl::At(_)));
    assert!(map.remove("name").await?);

    let set: SetOf<'_> = cache.set_of("set");
    assert!(set.insert("a").await? && set.contains("a").await? && !set.is_empty().await?);
    assert_eq!((set.len().await?, set.members().await?), (1, vec![Bytes::from("a")]));
    assert!(set.remove("a").await?);

    let board: SortedSet<'_> = cache.sorted_set("board");
    assert!(board.put("ada", 10.0).await? && board.add("ada", 1.0).await? == 11.0);
    assert_eq!((board.score("ada").await?, board.len().await?), (Some(11.0), 1));
    assert_eq!(board.range_by_rank(0..=5).await?, board.range_by_score(0.0..=20.0).await?);
    assert!(board.remove("ada").await? && board.is_empty().await?);

    let values: Values<'_> = cache.values("values");
    values.put("a").await?;
    assert_eq!(values.get().await?, ["a"]);

    let wrong = cache.map("values").len().await;
    assert_eq!(wrong, Err(CacheError::WrongType { wanted: Kind::Map }));
    assert_eq!(by_variant::kind(Kind::Map), "map");
    cache.flush().await?;
    assert_eq!(node.status().keys, 0);
    let limit = KEY_BYTES_LIMIT;
    let refused = cache.set(vec![0; limit + 1], "v").await;
    assert_eq!(refused, Err(CacheError::KeyTooLarge { bytes: limit + 1, limit }));
    let refused = cache.set("k", vec![0; VALUE_BYTES_LIMIT + 1]).await;
    assert!(matches!(refused, Err(CacheError::ValueTooLarge { limit: VALUE_BYTES_LIMIT, .. })));
    Ok(())
}

#[tokio::test]
async fn nodes_tell_of_each_other() -> Outcome {
    let key = ClusterKey::generate()?;
    let first = builder("first", &key).tuning(tuning()).start().await?;
    let mut events: Events = first.events();
    let second = builder("second", &key).tuning(tuning()).seed(first.addr().to_string()).start().await?;
    let joined = async {
        while let Some(event) = events.next().await {
            if let Event::MemberJoined { node, restarted } = event {
                return Some((node, restarted));
            }
        }
        None
    };
    let joined = tokio::time::timeout(Duration::from_secs(20), joined).await?;
    assert_eq!(joined, Some(("second".parse::<NodeId>()?, false)));
    let members: Vec<Member> = second.members();
    let healthy = |member: &Member| member.state == MemberState::Healthy && by_variant::state(member.state);
    assert!(members.len() == 2 && members.iter().any(healthy), "{members:?}");
    first.cache().set("k", "v").await?;
    let arrived = async {
        while second.cache().get("k").await? != Some("v".into()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok::<_, CacheError>(())
    };
    tokio::time::timeout(Duration::from_secs(20), arrived).await??;
    let Status { members, clock, collection, configuration, replication, seeds, slots, sync, .. } =
        second.status();
    let parts: (Vec<MemberStatus>, ClockStatus, CollectionStatus, Option<ConfigurationStatus>) =
        (members, clock, collection, configuration);
    assert_eq!((parts.0.len(), parts.1.fault), (2, None));
    let parts: (ReplicationStatus, Vec<SeedStatus>, SlotsStatus, SyncStatus) =
        (replication, seeds, slots, sync);
    assert!(parts.1[0].reached && parts.0.refused == 0);
    second.leave_before(std::future::ready(())).await?;
    let failed = tokio::time::timeout(Duration::from_millis(1), first.failed()).await;
    assert!(failed.is_err(), "it runs well");
    first.leave().await?;
    Ok(())
}

#[test]
fn names_are_read_and_told_apart() -> Outcome {
    assert_eq!("QUORUM".parse::<Consistency>(), Ok(Consistency::Quorum));
    assert_eq!("most".parse::<Consistency>(), Err(UnknownConsistency));
    assert_eq!("allkeys-lfu".parse::<EvictionPolicy>()?, EvictionPolicy::AllKeysLfu);
    let unknown: Result<EvictionPolicy, UnknownPolicy> = "any".parse();
    assert!(unknown.is_err() && EvictionPolicy::VolatileTtl.name() == "volatile-ttl");
    let invalid: Result<RedisAddr, InvalidRedisAddr> = "nowhere".parse();
    assert!(invalid.is_err());
    let addr: RedisAddr = "cache.example:6379".parse()?;
    assert_eq!((addr.host(), addr.port(), addr.is_local()), ("cache.example", 6379, false));
    assert_eq!(ClusterName::default().as_str(), DEFAULT_NAMESPACE.replace("default", "rumour"));
    assert!(matches!("many".parse::<Replicas>(), Err(UnknownReplicas { .. })));
    assert_eq!((slot_of(b"123456789"), SLOTS, HANDED_KEYS_LIMIT), (0x31C3, 16384, 256));
    assert_eq!(PAYLOAD_BYTES_LIMIT, 256 * 1024 * 1024);

    let tally = Tally { answered: 1, needed: 2, owners: 3 };
    assert!(!tally.is_reached());
    let errors = [
        CacheError::Joining,
        CacheError::NoQuorum { level: Consistency::Quorum, tally },
        CacheError::Unconfirmed { level: Consistency::All, tally },
        CacheError::ClockFault { off_ms: 900, limit_ms: 500, peers: 2 },
        CacheError::StampsAhead { ahead_ms: 900, limit_ms: 500 },
    ];
    let texts: BTreeSet<String> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(texts.len(), errors.len());

    let side = ConflictSide { stamp: Stamp::ZERO, node: None, written: Written::Value("v".into()) };
    let losing = ConflictSide { written: Written::Deleted, ..side.clone() };
    let (namespace, element) = (DEFAULT_NAMESPACE.into(), None);
    let report = ConflictReport { namespace, key: "k".into(), element, losing, winning: side };
    assert_eq!(by_variant::written(&report.winning.written) + by_variant::written(&report.losing.written), 1);
    Ok(())
}

#[test]
fn a_configuration_says_who_owns_a_key() -> Outcome {
    let member = |incarnation: u64| -> Result<Share, Box<dyn std::error::Error>> {
        let node = format!("cache-{incarnation}").parse()?;
        Ok(Share { node, incarnation, weight: NonZeroU16::MIN, zone: String::new() })
    };
    let lineage = Lineage { founded_ms: 1_700_000_000_000, founder: 1, alone: true };
    let first = RingEpoch { generation: 0, branch: 0, number: 1 };
    assert_eq!(first, RingEpoch::FIRST);
    let two = Replicas::Count(NonZeroU16::new(2).ok_or("it is two")?);
    let three = vec![member(1)?, member(2)?, member(3)?];
    let configuration = Configuration::new(lineage, first, two, three.clone())?;
    assert_eq!(
        (configuration.lineage(), configuration.epoch(), configuration.replicas()),
        (lineage, first, two)
    );
    let table = Table::new(&configuration);
    let owners: Vec<&NodeId> = table.owners(slot_of(b"k")).collect();
    assert!(owners.len() == 2 && owners.iter().all(|owner| table.owns(owner, slot_of(b"k"))));
    assert_eq!(table.ranking(0).count(), 3);
    assert!(table.slots_of(owners[0]).count() > 0);
    let next: Result<Configuration, InvalidConfiguration> =
        configuration.followed_by(vec![member(1)?, member(2)?]);
    let next = next?;
    assert!(next.is_later_than(&configuration) && configuration.precedes(&next));
    let former: Option<&Former> = next.former();
    assert_eq!(former.map(|former| (former.epoch, former.members.len())), Some((first, 3)));
    assert!(configuration.is_majority(&BTreeSet::from([1, 2])) && configuration.names(3));
    assert_eq!((configuration.incarnation_of(&three[0].node), configuration.owners_per_slot()), (Some(1), 2));
    assert_eq!((configuration.members().len(), MEMBERS_LIMIT), (3, 256));
    Ok(())
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn redis_clients_are_served() -> Outcome {
    use rumour::redis::{Password, RedisConfig, RedisDoor, RedisError, RedisStats};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_util::sync::CancellationToken;

    let node = node().await?;
    let addr: SocketAddr = "127.0.0.1:0".parse()?;
    let config =
        RedisConfig { addr, advertise: None, password: Some(Password::new("sesame")), max_clients: 10 };
    let door: Result<RedisDoor, RedisError> = RedisDoor::bind(config).await;
    let door = door?;
    let (addr, stats, stop) = (door.local_addr(), Arc::new(RedisStats::default()), CancellationToken::new());
    let serving = tokio::spawn(door.run(node.engine(), stop.clone(), stats.clone()));
    let mut client = tokio::net::TcpStream::connect(addr).await?;
    client.write_all(b"AUTH sesame\r\nSET k v\r\n").await?;
    let mut reply = [0; 10];
    client.read_exact(&mut reply).await?;
    assert_eq!((&reply, node.cache().get("k").await?), (b"+OK\r\n+OK\r\n", Some("v".into())));
    assert_eq!(stats.connections.load(Ordering::Relaxed), 1);
    stop.cancel();
    serving.await?;
    Ok(())
}

#[cfg(feature = "admin")]
#[tokio::test]
async fn operators_are_served() -> Outcome {
    use rumour::admin::{AdminDoor, AdminError, LeaveDesk, LeaveProgress};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio_util::sync::CancellationToken;

    let node = node().await?;
    let desk = LeaveDesk::default();
    let door: Result<AdminDoor, AdminError> = AdminDoor::bind("127.0.0.1:0".parse()?).await;
    let door = door?.leaving(desk.clone());
    let (addr, stop) = (door.local_addr(), CancellationToken::new());
    let serving = tokio::spawn(door.run(node.engine(), stop.clone()));
    let mut client = tokio::net::TcpStream::connect(addr).await?;
    client.write_all(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
    let mut reply = String::new();
    client.read_to_string(&mut reply).await?;
    assert!(reply.starts_with("HTTP/1.1 200"), "{reply}");
    assert!(tokio::time::timeout(Duration::from_millis(1), desk.asked()).await.is_err());
    desk.ended(None).await;
    let progress = LeaveProgress { node: "released".parse()?, slots: 0, queued: 0, over: true, error: None };
    assert!(progress.over);
    stop.cancel();
    serving.await?;
    Ok(())
}

#[cfg(all(feature = "admin", feature = "redis"))]
#[test]
fn doors_and_streams_pass_through_catch_unwind() {
    fn takes<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    takes::<Events>();
    takes::<rumour::admin::AdminDoor>();
    takes::<rumour::redis::RedisDoor>();
}
