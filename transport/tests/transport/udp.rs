//! Runs the transport contract tests over real UDP sockets.

use parking_lot::Mutex;
use rumour_transport::Binding;
use rumour_transport::contract::{self, Network};
use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// A loopback network in which each endpoint index keeps its first port.
#[derive(Default)]
struct Loopback(Mutex<BTreeMap<usize, SocketAddr>>);

impl Network for Loopback {
    async fn endpoint(&self, n: usize) -> (Binding, SocketAddr) {
        let addr = *self.0.lock().entry(n).or_insert_with(free_addr);
        (Binding::Udp(addr), addr)
    }

    fn runs_in_real_time(&self) -> bool {
        true
    }
}

/// Returns an address below the ephemeral ports, so that no other test takes it while its endpoint restarts.
fn free_addr() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // The offset keeps concurrent runs apart.
    let port = || 12_000 + (std::process::id() % 40 * 500 + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000;
    let mut candidates = (0..1_000).map(|_| SocketAddr::from(([127, 0, 0, 1], port() as u16)));
    candidates.find(|addr| UdpSocket::bind(addr).is_ok()).expect("a free port")
}

/// Runs the tests on a single-threaded runtime.
mod one_thread {
    use super::{Loopback, contract};

    macro_rules! case {
        ($name:ident) => {
            #[tokio::test]
            async fn $name() {
                contract::$name(&Loopback::default()).await;
            }
        };
    }
    rumour_transport::contract_cases!(case);
}

/// Runs the tests on a multi-threaded runtime, where a transport's tasks run in parallel.
mod several_threads {
    use super::{Loopback, contract};

    macro_rules! case {
        ($name:ident) => {
            #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
            async fn $name() {
                contract::$name(&Loopback::default()).await;
            }
        };
    }
    rumour_transport::contract_cases!(case);
}
