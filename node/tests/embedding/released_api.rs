//! A program as services wrote it for the first release. It uses every name which that release exported from the crate, under its released
//! path, builds settings by literal and matches enums without a wildcard.
//!
//! It has to compile and pass as it is: a failure here is a break for those services. Extend it when a release adds something, and change a line only where a
//! wrong result was corrected.

#![allow(deprecated)]

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rumour::placement::{
    Configuration, Former, InvalidConfiguration, Lineage, MEMBERS_LIMIT, Replicas, RingEpoch, Share, Table,
    UnknownReplicas,
};
use rumour::{
    Amount, Cache, ClockStatus, ClusterKey, ClusterName, CollectionStatus, Condition, ConfigurationChange,
    ConfigurationStatus, ConflictReport, ConflictSide, Consistency, Counter, Credentials, DEFAULT_NAMESPACE,
    Elements, Engine, Environment, Event, Events, EvictionPolicy, ExpiryPolicy, Field, FieldName, Fields,
    ForgetError, HANDED_KEYS_LIMIT, Image, InvalidRedisAddr, KEY_BYTES_LIMIT, Kept, KeyUse, Kind, Levels,
    Map, Member, MemberState, MemberStatus, MemoryLimit, MemoryStatus, Namespace, Node, NodeBuilder,
    NodeError, NodeId, NotReady, Observer, PAYLOAD_BYTES_LIMIT, Purpose, RedisAddr, RememberedEvent, Removal,
    ReplicationStatus, SLOTS, Score, SeedStatus, Set, SetExpiry, SetOf, SetOptions, SlotRange, SlotsStatus,
    SortedSet, Stamp, Status, SyncStatus, SystemClock, Tally, Ttl, Tuning, UnknownConsistency, UnknownPolicy,
    VALUE_BYTES_LIMIT, Values, Version, View, WallClock, WriteError, Writer, Written, element_bytes, slot_of,
};
use rumour_crdt::Entry;

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// The variants of what is matched by name alone can be imported.
mod by_variant {
    use rumour::Amount::{Float, Integer};
    use rumour::Condition::{Always, IfAbsent, IfPresent};
    use rumour::KeyUse::{Frequency, Idle};
    use rumour::Kind::{Map, Set, SortedSet, String, Values};
    use rumour::MemberState::{Down, Healthy, Joining, Leaving, Suspect};
    use rumour::Purpose::{Read, Write};
    use rumour::Removal::{Collected, Forced, Gone, Released};
    use rumour::SetExpiry::{At, Clear, Keep};
    use rumour::Written::{Deleted, Elements, Expired, Value};

    pub(super) fn kind(kind: rumour::Kind) -> &'static str {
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

    pub(super) fn amount(amount: rumour::Amount) -> f64 {
        match amount {
            Integer(whole) => whole as f64,
            Float(number) => number,
        }
    }

    pub(super) fn written(written: &rumour::Written) -> usize {
        match written {
            Value(value) => value.len(),
            Deleted | Expired => 0,
            Elements(_, count) => *count,
        }
    }

    pub(super) fn removal(why: rumour::Removal) -> bool {
        match why {
            Collected | Gone => true,
            Forced | Released => false,
        }
    }

    pub(super) fn expiry(expiry: rumour::SetExpiry) -> Option<u64> {
        match expiry {
            At(at_ms) => Some(at_ms),
            Clear | Keep => None,
        }
    }

    pub(super) fn condition(condition: rumour::Condition) -> bool {
        match condition {
            Always => true,
            IfAbsent | IfPresent => false,
        }
    }

    pub(super) fn purpose(purpose: rumour::Purpose) -> bool {
        match purpose {
            Read => true,
            Write => false,
        }
    }

