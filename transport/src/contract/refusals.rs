//! Contract cases for refused peers: the error that they get, how the refusal is counted, and that the node
//! keeps serving.

use super::Network;
use super::node::{Setup, TestNode, echo, eventually, key, node_id, start, start_as};
use super::stranger::{Stranger, framed, protocol};
use crate::config::Limits;
use crate::error::DialError;
use crate::hello::{PeerInfo, Refusal, RefusalCode, Reply};
use crate::stats::Refused;
use crate::{PROTOCOL_VERSION, codec};
use std::time::Duration;

/// Asserts that the node has counted exactly one refusal, with this reason. Waits first, because the refused
/// peer may find out before the counter is updated.
async fn assert_one_refusal(node: &TestNode, reason: impl Fn(&Refused) -> u64) {
    eventually("it is counted", || node.refused().total() > 0).await;
    let refused = node.refused();
    assert_eq!((reason(&refused), refused.total()), (1, 1), "{refused:?}");
}

fn speaking(protocol_version: u16) -> Setup {
    Setup { protocol_version, ..Setup::default() }
}

/// A refusal by the handler reaches the dialing peer with its code and text.
pub async fn a_refused_newcomer_learns_why(network: &impl Network) {
    let a = start(network, 0, "a").await;
    let b = start(network, 1, "b").await;
    for (code, text) in
        [(RefusalCode::NameTaken, "a lives at 192.0.2.7"), (RefusalCode::Other(900), "not today")]
    {
        let refusal = Refusal::new(code, text);
        b.refuse_newcomers(refusal.clone());
        assert_eq!(a.dial_error(&b).await, DialError::Refused(refusal));
    }
    assert_eq!((b.refused().name_taken, b.refused().not_admitted), (1, 1));
    assert!(a.recorder.events().is_empty() && b.recorder.events().is_empty());
}

/// A node that dials another node with the same name is refused, even if the handler admits it.
pub async fn a_twin_is_refused(network: &impl Network) {
    let first = start(network, 0, "a").await;
    let second = start_as(network, 1, "a", &Setup { incarnation: 2, ..Setup::default() }).await;
    let error = second.dial_error(&first).await;
    assert!(
        matches!(&error, DialError::Refused(refusal) if refusal.code == RefusalCode::NameTaken),
        "{error:?}"
    );
    assert_eq!(first.refused().name_taken, 1);
    first.assert_still_serves(network, 2).await;
}

/// A node with a different cluster key cannot connect, whichever side dials.
pub async fn another_cluster_s_key_is_refused(network: &impl Network) {
    let ours = start(network, 0, "a").await;
    let theirs = start_as(network, 1, "b", &Setup { key: key(2), ..Setup::default() }).await;
    assert_eq!(theirs.dial_error(&ours).await, DialError::UnknownCertificate);
    eventually("both counted it", || {
        ours.refused().unknown_certificate == 1 && theirs.refused().unknown_certificate == 1
    })
    .await;
    assert_eq!(ours.dial_error(&theirs).await, DialError::UnknownCertificate);
    assert_eq!(ours.refused().unknown_certificate, 2);
    assert!(ours.recorder.events().is_empty());
    ours.assert_still_serves(network, 2).await;
}

/// A node with a different cluster name cannot connect, even with the right key.
pub async fn another_cluster_s_name_is_refused(network: &impl Network) {
    let ours = start(network, 0, "a").await;
    let cluster = "staging".parse().expect("a cluster name");
    let theirs = start_as(network, 1, "b", &Setup { cluster, ..Setup::default() }).await;
    assert_eq!(theirs.dial_error(&ours).await, DialError::WrongProtocol);
    assert_one_refusal(&ours, |refused| refused.wrong_cluster).await;
    ours.assert_still_serves(network, 2).await;
}

