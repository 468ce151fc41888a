//! The simulated network: UDP without an operating system.
//!
//! [`Network`] is the handle that scenarios hold. Sockets ([`SimSocket`]) pass datagrams to it, the link
//! faults decide their fate, and one task delivers them in order of (deadline, sequence). Payloads are opaque
//! to this module.

mod core;
mod cuts;
mod faults;
mod link;
mod socket;
#[cfg(test)]
mod tests;

use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

pub use self::core::Traffic;
pub use self::faults::LinkFaults;
pub use self::socket::{FixedTime, SimSocket};

pub(crate) use self::link::LINK_QUEUE_LIMIT;

use self::core::{Core, Step};
use crate::trace::Trace;

/// UDP port of every simulated node.
const NODE_PORT: u16 = 7400;

/// The network of one run. Cheap to clone; all clones are the same network.
#[derive(Debug, Clone)]
pub struct Network {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    core: Mutex<Core>,
    trace: Trace,
    /// Notifies the delivery task that a datagram is due before the deadline that it is waiting for.
    earlier: Notify,
    /// When a fault last began or ended.
    disturbed: Mutex<Instant>,
}

/// Returns the address of the simulated node with this number.
pub fn node_address(node: usize) -> SocketAddr {
    let [.., high, low] = (node + 1).to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, 0, high, low), NODE_PORT))
}

impl Network {
    /// Creates a faultless network that draws from `rng`, and spawns the task that delivers its datagrams.
    ///
    /// Must be called inside the runtime of the run; the task lives as long as the runtime.
    pub fn start(rng: SmallRng, trace: Trace) -> Self {
        let shared = Shared {
            core: Mutex::new(Core::new(rng)),
            trace,
            earlier: Notify::new(),
            disturbed: Mutex::new(Instant::now()),
        };
        let network = Self { shared: Arc::new(shared) };
        tokio::spawn(network.clone().pump());
        network
    }

    /// Binds a socket to an address.
    ///
    /// # Errors
    /// [`io::ErrorKind::AddrInUse`] while another socket holds it.
    pub fn bind(&self, address: SocketAddr) -> io::Result<SimSocket> {
        let socket = self.shared.core.lock().bind(address).ok_or(io::ErrorKind::AddrInUse)?;
        Ok(SimSocket::new(self.clone(), socket))
    }

    /// Sets the default faults, which apply to every link without faults of its own.
    pub fn set_faults(&self, faults: LinkFaults) {
        self.note(format_args!("links: {faults:?}"));
        self.shared.core.lock().set_faults(faults);
    }

    /// Sets the faults of the link from one address to another. `None` restores the default faults.
    pub fn set_link_faults(&self, from: SocketAddr, to: SocketAddr, faults: Option<LinkFaults>) {
        self.note(format_args!("link {from} > {to}: {faults:?}"));
        self.shared.core.lock().set_link_faults(from, to, faults);
    }

    /// Limits the link from one address to another to `bandwidth` bytes per second. `None` removes the limit. The link
    /// drops a datagram that would wait for more than 100 ms.
    pub fn set_bandwidth(&self, from: SocketAddr, to: SocketAddr, bandwidth: Option<NonZeroU64>) {
        self.note(format_args!("bandwidth {from} > {to}: {bandwidth:?}"));
        self.shared.core.lock().set_bandwidth(from, to, bandwidth);
    }

    /// Returns the bytes that were sent from one address to another, with IP and UDP headers.
    pub fn link_bytes(&self, from: SocketAddr, to: SocketAddr) -> u64 {
        self.shared.core.lock().link_bytes(from, to)
    }

    /// Blocks the links between two groups in both directions. Nodes in neither group stay connected to both,
    /// and so form a bridge.
    pub fn partition(&self, left: &[SocketAddr], right: &[SocketAddr]) {
        self.note(format_args!("partition {left:?} | {right:?}"));
        let mut core = self.shared.core.lock();
        core.cuts.cut(left, right);
        core.cuts.cut(right, left);
    }

    /// Blocks the links from one group to another. The reverse direction stays open.
    pub fn partition_one_way(&self, from: &[SocketAddr], to: &[SocketAddr]) {
        self.note(format_args!("one-way partition {from:?} -/-> {to:?}"));
        self.shared.core.lock().cuts.cut(from, to);
    }

    /// Starts or stops dropping all datagrams to and from an address.
    pub fn set_black_hole(&self, address: SocketAddr, on: bool) {
        self.note(format_args!("black hole {address}: {on}"));
        self.shared.core.lock().cuts.set_black_hole(address, on);
    }

    /// Kills the socket bound to an address, as a crash does. The socket never receives again, its sends are
    /// dropped, and the address is free for a successor. Datagrams in flight reach that successor.
    pub fn kill(&self, address: SocketAddr) {
        self.note(format_args!("kill {address}"));
        self.shared.core.lock().kill(address);
    }

    /// Freezes the socket bound to an address. It reads nothing, and its outgoing datagrams wait in a bounded
    /// buffer.
    pub fn stall(&self, address: SocketAddr) {
        self.note(format_args!("stall {address}"));
        self.shared.core.lock().stall(address);
    }

    /// Undoes [`stall`](Self::stall).
    pub fn resume(&self, address: SocketAddr) {
        self.note(format_args!("resume {address}"));
        let reader = self.shared.core.lock().resume(Instant::now(), address);
        self.shared.earlier.notify_one();
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Removes all partitions. Other faults remain.
    pub fn join_partitions(&self) {
        self.note(format_args!("join partitions"));
        self.shared.core.lock().cuts.heal();
    }

    /// Removes all partitions and link faults. Black holes and stalled sockets remain.
    pub fn heal(&self) {
        self.note(format_args!("heal"));
        let mut core = self.shared.core.lock();
        core.cuts.heal();
        core.clear_link_faults();
        core.set_faults(LinkFaults::NONE);
    }

    /// Returns the traffic counters.
    pub fn traffic(&self) -> Traffic {
        self.shared.core.lock().traffic()
    }

    /// Returns the highest number of datagrams that ever waited in one inbox.
    pub fn deepest_inbox(&self) -> usize {
        self.shared.core.lock().deepest_inbox()
    }

    /// Returns the time since which the network has been undisturbed, or `None` during a partition, black
    /// hole, stall or per-link fault.
    pub(crate) fn calm_since(&self) -> Option<Instant> {
        self.shared.core.lock().is_calm().then(|| *self.shared.disturbed.lock())
    }

    /// Returns whether some link is broken, slow or lossy.
    pub(crate) fn is_impaired(&self) -> bool {
        let core = self.shared.core.lock();
        !core.is_calm() || core.is_lossy()
    }

    fn note(&self, remark: std::fmt::Arguments<'_>) {
        *self.shared.disturbed.lock() = Instant::now();
        self.shared.trace.note(remark);
    }

    /// Delivers datagrams forever. The lock is never held while waiting, waking or tracing.
    async fn pump(self) {
        loop {
            self.deliver_due();
            let deadline = self.shared.core.lock().next_deadline();
            let due = async {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.shared.earlier.notified() => {}
                () = due => {}
            }
        }
    }

    fn deliver_due(&self) {
        let now = Instant::now();
        loop {
            let step = self.shared.core.lock().deliver_next(now);
            match step {
                Step::NothingDue => return,
                Step::Dropped => {}
                Step::Delivered { from, to, bytes, reader } => {
                    self.shared.trace.delivery(from, to, bytes);
                    if let Some(reader) = reader {
                        reader.wake();
                    }
                }
            }
        }
    }
}
