//! Streams cluster events as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::Sse;
use axum::response::sse::{Event as Sent, KeepAlive};
use futures_util::Stream;
use futures_util::stream::unfold;
use tokio::time::timeout;

use super::access::{Grant, Right};
use super::redaction;
use crate::engine::Engine;
use crate::replica::report::events::{Event, Events, RememberedEvent};

/// How long an idle stream can stay open after its token was removed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Streams all future events as JSON. Conflicts are included only if the caller may see values.
pub(super) async fn events(
    State(engine): State<Engine>,
    Extension(grant): Extension<Grant>,
) -> Sse<impl Stream<Item = Result<Sent, Infallible>>> {
    event_stream(&engine, grant, |_| true)
}

/// Streams conflicts only, plus a notice when a slow reader has missed events.
pub(super) async fn conflicts(
    State(engine): State<Engine>,
    Extension(grant): Extension<Grant>,
) -> Sse<impl Stream<Item = Result<Sent, Infallible>>> {
    event_stream(&engine, grant, |event| matches!(event, Event::Conflict(_) | Event::Lagged { .. }))
}

fn event_stream(
    engine: &Engine,
    grant: Grant,
    which: fn(&Event) -> bool,
) -> Sse<impl Stream<Item = Result<Sent, Infallible>> + use<>> {
    let state = (engine.events(), engine.clone(), grant);
    let events = unfold(state, move |(mut events, engine, grant)| async move {
        let sent = next(&mut events, &engine, &grant, which).await?;
        Some((Ok(sent), (events, engine, grant)))
    });
    Sse::new(events).keep_alive(KeepAlive::default())
}

async fn next(
    events: &mut Events,
    engine: &Engine,
    grant: &Grant,
    which: fn(&Event) -> bool,
) -> Option<Sent> {
    let right = grant.right;
    loop {
        let received = timeout(RECHECK_INTERVAL, events.next()).await;
        if grant.is_revoked() {
            return None;
        }
        let Ok(event) = received else { continue };
        let event = event?;
        if which(&event) && (right == Right::Change || !matches!(event, Event::Conflict(_))) {
            return Some(
                Sent::default()
                    .data(redaction::shown(&RememberedEvent { at_ms: engine.now_ms(), event }, right)),
            );
        }
    }
}