    pub(super) fn key_use(key_use: rumour::KeyUse) -> u64 {
        match key_use {
            Idle(time) => time.as_secs(),
            Frequency(count) => count.into(),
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

struct FixedClock;

impl WallClock for FixedClock {
    fn now_ms(&self) -> u64 {
        1_700_000_000_000
    }
}

#[derive(Default)]
struct Counts {
    minted: AtomicUsize,
    others: AtomicUsize,
}

impl Observer for Counts {
    fn minted(&self, _node: &NodeId, _key: &[u8], _before: Option<&Entry>, _after: &Entry) {
        self.minted.fetch_add(1, Ordering::Relaxed);
    }
    fn merged(&self, _: &NodeId, _: &[u8], _: Option<&Entry>, _: &Entry, _: &Entry) {
        self.others.fetch_add(1, Ordering::Relaxed);
    }
    fn expired(&self, _: &NodeId, _: &[u8], _: &Entry) {
        self.others.fetch_add(1, Ordering::Relaxed);
    }
    fn evicted(&self, _: &NodeId, _: &[u8], _: &Entry, _unacknowledged: bool) {
        self.others.fetch_add(1, Ordering::Relaxed);
    }
    fn flushed(&self, _: &NodeId, _: Stamp) {
        self.others.fetch_add(1, Ordering::Relaxed);
    }
    fn removed(&self, _: &NodeId, _: &[u8], _: &Entry, why: Removal) {
        self.others.fetch_add(usize::from(by_variant::removal(why)), Ordering::Relaxed);
    }
    fn timer(&self, _: &NodeId, _name: &'static str) {}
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
    let counts = Arc::new(Counts::default());
    let observer: Arc<dyn Observer> = counts.clone();
    let environment =
        Environment { wall: Arc::new(FixedClock), observer: Some(observer), seed: Some(7), binding: None };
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
        .environment(environment)
        .launch()
        .await?;
    node.ready().await?;
    assert!((FixedClock.now_ms()..FixedClock.now_ms() + 600_000).contains(&node.engine().now_ms()));
    assert!(node.cache().set("order:1", "paid").await?);
    assert_eq!((counts.minted.load(Ordering::Relaxed), counts.others.load(Ordering::Relaxed)), (1, 0));
    let status: Status = node.status();
    assert_eq!((status.cluster.as_str(), status.memory.max_bytes), ("shop", 64 * 1024 * 1024));
    node.stop().await?;

    assert_eq!(Tuning::default(), Tuning { gossip_interval: Duration::from_millis(500), ..tuning() });
    assert_eq!(MemoryLimit { bytes: None, policy: EvictionPolicy::NoEviction }, MemoryLimit::default());
    assert!(SystemClock.now_ms() > FixedClock.now_ms());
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
    let request: Set<'_> = cache.set("k", "v").ttl(Duration::from_secs(60)).consistency(Consistency::One);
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
    assert_eq!(wrong, Err(WriteError::WrongType { wanted: Kind::Map }));
    cache.flush().await?;
    assert!(cache.engine().is_empty());
    let limit = KEY_BYTES_LIMIT;
    let refused = cache.set(vec![0; limit + 1], "v").await;
    assert_eq!(refused, Err(WriteError::KeyTooLarge { bytes: limit + 1, limit }));
    let refused = cache.set("k", vec![0; VALUE_BYTES_LIMIT + 1]).await;
    assert!(matches!(refused, Err(WriteError::ValueTooLarge { limit: VALUE_BYTES_LIMIT, .. })));
    Ok(())
}

#[tokio::test]
async fn an_engine_reads_and_writes_without_waiting() -> Outcome {
    let node = node().await?;
    let engine: Engine = node.engine();
    let options = SetOptions { expiry: SetExpiry::Clear, condition: Condition::IfAbsent };
    assert!(engine.set(b"k", "v".into(), options)? && !engine.set(b"k", "w".into(), options)?);
    let version: Version = engine.version(b"k")?;
    assert!(engine.expire_at(b"k", Some(engine.now_ms() + 60_000))? && engine.version(b"k")? != version);
    assert!(matches!(engine.expiry(b"k"), Ttl::At(_)));
    let image: Image = engine.image(b"k").ok_or("it is there")?;
    engine.restore(b"copy", image)?;
    assert_eq!((engine.get(b"copy"), engine.len(), engine.exists(b"copy")), (Some("v".into()), 2, true));
    let (mut cursor, mut walked) = engine.scan(0, 10);
    while cursor != 0 {
        let (next, keys) = engine.scan(cursor, 10);
        (cursor, walked) = (next, [walked, keys].concat());
    }
    assert_eq!(walked.len(), 2);
    assert!(engine.random_key(3).is_some());
    assert!(engine.key_use(b"k").is_none_or(|key_use: KeyUse| by_variant::key_use(key_use) < 60));
    assert!(engine.delete(b"copy")?);

    let text = engine.read(b"k", |view: Option<View<'_>>| {
        let view = view?;
        let none = view.members().is_none() && view.sorted().is_none() && view.values().is_none();
        assert!(none && view.map().is_none() && view.version() > 0 && view.changed_ms() <= view.now_ms());
        assert!(matches!(view.ttl(), Ttl::At(_)) && view.short_text().is_none_or(|text| text == b"v"));
        assert_eq!((by_variant::kind(view.kind()), view.heap_bytes() < 1000), ("string", true));
        view.text()
    });
    assert_eq!(text, Some("v".into()));
    engine.write(b"map", |key: &mut Writer<'_>| -> Result<(), WriteError> {
        key.expect(Kind::Map)?;
        key.check_room(element_bytes(b"field", 1))?;
        let now_ms = key.now_ms();
        let mut map: Elements<'_, Bytes> = key.map()?;
        map.put(b"field", "1".into(), None);
        map.add(b"field", Amount::Integer(2));
        assert!(map.expire_at(b"field", Some(now_ms + 60_000)));
        let fields: &Fields<Bytes> = map.fields().ok_or(WriteError::Closed)?;
        let field: Option<&Field<Bytes>> = fields.get(b"field", now_ms);
        assert_eq!(field.map(Field::text), Some("3".into()));
        let names: Vec<FieldName> = fields.iter(now_ms).map(|(name, _)| name.clone()).collect();
        assert_eq!(names, [FieldName::from(&b"field"[..])]);
        assert!(map.remove(b"field"));
        Ok(())
    })??;
    engine.write(b"board", |key| key.sorted().map(|mut board| board.put(b"ada", Score(1.0), None)))??;
    engine.write(b"tags", |key| key.members().map(|mut tags| tags.put(b"new", (), None)))??;
    engine.write(b"cart", |key| key.values().map(|mut cart| cart.put(b"", "apples".into(), None)))??;
    assert_eq!(engine.write(b"n", |key| key.add(2))??, 2);
    assert_eq!(engine.write(b"n", |key| key.add_float(0.5))??, "2.5");
    let ended = engine.write(b"n", |key| {
        key.replace();
        key.set("w".into(), SetExpiry::Keep);
        let is_text = key.kind() == Some(Kind::String) && key.view().is_some();
        is_text && key.expire_at(Some(key.now_ms() + 1_000)) && key.delete()
    })?;
    assert!(ended);
    engine.overwrite(b"k", |key| key.set("x".into(), SetExpiry::Clear))?;

    let levels = Levels { read: Some(Consistency::One), write: None };
    let mut handle = engine.at(levels);
    assert_eq!((handle.levels(), handle.asks_others()), (levels, false));
    assert_eq!(handle.level(b"k", Purpose::Write), Consistency::One);
    let kept: Kept = handle.prepare([&b"k"[..]], Purpose::Read, Consistency::One).await?;
    drop((kept, engine.recall([&b"k"[..]], Purpose::Read).await));
    handle.confirm().await?;
    assert!(!handle.is_unconfirmed() && !engine.has_gaps() && !engine.lacks(b"k", Purpose::Read));
    assert!(engine.serves_all() && engine.holds(b"k"));
    let _ = engine.goes_unread(b"k");
    let remembering = engine.remembering();
    remembering.set(b"k", "y".into(), SetOptions::default())?;
    assert_eq!((remembering.up_to_date(), remembering.wait_for(0, None).await), (0, 0));
    assert_eq!(engine.keys_in_slot(slot_of(b"k"), 10), ["k"]);

    assert_eq!((engine.node().as_str(), engine.is_serving(), engine.members().len()), ("released", true, 1));
    engine.extend_status(|status: &mut Status| status.conflicts = 42);
    assert_eq!(engine.status().conflicts, 42);
    assert_eq!(engine.forget(engine.node()), Err(ForgetError::Myself));
    assert_eq!((engine.check_serving(), engine.check_memory()), (Ok(()), Ok(())));
    let ready: Result<(), NotReady> = engine.check_ready();
    assert!(matches!(ready, Ok(()) | Err(NotReady::NoMember | NotReady::CatchingUp | NotReady::NoCluster)));
    let memory: MemoryStatus = engine.memory();
    assert!(memory.used_bytes > 0);
    let (_, _): (Vec<RememberedEvent>, Vec<ConfigurationChange>) =
        (engine.recent_events(), engine.configuration_history());
    let _: (Events, Vec<SlotRange>) = (engine.events(), engine.slots());
    engine.announce_redis("127.0.0.1:6379".parse()?, Some("cache.example:6379".parse::<RedisAddr>()?));
    engine.flush()?;
    assert!(engine.is_empty());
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
        Ok::<_, WriteError>(())
    };
    tokio::time::timeout(Duration::from_secs(20), arrived).await??;
    assert_eq!((first.export().len(), first.versions().len(), first.audit()), (1, 1, vec![]));
    assert_ne!(first.digest(), 0);
    assert_eq!(first.strays(), 0);
    assert_eq!(second.slot_digests().len(), SLOTS);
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
        WriteError::Joining,
        WriteError::NoQuorum { level: Consistency::Quorum, tally },
        WriteError::Unconfirmed { level: Consistency::All, tally },
        WriteError::ClockFault { off_ms: 900, limit_ms: 500, peers: 2 },
        WriteError::StampsAhead { ahead_ms: 900, limit_ms: 500 },
    ];
    let texts: BTreeSet<String> = errors.iter().map(ToString::to_string).collect();
    assert_eq!(texts.len(), errors.len());

    let side = ConflictSide { stamp: Stamp::ZERO, node: None, written: Written::Value("v".into()) };
    let losing = ConflictSide { written: Written::Deleted, ..side.clone() };
    let (namespace, element) = (DEFAULT_NAMESPACE.into(), None);
    let report = ConflictReport { namespace, key: "k".into(), element, losing, winning: side };
    assert_eq!(by_variant::written(&report.winning.written) + by_variant::written(&report.losing.written), 1);
    assert_eq!(by_variant::amount(Amount::Float(0.5)) + by_variant::amount(Amount::Integer(1)), 1.5);
    assert_eq!(
        (by_variant::expiry(SetExpiry::At(7)), by_variant::condition(Condition::Always)),
        (Some(7), true)
    );
    assert!(by_variant::purpose(Purpose::Read));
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
    takes::<rumour_transport::FrameSender>();
    takes::<rumour_transport::FrameReceiver>();
    takes::<Events>();
    takes::<rumour::admin::AdminDoor>();
    takes::<rumour::redis::RedisDoor>();
}