/// A node with no protocol version in common cannot connect. The later release refuses the earlier one.
pub async fn another_protocol_version_is_refused(network: &impl Network) {
    let ours = start(network, 0, "a").await;
    let theirs = start_as(network, 1, "b", &speaking(PROTOCOL_VERSION + 2)).await;
    assert_eq!(theirs.dial_error(&ours).await, DialError::RetiredVersion);
    assert_one_refusal(&theirs, |refused| refused.wrong_version).await;
    assert!(ours.transport.peers().is_empty() && theirs.transport.peers().is_empty());
    ours.assert_still_serves(network, 2).await;
}

/// Nodes with adjacent protocol versions agree on the older one, whichever side dials.
pub async fn the_previous_protocol_version_is_spoken(network: &impl Network) {
    let newer = speaking(PROTOCOL_VERSION + 1);
    let a = start(network, 0, "a").await;
    let b = start_as(network, 1, "b", &newer).await;
    let c = start_as(network, 2, "c", &newer).await;
    let d = start_as(network, 3, "d", &newer).await;
    assert_eq!(a.dial(&b).await.protocol_version(), PROTOCOL_VERSION);
    assert_eq!(c.dial(&a).await.protocol_version(), PROTOCOL_VERSION);
    assert_eq!(c.dial(&d).await.protocol_version(), PROTOCOL_VERSION + 1);
    eventually("b knows a", || {
        b.transport.peer(&node_id("a")).is_some_and(|a| a.protocol_version() == PROTOCOL_VERSION)
    })
    .await;
}

/// A node running 0.5.0 or older receives upgrade advice and does not become a peer.
pub async fn the_retired_protocol_version_is_refused_with_upgrade_advice(network: &impl Network) {
    for (retired, first) in [(1, 0), (3, 3), (4, 6), (5, 9)] {
        let ours = start_as(network, first, "a", &speaking(PROTOCOL_VERSION)).await;
        let theirs = start_as(network, first + 1, "b", &speaking(retired)).await;
        let error = theirs.dial_error(&ours).await.to_string();
        assert!(
            error.contains("b runs rumour 0.5.0 or older") && error.contains("to 0.6.0 first"),
            "{error}"
        );
        assert_one_refusal(&ours, |refused| refused.wrong_version).await;
        assert!(ours.transport.peers().is_empty());
        assert_eq!(ours.dial_error(&theirs).await, DialError::RetiredVersion);
        ours.assert_still_serves(network, first + 2).await;
    }
}

/// A member that requests an ALPN protocol other than rumour is refused.
pub async fn a_foreign_protocol_is_refused(network: &impl Network) {
    let a = start(network, 0, "a").await;
    let papers = super::node::identity(&Setup::default(), "b");
    Stranger::open(network, 1, Some(&papers), "h3").await.rejected(a.addr).await;
    assert_one_refusal(&a, |refused| refused.foreign_protocol).await;
    a.assert_still_serves(network, 2).await;
}

/// A client without a certificate is refused.
pub async fn a_stranger_without_a_certificate_is_refused(network: &impl Network) {
    let a = start(network, 0, "a").await;
    Stranger::open(network, 1, None, &protocol()).await.rejected(a.addr).await;
    assert_one_refusal(&a, |refused| refused.no_certificate).await;
    assert!(a.recorder.events().is_empty());
    a.assert_still_serves(network, 2).await;
}

/// A client with a certificate from another authority is refused, even if it trusts this node's certificate.
pub async fn a_stranger_with_a_certificate_of_its_own_is_refused(network: &impl Network) {
    let a = start(network, 0, "a").await;
    let papers = super::node::identity(&Setup { key: key(9), ..Setup::default() }, "b");
    Stranger::open(network, 1, Some(&papers), &protocol()).await.rejected(a.addr).await;
    assert_one_refusal(&a, |refused| refused.unknown_certificate).await;
    assert!(a.recorder.events().is_empty());
    a.assert_still_serves(network, 2).await;
}

