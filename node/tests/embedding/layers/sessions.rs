//! The session store, alone and with the response cache.

use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use rumour::Node;
use rumour::layers::ResponseCacheLayer;
use rumour::sessions::CacheStore;
use tower_sessions::session::{Id, Record};
use tower_sessions::{Session, SessionManagerLayer, SessionStore};

use super::client::{origin, send};
use crate::cluster;

#[tokio::test]
async fn default_lifetime_spares_new_sessions_and_pragma_no_cache() {
    let node = Node::local().await.unwrap();
    let login = async |session: Session| session.insert("token", 1).await.unwrap();
    let app = origin(&Arc::default())
        .route("/login", get(login))
        .layer(ResponseCacheLayer::new(&node.cache()).default_ttl(Duration::from_secs(60)))
        .layer(SessionManagerLayer::new(CacheStore::new(&node.cache())));
    for line in ["GET /login", "GET /login", "GET /a", "GET /a"] {
        let headers = [("reply-pragma", "no-cache")];
        assert_eq!(send(&app, line, &headers).await.headers()["cache-status"], "rumour; fwd=miss", "{line}");
    }
}

#[tokio::test]
async fn sessions_are_shared_and_never_overwritten_by_a_new_one() {
    let nodes = cluster(2, 2, |node| node).await;
    let [here, there] = [0, 1].map(|node| CacheStore::new(&nodes[node].cache()));
    let expiry_date = time::OffsetDateTime::from_unix_timestamp(1 << 33).unwrap();
    let mut first =
        Record { id: Id::default(), data: [("user".to_owned(), "ada".into())].into(), expiry_date };
    let mut second = Record { data: [].into(), ..first.clone() };
    here.create(&mut first).await.unwrap();
    there.create(&mut second).await.unwrap();
    assert_eq!(there.load(&first.id).await.unwrap(), Some(first.clone()));
    there.delete(&first.id).await.unwrap();
    here.save(&Record { expiry_date: time::OffsetDateTime::UNIX_EPOCH, ..second }).await.unwrap();
    assert_eq!([here.load(&first.id).await.unwrap(), there.load(&second.id).await.unwrap()], [None, None]);
}
