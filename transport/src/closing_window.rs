//! Lets a connection announce its end while its congestion window is full.
//!
//! quinn holds back the closing packet like stream data, and a closed connection ignores the acknowledgements that would
//! make room for it. On a busy link, the peer would therefore notice a stop only by a timeout.

use quinn::Connection;
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

/// quinn also stops pacing at a window of this size.
const UNLIMITED_BYTES: u64 = 1 << 32;

/// Builds the controllers of another factory, with a window that [`lift`] can remove.
pub(crate) struct LiftableFactory(pub(crate) Arc<dyn ControllerFactory + Send + Sync>);

struct Liftable {
    inner: Box<dyn Controller>,
    /// Clones share this flag, because quinn hands out only a clone of its controller.
    is_lifted: Arc<AtomicBool>,
}

/// Ends congestion control on a connection. The caller must close it at once.
pub(crate) fn lift(connection: &Connection) {
    if let Ok(controller) = connection.congestion_state().into_any().downcast::<Liftable>() {
        controller.is_lifted.store(true, Relaxed);
    }
}

impl ControllerFactory for LiftableFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(Liftable { inner: self.0.clone().build(now, current_mtu), is_lifted: Arc::default() })
    }
}

impl Controller for Liftable {
    fn window(&self) -> u64 {
        if self.is_lifted.load(Relaxed) { UNLIMITED_BYTES } else { self.inner.window() }
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, largest_acked: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, app_limited, largest_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        self.inner.on_congestion_event(now, sent, is_persistent, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn metrics(&self) -> ControllerMetrics {
        self.inner.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), is_lifted: self.is_lifted.clone() })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
