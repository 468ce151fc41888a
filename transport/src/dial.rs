//! Dials a peer: the TLS handshake, the greeting, and registering the connection.

use crate::datagram::canonical;
use crate::error::{DialError, StreamError};
use crate::hello::{Hello, PeerInfo, Refusal, RefusalCode, Reply};
use crate::id::NodeId;
use crate::links::{PriorConnection, RegisterError};
use crate::peer::{Peer, close_code};
use crate::refusal::classify_dial;
use crate::shared::{Greeted, Shared, receive_greeting, send_greeting};
use crate::stats::{Reason, add};
use crate::stream::FrameSender;
use crate::tls::{SERVER_NAME, certified_node};
use quinn::{Connection, ConnectionError, NoneTokenStore};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// The time between two handshakes of one dial. At 2 s, their repeated packets would arrive together.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(1_800);

/// Returns the peer at `addr`, dialing it if there is no connection yet.
pub(crate) async fn dial(shared: &Arc<Shared>, addr: SocketAddr) -> Result<Peer, DialError> {
    let addr = canonical(addr);
    let timeout = shared.limits.dial_timeout;
    tokio::select! {
        biased;
        () = shared.ended.cancelled() => Err(DialError::Closed),
        outcome = tokio::time::timeout(timeout, dial_in_turn(shared, addr)) => outcome.unwrap_or(Err(DialError::Timeout)),
    }
}

async fn dial_in_turn(shared: &Arc<Shared>, addr: SocketAddr) -> Result<Peer, DialError> {
    if addr == canonical(shared.own.addr) {
        return Err(DialError::Myself);
    }
    if let Some(peer) = shared.links.at(addr) {
        return Ok(peer);
    }
    let waiting = shared.dialing.wait(addr);
    let _turn = waiting.gate.lock().await;
    match shared.links.at(addr) {
        Some(peer) => Ok(peer),
        None => handshake(shared, addr).await,
    }
}

fn client_config(shared: &Shared) -> quinn::ClientConfig {
    let mut client = quinn::ClientConfig::new(shared.tls.client());
    client.transport_config(shared.streams.clone());
    client.token_store(Arc::new(NoneTokenStore));
    client
}

/// Runs the TLS handshake. QUIC repeats its first packet after one second, and then doubles that pause. Further attempts
/// beside the first keep the pause at a second, so that a peer that has just started is contacted quickly.
async fn connect(
    shared: &Shared,
    addr: SocketAddr,
) -> Result<Result<Connection, ConnectionError>, DialError> {
    let mut attempts = Vec::new();
    loop {
        let connecting = shared.endpoint.connect_with(client_config(shared), addr, SERVER_NAME);
        attempts.push(connecting.map_err(|error| DialError::Address(error.to_string()))?);
        let first_outcome = poll_fn(|context| {
            let mut outcomes = attempts.iter_mut().map(|attempt| Pin::new(attempt).poll(context));
            outcomes.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        if let Ok(outcome) = tokio::time::timeout(ATTEMPT_INTERVAL, first_outcome).await {
            return Ok(outcome);
        }
    }
}

async fn handshake(shared: &Arc<Shared>, addr: SocketAddr) -> Result<Peer, DialError> {
    let held = shared.addresses.hold(addr);
    let lost = |error: &ConnectionError| {
        let (error, reason) = classify_dial(error);
        if let Some(reason) = reason {
            shared.counters.refuse(reason, addr, &error.to_string());
        }
        error
    };
    let connection = connect(shared, addr).await?.map_err(|error| lost(&error))?;
    if shared.tls.agreed_version(&connection).is_none() {
        return Err(refuse(shared, &connection, DialError::RetiredVersion, Reason::WrongVersion));
    }
    let Some(certified) = certified_node(&connection) else {
        // This should be unreachable, because the verifier rejects certificates that name no node.
        return Err(refuse(shared, &connection, DialError::UnknownCertificate, Reason::UnknownCertificate));
    };
    let holds = shared.links.get(&certified).map(|peer| peer.info().incarnation);
    let hello = Hello { info: shared.own.clone(), holds };
    let reply = match greet(shared, &connection, &hello).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(text)) => {
            return Err(refuse(shared, &connection, DialError::BadHello(text), Reason::BadHello));
        }
        Err(broken) => {
            // The peer's rejection of this node's certificate arrives only after the handshake appears
            // complete on this side.
            return Err(match connection.close_reason() {
                Some(error) => lost(&error),
                None => DialError::Broken(broken.to_string()),
            });
        }
    };
    match reply {
        Reply::Welcome(info) => {
            let reported_prior = PriorConnection::reported(&hello, &info);
            welcomed(shared, Greeted { connection, info, dialed: true, reported_prior, held }, &certified)
        }
        Reply::Refused(refusal) => {
            connection.close(close_code::REFUSED, b"understood");
            refused(shared, refusal, &certified).await
        }
    }
}

/// Sends the greeting and returns the peer's reply. The outer error is a connection failure, and the inner
/// error is an invalid reply.
async fn greet(
    shared: &Shared,
    connection: &Connection,
    hello: &Hello,
) -> Result<Result<Reply, String>, StreamError> {
    let (tx, rx) = connection.open_bi().await?;
    let mut tx = FrameSender::new(tx);
    let mut rx = shared.hello_receiver(rx, connection);
    send_greeting(&mut tx, hello).await?;
    tx.finish();
    receive_greeting(&mut rx).await
}

fn welcomed(shared: &Arc<Shared>, greeted: Greeted, certified: &NodeId) -> Result<Peer, DialError> {
    let connection = greeted.connection.clone();
    let info = &greeted.info;
    if info.node != *certified {
        let error =
            DialError::NameMismatch { claimed: info.node.to_string(), certified: Some(certified.clone()) };
        return Err(refuse(shared, &connection, error, Reason::NameMismatch));
    }
    if info.node == shared.own.node {
        return Err(same_node(shared, &connection, info));
    }
    match shared.register_connection(greeted) {
        Ok(peer) => {
            add(&shared.counters.handshakes_dialed, 1);
            Ok(peer)
        }
        Err(Some(RegisterError::Duplicate(existing))) => {
            connection.close(close_code::DUPLICATE, b"already connected");
            Ok(existing)
        }
        Err(Some(RegisterError::Full)) => {
            connection.close(close_code::REFUSED, b"peer limit reached");
            Err(DialError::Full)
        }
        Err(None) => Err(DialError::Closed),
    }
}

fn same_node(shared: &Shared, connection: &Connection, info: &PeerInfo) -> DialError {
    connection.close(close_code::REFUSED, b"same name");
    if info.incarnation == shared.own.incarnation {
        DialError::Myself
    } else {
        DialError::SameName(info.clone())
    }
}

async fn refused(shared: &Shared, refusal: Refusal, certified: &NodeId) -> Result<Peer, DialError> {
    match refusal.code {
        RefusalCode::Myself => Err(DialError::Myself),
        // The other connection is established or soon will be. The dial timeout bounds the wait.
        RefusalCode::Duplicate => Ok(shared.links.wait_for(certified).await),
        _ => Err(DialError::Refused(refusal.cleaned())),
    }
}

fn refuse(shared: &Shared, connection: &Connection, error: DialError, reason: Reason) -> DialError {
    shared.counters.refuse(reason, canonical(connection.remote_address()), &error.to_string());
    connection.close(close_code::REFUSED, b"refused");
    error
}
