//! Publish/subscribe.

use bytes::Bytes;
use futures_util::FutureExt;
use rumour::cache::{Subscription, SubscriptionError};
use rumour::values::VALUE_BYTES_LIMIT;
use rumour::{CacheError, Node};
use tokio::time::timeout;

use super::{PATIENCE, cluster, eventually};

async fn payload(subscription: &mut Subscription) -> Result<Bytes, SubscriptionError> {
    Ok(timeout(PATIENCE, subscription.recv()).await.unwrap()?.payload)
}

#[tokio::test]
async fn the_subscribers_of_all_nodes_are_counted_and_receive_in_order() {
    let nodes = cluster(3, 2, |node| node).await;
    let (cache, mut all) =
        (nodes[1].cache(), Vec::from_iter(nodes.iter().map(|it| it.cache().subscribe(["news"]))));
    for number in 0..50 {
        // A wait that is cancelled must not lose the next message.
        assert!(number > 0 || all[0].recv().now_or_never().is_none());
        cache.publish("news", number.to_string()).await.unwrap();
    }
    for subscription in &mut all {
        for number in 0..50 {
            assert_eq!(payload(subscription).await, Ok(number.to_string().into()));
        }
        assert!(subscription.recv().now_or_never().is_none());
    }
    // A node that is slow to answer is not counted.
    eventually(async || cache.publish("news", "").await == Ok(3)).await;
    all[0].unsubscribe("news");
    all.pop();
    assert_eq!((cache.publish("news", "").await, cache.publish("other", "").await), (Ok(1), Ok(0)));
}

#[tokio::test]
async fn a_message_arrives_once_for_its_channel_and_once_for_each_pattern() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let mut rooms = cache.subscribe_patterns(["room:*", "hall:*"]);
    rooms.subscribe("room:7");
    assert_eq!(cache.publish("room:7", "hello").await, Ok(2));
    for pattern in [None, Some("room:*".into())] {
        let message = rooms.recv().await.unwrap();
        assert_eq!((message.channel, message.pattern), ("room:7".into(), pattern));
    }
    rooms.unsubscribe_pattern("room:*");
    assert_eq!(cache.publish("room:8", "hello").await, Ok(0));
    let too_large = cache.publish("room:7", vec![0; VALUE_BYTES_LIMIT + 1]).await;
    assert!(matches!(too_large, Err(CacheError::ValueTooLarge { .. })));
}

#[tokio::test]
async fn a_slow_subscriber_learns_of_its_loss_and_delays_nobody() {
    let node = Node::local().await.unwrap();
    let (cache, large) = (node.cache(), Bytes::from(vec![0; 1024 * 1024]));
    let (mut slow, mut fast) = (cache.subscribe(["video"]), cache.subscribe(["video"]));
    for _ in 0..34 {
        cache.publish("video", large.clone()).await.unwrap();
        assert_eq!(payload(&mut fast).await.unwrap().len(), large.len());
    }
    for _ in 0..2 {
        assert_eq!(payload(&mut slow).await, Err(SubscriptionError::TooSlow));
    }
}

#[tokio::test]
async fn a_subscription_ends_after_its_last_message_when_the_node_stops() {
    let node = Node::local().await.unwrap();
    let cache = node.cache();
    let (mut behind, mut waiting) = (cache.subscribe(["news"]), cache.subscribe(["other"]));
    cache.publish("news", "last").await.unwrap();
    assert_eq!(tokio::join!(payload(&mut waiting), node.stop()).0, Err(SubscriptionError::Closed));
    assert_eq!(payload(&mut behind).await, Ok("last".into()));
    assert_eq!(payload(&mut behind).await, Err(SubscriptionError::Closed));
    assert_eq!(cache.publish("news", "late").await, Err(CacheError::Closed));
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn redis_clients_share_the_channels() {
    let nodes = cluster(2, 2, |node| node).await;
    let (cache, mut client) =
        (nodes[0].cache(), rumour::internals::LocalServer::new(nodes[1].engine()).connect());
    let mut questions = cache.subscribe(["q"]);
    client.exchange(b"PUBLISH q ping\r\nSUBSCRIBE a\r\n").await;
    assert_eq!(payload(&mut questions).await, Ok("ping".into()));
    cache.publish("a", "pong").await.unwrap();
    let pushed = timeout(PATIENCE, client.pushes()).await.unwrap().unwrap();
    assert_eq!(pushed, "*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$4\r\npong\r\n");
}
