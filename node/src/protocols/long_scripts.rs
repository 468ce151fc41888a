//! Knows the script or function that has been running for long on this node, and kills it at any node's request.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use rumour_transport::{PeerInfo, RequestRefused};
use serde::{Deserialize, Serialize};

use crate::base::kill_switch::KillSwitch;
use crate::base::lock_order::Mutex;
use crate::base::timeouts::QUICK_REPLY_TIMEOUT;
use crate::protocols::peers::{Peers, Rpc, Serve, VERSION_6};

/// Kills the running script or function.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Kill {
    pub(crate) is_function: bool,
}

/// Of the outcomes at several nodes, the client gets the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum KillOutcome {
    Idle,
    /// A function runs and a script was to be killed, or the reverse.
    OtherKind,
    HasWritten,
    Killed,
}

impl Rpc for Kill {
    const KIND: u8 = 102;
    const SINCE: u16 = VERSION_6;
    type Reply = KillOutcome;
}

pub(crate) struct LongScriptService {
    peers: Arc<Peers>,
    /// The latest long script, and whether it is a function. The script owns the switch while it runs.
    latest: Mutex<(Weak<KillSwitch>, bool)>,
    /// False if no script runs for long, so that batches need not take the mutex.
    may_be_running: AtomicBool,
}

impl LongScriptService {
    pub(super) fn new(peers: &Arc<Peers>) -> Self {
        Self { peers: peers.clone(), latest: Mutex::default(), may_be_running: AtomicBool::new(false) }
    }

    /// Registers a script, which counts as running until it drops the returned switch.
    pub(crate) fn register(&self, is_function: bool, has_written: bool) -> Arc<KillSwitch> {
        let switch = Arc::<KillSwitch>::default();
        let mut latest = self.latest.lock();
        if has_written {
            switch.disarm();
        }
        *latest = (Arc::downgrade(&switch), is_function);
        self.may_be_running.store(true, Relaxed);
        switch
    }

    #[inline]
    pub(crate) fn is_running(&self) -> bool {
        self.may_be_running.load(Relaxed) && {
            let latest = self.latest.lock();
            let is_running = latest.0.strong_count() > 0;
            self.may_be_running.store(is_running, Relaxed);
            is_running
        }
    }

    pub(crate) fn kill_here(&self, request: Kill) -> KillOutcome {
        let (switch, is_function) = self.latest.lock().clone();
        match switch.upgrade() {
            None => KillOutcome::Idle,
            Some(_) if is_function != request.is_function => KillOutcome::OtherKind,
            Some(switch) if switch.kill() => KillOutcome::Killed,
            Some(_) => KillOutcome::HasWritten,
        }
    }

    pub(crate) async fn kill_elsewhere(&self, request: Kill) -> KillOutcome {
        let peers = self.peers.met();
        let outcomes = join_all(peers.iter().map(|peer| request.send(peer, QUICK_REPLY_TIMEOUT))).await;
        outcomes.into_iter().flatten().max().unwrap_or(KillOutcome::Idle)
    }
}

impl Serve<Kill> for LongScriptService {
    async fn serve(self: &Arc<Self>, _: &PeerInfo, request: Kill) -> Result<KillOutcome, RequestRefused> {
        Ok(self.kill_here(request))
    }
}
