//! Accepts incoming connections: the TLS handshake, the greeting, and the node's admission decision.

use crate::datagram::canonical;
use crate::hello::{Hello, Refusal, RefusalCode, Reply};
use crate::links::{PriorConnection, RegisterError};
use crate::peer::close_code;
use crate::refusal::classify_incoming;
use crate::shared::{Greeted, Shared, receive_greeting, send_greeting};
use crate::stats::{Reason, add};
use crate::stream::FrameSender;
use crate::tls::certified_node;
use quinn::{Connection, Incoming};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a refused peer has to read the reason before the connection is closed.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// The refusal code for a peer that supports only retired protocol versions.
const RETIRED_VERSION: RefusalCode = RefusalCode::Other(u16::MAX);

/// Accepts incoming connections until the endpoint is closed.
pub(crate) async fn accept(shared: Arc<Shared>) {
    while let Some(incoming) = shared.endpoint.accept().await {
        let Ok(permit) = shared.handshakes.clone().try_acquire_owned() else {
            let from = canonical(incoming.remote_address());
            shared.counters.refuse(Reason::HandshakeOverflow, from, "too many handshakes are in progress");
            incoming.ignore();
            continue;
        };
        // Under load, require address validation before taking a handshake permit, because spoofed packets
        // are cheap to send.
        let crowded = shared.handshakes.available_permits() < shared.limits.handshakes_in_flight / 2;
        if crowded && incoming.may_retry() {
            let _ = incoming.retry();
            continue;
        }
        let task = shared.clone();
        shared.tasks.spawn(async move {
            greet(&task, incoming).await;
            drop(permit);
        });
    }
}

/// The reason why a handshake produced no connection.
enum Failed {
    /// Count the failure, and close the connection if there is one.
    Refused { reason: Reason, why: String },
    /// Send the refusal to the peer, and count it if the peer is at fault.
    Reported { reason: Option<Reason>, refusal: Refusal, connection: Connection, tx: Box<FrameSender> },
    /// The peer disconnected, or this transport closed.
    Gone,
}

async fn greet(shared: &Arc<Shared>, incoming: Incoming) {
    let from = canonical(incoming.remote_address());
    let timeout = shared.limits.handshake_timeout;
    let failed = match tokio::time::timeout(timeout, handshake(shared, incoming, from)).await {
        Ok(Ok(())) => return,
        Ok(Err(failed)) => failed,
        Err(_) => {
            let why = "the handshake, the greeting or this node's admission decision timed out".to_owned();
            Failed::Refused { reason: Reason::HandshakeTimeout, why }
        }
    };
    match failed {
        Failed::Refused { reason, why } => shared.counters.refuse(reason, from, &why),
        Failed::Reported { reason, refusal, connection, mut tx } => {
            if let Some(reason) = reason {
                shared.counters.refuse(reason, from, &refusal.text);
            }
            let sending = async {
                if send_greeting(&mut tx, &Reply::Refused(refusal)).await.is_ok() {
                    tx.finish();
                    connection.closed().await;
                }
            };
            let _ = tokio::time::timeout(LAST_WORDS, sending).await;
            connection.close(close_code::REFUSED, b"refused");
        }
        Failed::Gone => {}
    }
}

