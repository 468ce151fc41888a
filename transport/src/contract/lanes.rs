//! Contract cases for requests that share a long-lived stream.

use super::Network;
use super::node::{ECHO, GROW, HANG, MIXED, PATIENCE, REFUSE, SLOW, Setup, eventually, pair};
use crate::error::RequestError;
use crate::frame::MAX_BODY_BYTES;
use crate::lanes::LANE_BODY_BYTES_MAX;
use crate::peer::Peer;
use bytes::Bytes;
use std::time::Duration;
use tokio::task::JoinHandle;

fn start_hanging(peer: &Peer) -> JoinHandle<Result<Bytes, RequestError>> {
    let peer = peer.clone();
    tokio::spawn(async move { peer.request_streamed(MIXED, vec![HANG].into(), 10 * PATIENCE).await })
}

/// Each reply reaches its own caller, while earlier requests on the same stream are still running.
pub async fn a_slow_streamed_request_does_not_delay_others(network: &impl Network) {
    let (_a, b, peer) = pair(network, &Setup::default()).await;
    let hanging = start_hanging(&peer);
    eventually("b has the request", || b.transport.stats().requests_in == 1).await;
    let ask = |kind: u8| peer.request_streamed(MIXED, vec![kind].into(), PATIENCE);
    let (slow, refused, quick) = tokio::join!(biased; ask(SLOW), ask(REFUSE), ask(ECHO));
    assert_eq!((slow, quick), (Ok(vec![SLOW].into()), Ok(vec![ECHO].into())));
    assert!(matches!(&refused, Err(RequestError::Refused(refused)) if refused.code == 7), "{refused:?}");
    assert!(!hanging.is_finished());
}

/// Messages on both sides of the size limit of a shared stream arrive.
pub async fn streamed_requests_and_replies_may_be_large(network: &impl Network) {
    let (_a, _b, peer) = pair(network, &Setup::default()).await;
    let ask = async |kind, bytes| {
        peer.request_streamed(kind, vec![0; bytes].into(), PATIENCE).await.map(|reply| reply.len())
    };
    for bytes in [0, LANE_BODY_BYTES_MAX, 2 * LANE_BODY_BYTES_MAX] {
        assert_eq!(ask(ECHO, bytes).await, Ok(bytes));
        assert_eq!(ask(GROW, bytes >> 10).await, Ok(bytes));
    }
    let oversized = ask(GROW, (MAX_BODY_BYTES >> 10) + 1).await;
    assert!(matches!(oversized, Err(RequestError::BadReply(_))), "{oversized:?}");
    assert_eq!(ask(GROW, 1).await, Ok(1 << 10), "the stream still works");
}

/// A request that was sent may have run. One that found the connection closed has not.
pub async fn a_streamed_request_reports_whether_it_may_have_run(network: &impl Network) {
    let (_a, b, peer) = pair(network, &Setup::default()).await;
    let hanging = start_hanging(&peer);
    eventually("b has the request", || b.transport.stats().requests_in == 1).await;
    let late = peer.request_streamed(MIXED, vec![HANG].into(), Duration::from_millis(500)).await;
    assert!(matches!(late, Err(RequestError::Timeout { .. })), "{late:?}");
    peer.close("the test closes it");
    let after = peer.request_streamed(MIXED, vec![ECHO].into(), PATIENCE).await;
    assert!(matches!(after, Err(RequestError::Closed { sent: false, .. })), "{after:?}");
    let before = hanging.await.expect("its task ends");
    assert!(matches!(before, Err(RequestError::Closed { sent: true, .. })), "{before:?}");
}
