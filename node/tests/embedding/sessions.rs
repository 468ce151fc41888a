//! A session that has ended stays ended.

use std::sync::Arc;
use std::time::Duration;

use rumour::sessions::CacheStore;
use rumour::{Cache, Consistency, EvictionPolicy, Node, NodeBuilder, Ttl};
use time::OffsetDateTime;
use tower_sessions::session::{Id, Record};
use tower_sessions::{CachingSessionStore, Session, SessionStore, session_store};

use super::{cluster, eventually};

const KEY_OF_ID_1: &str = "session:4cbbd8ca5215b8d161aec181a74b694f";
const DAY: Duration = Duration::from_secs(86_400);

fn record(cache: &Cache, id: i128, lifetime: Duration) -> Record {
    let expiry_date = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(cache.engine().now_ms()) + lifetime;
    Record { id: Id(id), data: [("user".to_owned(), "ada".into())].into(), expiry_date }
}

/// Saves session 1 as 0.3.0 does, which is also all that a save does before it looks for a logout.
async fn save_unchecked(cache: &Cache, session: &Record) {
    let anonymous = Record { id: Id(0), ..session.clone() };
    cache.typed("").set(KEY_OF_ID_1, &anonymous).unwrap().ttl(DAY).await.unwrap();
}

#[tokio::test]
async fn save_does_not_recreate_a_deleted_or_expired_session() {
    let node = Node::local().await.unwrap();
    let (cache, store) = (node.cache(), CacheStore::new(&node.cache()));
    store.create(&mut record(&cache, 1, DAY)).await.unwrap();
    store.delete(&Id(1)).await.unwrap();
    store.create(&mut record(&cache, 2, Duration::from_millis(50))).await.unwrap();
    eventually(async || store.load(&Id(2)).await.unwrap().is_none()).await;
    for id in [1, 2] {
        store.save(&record(&cache, id, DAY)).await.unwrap();
        assert_eq!(store.load(&Id(id)).await.unwrap(), None, "session {id}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn logout_wins_against_saves_at_another_replica() {
    let nodes = cluster(3, 3, |node| node).await;
    let cache = nodes[2].cache().with(Consistency::Quorum);
    let [saver, ender, reader] = [0, 1, 2].map(|node| CacheStore::new(&nodes[node].cache()));
    for id in 0..40 {
        let mut session = record(&cache, id, DAY);
        saver.create(&mut session).await.unwrap();
        let saves = async {
            for _ in 0..3 {
                saver.save(&session).await.unwrap();
            }
        };
        tokio::join!(saves, ender.delete(&session.id)).1.unwrap();
        // A load would hide the session, so first check that it is gone.
        let keys = nodes[0].engine().scan(0, usize::from(u16::MAX)).1;
        for key in keys.iter().filter(|key| !key.ends_with(b":ended")) {
            assert_eq!(cache.get(key).await, Ok(None), "session {id}");
        }
        assert_eq!(reader.load(&session.id).await.unwrap(), None, "session {id}");
    }
}

#[tokio::test]
async fn interrupted_save_does_not_undo_a_logout() {
    let node = Node::local().await.unwrap();
    let (cache, store) = (node.cache(), CacheStore::new(&node.cache()));
    let mut session = record(&cache, 1, DAY);
    store.create(&mut session).await.unwrap();
    // The second logout finds no session, so it cannot tell how long the marker must last.
    for _ in 0..2 {
        store.delete(&session.id).await.unwrap();
    }
    save_unchecked(&cache, &session).await;
    let ends = [cache.ttl(KEY_OF_ID_1).await, cache.ttl(format!("{KEY_OF_ID_1}:ended")).await];
    assert!(matches!(ends, [Ok(Ttl::At(session)), Ok(Ttl::At(marker))] if session < marker), "{ends:?}");
    assert_eq!(store.load(&session.id).await.unwrap(), None);
    assert_eq!(cache.get(KEY_OF_ID_1).await, Ok(None));

    save_unchecked(&cache, &session).await;
    store.save(&session).await.unwrap();
    assert_eq!(cache.get(KEY_OF_ID_1).await, Ok(None));
}

#[tokio::test]
async fn session_that_is_filled_after_a_logout_gets_a_new_id() {
    let node = Node::local().await.unwrap();
    let store = Arc::new(CacheStore::new(&node.cache()));
    store.create(&mut record(&node.cache(), 1, DAY)).await.unwrap();
    let session = Session::new(Some(Id(1)), store.clone(), None);
    session.flush().await.unwrap();
    session.insert("notice", "goodbye").await.unwrap();
    session.save().await.unwrap();
    assert_eq!(store.load(&Id(1)).await.unwrap(), None);
    assert!(store.load(&session.id().unwrap()).await.unwrap().is_some());
}

#[tokio::test]
async fn sessions_are_stored_as_in_release_0_3_0() {
    let node = Node::local().await.unwrap();
    let (cache, store) = (node.cache(), CacheStore::new(&node.cache()));
    let session = record(&cache, 1, DAY);
    save_unchecked(&cache, &session).await;
    assert_eq!(store.load(&session.id).await.unwrap(), Some(session.clone()));
    let changed = Record { data: [].into(), ..session };
    store.save(&changed).await.unwrap();
    assert_eq!(cache.typed("").get(KEY_OF_ID_1).await, Ok(Some(Record { id: Id(0), ..changed })));
}

#[tokio::test]
async fn full_cache_accepts_a_logout() {
    let node = NodeBuilder::local().max_memory(400_000).eviction(EvictionPolicy::NoEviction);
    let node = node.start().await.unwrap();
    let (cache, store) = (node.cache(), CacheStore::new(&node.cache()));
    store.create(&mut record(&cache, 1, DAY)).await.unwrap();
    for number in 0..1_000 {
        // The last of these writes are refused.
        let _ = cache.set(format!("filler:{number}"), vec![0; 1_000]).await;
    }
    store.delete(&Id(1)).await.unwrap();
    assert_eq!(store.load(&Id(1)).await.unwrap(), None);
}

#[tokio::test]
async fn caching_store_refills_an_evicted_session_but_not_one_that_has_ended() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let front = CacheStore::new(&cache).refilling();
    let store = CachingSessionStore::new(front.clone(), CacheStore::with_prefix(&cache, "database:"));
    let mut session = record(&cache, 1, DAY);
    store.create(&mut session).await.unwrap();

    assert_eq!(cache.delete(KEY_OF_ID_1).await, Ok(true));
    assert_eq!(store.load(&Id(1)).await.unwrap().as_ref(), Some(&session));
    assert_eq!(front.load(&Id(1)).await.unwrap().as_ref(), Some(&session));

    store.delete(&Id(1)).await.unwrap();
    store.save(&session).await.unwrap();
    assert_eq!(store.load(&Id(1)).await.unwrap(), None);
}

/// A store that keeps the id of every record that it is given.
#[derive(Debug, Default, Clone)]
struct Database(Arc<tokio::sync::Mutex<std::collections::BTreeMap<i128, Record>>>);

#[async_trait::async_trait]
impl SessionStore for Database {
    async fn create(&self, record: &mut Record) -> session_store::Result<()> {
        self.save(record).await
    }

    async fn save(&self, record: &Record) -> session_store::Result<()> {
        self.0.lock().await.insert(record.id.0, record.clone());
        Ok(())
    }

    async fn load(&self, id: &Id) -> session_store::Result<Option<Record>> {
        Ok(self.0.lock().await.get(&id.0).cloned())
    }

    async fn delete(&self, id: &Id) -> session_store::Result<()> {
        self.0.lock().await.remove(&id.0);
        Ok(())
    }
}

#[tokio::test]
async fn cookie_from_before_a_login_stays_logged_out_in_front_of_another_store() {
    let node = Node::local().await.unwrap();
    let front = CacheStore::new(&node.cache()).refilling();
    log_in_and_out(Arc::new(CachingSessionStore::new(front, Database::default()))).await;

    let database = Database::default();
    log_in_and_out(Arc::new(CacheStore::new(&node.cache()).in_front_of(database.clone()))).await;
    assert!(database.0.lock().await.is_empty(), "nothing depends on the cache");
}

async fn log_in_and_out(store: Arc<impl SessionStore>) {
    let session = |id| Session::new(id, store.clone(), None);
    let user = async |id| session(id).get::<String>("user").await.unwrap();
    let visit = session(None);
    visit.insert("cart", 1).await.unwrap();
    visit.save().await.unwrap();

    let login = session(visit.id());
    login.flush().await.unwrap();
    login.insert("user", "ada").await.unwrap();
    login.save().await.unwrap();
    assert_eq!((user(visit.id()).await, user(login.id()).await), (None, Some("ada".to_owned())));

    session(login.id()).flush().await.unwrap();
    assert_eq!((user(visit.id()).await, user(login.id()).await), (None, None));
}
