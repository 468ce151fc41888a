//! Runs the transport contract tests over an in-memory network, on one thread with a paused clock.

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use rumour_transport::Binding;
use rumour_transport::contract::{self, Network};
use rustls::pki_types::UnixTime;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;

/// An in-memory network whose links all have the same properties.
#[derive(Debug, Clone, Default)]
pub(super) struct Memory {
    inboxes: Arc<Mutex<BTreeMap<SocketAddr, Inbox>>>,
    line: Line,
}

/// A link drops the datagrams that would wait longer than this.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(200);

/// The latency, bandwidth and loss of a link.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub(super) delay: Duration,
    pub(super) time_per_byte: Duration,
    /// Maximum datagram size. Longer datagrams are dropped.
    pub(super) datagram_bytes_max: usize,
    /// The number of datagrams after which a sender loses every second datagram for one round trip.
    pub(super) fails_after: usize,
}

impl Default for Line {
    fn default() -> Self {
        Line {
            delay: Duration::from_millis(1),
            time_per_byte: Duration::ZERO,
            datagram_bytes_max: usize::MAX,
            fails_after: usize::MAX,
        }
    }
}

#[derive(Debug, Default)]
struct Inbox {
    datagrams: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
}

#[derive(Debug)]
struct MemorySocket {
    network: Memory,
    addr: SocketAddr,
    sent: AtomicUsize,
    failed: OnceLock<Instant>,
    busy_until: Mutex<Instant>,
}

impl Memory {
    pub(super) fn with(line: Line) -> Memory {
        Memory { line, ..Memory::default() }
    }
}

impl Network for Memory {
    async fn endpoint(&self, n: usize) -> (Binding, SocketAddr) {
        let addr = SocketAddr::from(([10, 0, 0, 1], 7400 + n as u16));
        assert!(
            self.inboxes.lock().insert(addr, Inbox::default()).is_none(),
            "the former holder of {addr} let go of it"
        );
        let binding = Binding::Custom {
            socket: Arc::new(MemorySocket {
                network: self.clone(),
                addr,
                sent: AtomicUsize::new(0),
                failed: OnceLock::new(),
                busy_until: Mutex::new(Instant::now()),
            }),
            runtime: Arc::new(quinn::TokioRuntime),
            tls_time: Arc::new(FixedTime(SINCE_1970)),
            quinn_time: Arc::new(FixedTime(SINCE_1970)),
        };
        (binding, addr)
    }
}

impl Drop for MemorySocket {
    fn drop(&mut self) {
        self.network.inboxes.lock().remove(&self.addr);
    }
}

impl AsyncUdpSocket for MemorySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let (network, from, to) = (self.network.clone(), self.addr, transmit.destination);
        let datagram = transmit.contents.to_vec();
        let Line { delay, time_per_byte, datagram_bytes_max, fails_after } = network.line;
        let number = self.sent.fetch_add(1, Ordering::Relaxed);
        let fails = number >= fails_after && self.failed.get_or_init(Instant::now).elapsed() < delay * 2;
        if datagram.len() > datagram_bytes_max || fails && number.is_multiple_of(2) {
            return Ok(());
        }
        let mut busy_until = self.busy_until.lock();
        let queued =
            busy_until.saturating_duration_since(Instant::now()) + time_per_byte * datagram.len() as u32;
        if queued > QUEUE_TIME_MAX {
            return Ok(());
        }
        *busy_until = Instant::now() + queued;
        tokio::spawn(async move {
            tokio::time::sleep(queued + delay).await;
            if let Some(inbox) = network.inboxes.lock().get_mut(&to) {
                inbox.datagrams.push_back((from, datagram));
                if let Some(waker) = inbox.waker.take() {
                    waker.wake();
                }
            }
        });
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut inboxes = self.network.inboxes.lock();
        let inbox = inboxes.get_mut(&self.addr).expect("a bound socket");
        let Some((from, datagram)) = inbox.datagrams.pop_front() else {
            inbox.waker = Some(cx.waker().clone());
            return Poll::Pending;
        };
        let length = datagram.len().min(bufs[0].len());
        bufs[0][..length].copy_from_slice(&datagram[..length]);
        meta[0] = RecvMeta { addr: from, len: length, stride: length, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct Writable;

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// A clock that is fixed at the given time since 1970.
#[derive(Debug)]
pub(super) struct FixedTime(pub(super) Duration);

const SINCE_1970: Duration = Duration::from_secs(1_800_000_000);

impl rustls::time_provider::TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0))
    }
}

impl quinn::TimeSource for FixedTime {
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + self.0
    }
}

macro_rules! case {
    ($name:ident) => {
        #[tokio::test(start_paused = true)]
        async fn $name() {
            contract::$name(&Memory::default()).await;
        }
    };
}
rumour_transport::contract_cases!(case);