async fn handshake(shared: &Arc<Shared>, incoming: Incoming, from: SocketAddr) -> Result<(), Failed> {
    let held = shared.addresses.hold(from);
    let refused = |reason, why: String| Failed::Refused { reason, why };
    let (tls, note) =
        shared.tls.server().map_err(|error| refused(Reason::HandshakeFailed, error.to_string()))?;
    let mut config = shared.server.clone();
    config.crypto = tls;
    let connecting = incoming.accept_with(Arc::new(config));
    let connected = match connecting {
        Ok(connecting) => connecting.await,
        Err(error) => Err(error),
    };
    let connection = connected.map_err(|error| match classify_incoming(&error, note.get().copied()) {
        Some((reason, why)) => refused(reason, why),
        None => Failed::Gone,
    })?;
    let (tx, rx) = connection.accept_bi().await.map_err(|_| Failed::Gone)?;
    let mut tx = FrameSender::new(tx);
    let mut rx = shared.hello_receiver(rx, &connection);
    let hello = match receive_greeting::<Hello>(&mut rx).await.map_err(|_| Failed::Gone)? {
        Ok(hello) => hello,
        Err(error) => return Err(refused(Reason::BadHello, format!("its greeting cannot be read: {error}"))),
    };
    let verdict = decide(shared, &connection, &hello).await;
    if let Err((reason, refusal)) = verdict {
        return Err(Failed::Reported { reason, refusal, connection, tx: Box::new(tx) });
    }
    let reported_prior = PriorConnection::reported(&hello, &shared.own);
    let greeted =
        Greeted { connection: connection.clone(), info: hello.info, dialed: false, reported_prior, held };
    let (reason, refusal) = match shared.register_connection(greeted) {
        Ok(_) => {
            add(&shared.counters.handshakes_accepted, 1);
            if send_greeting(&mut tx, &Reply::Welcome(shared.own.clone())).await.is_ok() {
                tx.finish();
            }
            return Ok(());
        }
        Err(None) => return Err(Failed::Gone),
        Err(Some(RegisterError::Duplicate(_))) => (None, duplicate()),
        Err(Some(RegisterError::Full)) => (
            Some(Reason::NotAdmitted),
            Refusal::new(RefusalCode::Full, "this node has reached its peer limit"),
        ),
    };
    Err(Failed::Reported { reason, refusal, connection, tx: Box::new(tx) })
}

/// Decides whether to admit the peer. The error holds the reason to count, if any, and the refusal to send.
async fn decide(
    shared: &Arc<Shared>,
    connection: &Connection,
    hello: &Hello,
) -> Result<(), (Option<Reason>, Refusal)> {
    let own = &shared.own;
    let newcomer = &hello.info;
    if shared.tls.agreed_version(connection).is_none() {
        let text = format!(
            "{} runs rumour 0.5.0 or older, which cannot share a cluster with 0.7.0: upgrade every node to 0.6.0 first, one release at a time",
            newcomer.node
        );
        return Err((Some(Reason::WrongVersion), Refusal::new(RETIRED_VERSION, &text)));
    }
    match certified_node(connection) {
        Some(node) if node == newcomer.node => {}
        certified => {
            let certified = certified.map_or_else(|| "no node".to_owned(), |node| node.to_string());
            let text = format!("{} presented the certificate of {certified}", newcomer.node);
            return Err((Some(Reason::NameMismatch), Refusal::new(RefusalCode::NameMismatch, &text)));
        }
    }
    if newcomer.node == own.node && newcomer.incarnation == own.incarnation {
        return Err((None, Refusal::new(RefusalCode::Myself, "the node has dialed itself")));
    }
    // When two nodes dial each other, the dial from the smaller name wins, so refuse the other dial early.
    if own.node < newcomer.node
        && shared.links.get(&newcomer.node).is_none()
        && shared.dialing.has_recent_dial(newcomer.addr, Instant::now())
    {
        return Err((None, duplicate()));
    }
    let Some(handler) = shared.handler() else {
        return Err((None, Refusal::new(RefusalCode::Leaving, "this node is closing")));
    };
    handler.admit(newcomer.clone()).await.map_err(|refusal| {
        let reason = match refusal.code {
            RefusalCode::NameTaken => Reason::NameTaken,
            _ => Reason::NotAdmitted,
        };
        (Some(reason), refusal.cleaned())
    })?;
    if newcomer.node == own.node {
        return Err((Some(Reason::NameTaken), Refusal::name_taken(own.clone())));
    }
    Ok(())
}

fn duplicate() -> Refusal {
    Refusal::new(RefusalCode::Duplicate, "the two nodes are already connected")
}