/// A node whose claimed name does not match its certificate is refused, whether it dials or is dialed.
pub async fn a_false_name_is_refused(network: &impl Network) {
    let a = start(network, 0, "a").await;
    let impostor = Stranger::member(network, 1, "b").await;
    let greeting = framed(0, &codec::encode(&impostor.hello("c")).expect("encoded"));
    let (_connection, reply) = impostor.greet(a.addr, &greeting).await;
    let code = |reply: &Option<Reply>| match reply {
        Some(Reply::Refused(refusal)) => Some(refusal.code),
        _ => None,
    };
    assert_eq!(code(&reply), Some(RefusalCode::NameMismatch), "{reply:?}");
    assert_eq!((a.refused().name_mismatch, a.refused().total()), (1, 1));

    let info = PeerInfo { node: node_id("c"), incarnation: 7, started_ms: 0, addr: impostor.addr };
    let welcome = Reply::Welcome(info);
    let (dialed, ()) = tokio::join!(a.transport.dial(impostor.addr), impostor.answer(&welcome));
    let claimed = DialError::NameMismatch { claimed: "c".to_owned(), certified: Some(node_id("b")) };
    assert_eq!(dialed.expect_err("a false name"), claimed);
    assert_eq!(a.refused().name_mismatch, 2);
    assert!(a.recorder.events().is_empty());
    a.assert_still_serves(network, 2).await;
}

/// A peer that connects but sends no greeting is dropped after the handshake timeout, like a peer that does
/// not finish its handshake.
pub async fn a_silent_newcomer_times_out(network: &impl Network) {
    let limits = Limits { handshake_timeout: Duration::from_millis(500), ..Limits::default() };
    let a = start_as(network, 0, "a", &Setup::limited(limits)).await;
    let silent = Stranger::member(network, 1, "b").await;
    silent.rejected(a.addr).await;
    assert_one_refusal(&a, |refused| refused.handshake_timeout).await;
    a.assert_still_serves(network, 2).await;
}

/// The number of handshakes in progress is limited. Deferred peers retry automatically and connect once the
/// idle handshakes have timed out.
pub async fn a_crowd_of_newcomers_is_put_off(network: &impl Network) {
    let limits = Limits {
        handshakes_in_flight: 4,
        handshake_timeout: Duration::from_millis(800),
        ..Limits::default()
    };
    let a = start_as(network, 0, "a", &Setup::limited(limits)).await;
    let idler = Stranger::member(network, 1, "b").await;
    let turned_away = || idler.rejected(a.addr);
    let three = || async { tokio::join!(turned_away(), turned_away(), turned_away()) };
    let friend = async {
        eventually("the places are taken", || a.refused().handshake_overflow > 0).await;
        a.assert_still_serves(network, 2).await;
    };
    tokio::join!(three(), three(), friend);
    eventually("all six are counted", || a.refused().handshake_timeout >= 6).await;
    // On a busy machine, the friend's attempts may time out too.
    assert!(network.runs_in_real_time() || a.refused().handshake_timeout == 6, "{:?}", a.refused());
}

/// Each malformed greeting is refused, and a valid greeting is still accepted afterwards.
pub async fn bad_greetings_are_refused(network: &impl Network) {
    let a = start(network, 0, "a").await;
    let member = Stranger::member(network, 1, "b").await;
    let good = codec::encode(&member.hello("b")).expect("encoded");
    let mut trailing = good.to_vec();
    trailing.push(0);
    let mut other_layout = framed(0, &good);
    other_layout[4] = 200;
    let bad = [
        framed(0, &trailing.into()),
        framed(9, &good),
        framed(0, &good)[..10].to_vec(),
        vec![],
        vec![0xff; 64],
        [0, 0, 0xff, 0xff, 1, 0].to_vec(),
        other_layout,
        framed(0, &vec![0xff; 200].into()),
    ];
    for (count, greeting) in (1..).zip(&bad) {
        let (connection, reply) = member.greet(a.addr, greeting).await;
        assert_eq!(reply, None, "greeting {count}");
        connection.closed().await;
        eventually("it is counted", || a.refused().total() >= count).await;
        assert_eq!((a.refused().bad_hello, a.refused().total()), (count, count), "greeting {count}");
    }
    member.join(a.addr, "b").await;
    eventually("b is in", || a.recorder.met("b") == 1).await;
    let friend = start(network, 2, "friend").await;
    echo(&friend.dial(&a).await, b"still there?").await;
}
