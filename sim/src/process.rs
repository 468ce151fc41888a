//! The process of a simulated node, which can be paused as by `SIGSTOP`.
//!
//! None of its tasks runs during a pause. Its clocks go on, so its timers are overdue when it resumes.

use std::fmt;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rumour_transport::{Process, Scheduler};
use tokio::sync::watch;

use crate::net::Network;
use crate::runner::World;

/// One start of a node. Cheap to clone; all clones are the same process.
#[derive(Debug, Clone)]
pub(crate) struct SimProcess(Arc<Shared>);

type Trigger = Box<dyn FnMut() -> bool + Send>;

struct Shared {
    network: Network,
    address: SocketAddr,
    state: Mutex<State>,
    is_killed: watch::Sender<bool>,
}

struct State {
    /// The tasks that wait for the end of the pause, if there is one.
    paused: Option<Vec<Waker>>,
    trigger: Option<Trigger>,
    rng: SmallRng,
}

impl SimProcess {
    pub(crate) fn new(world: &World, address: SocketAddr) -> Self {
        let rng = world.rng(&format!("tasks at {address} from {} ms", world.trace().elapsed_ms()));
        Self(Arc::new(Shared {
            network: world.network().clone(),
            address,
            state: Mutex::new(State { paused: None, trigger: None, rng }),
            is_killed: watch::Sender::new(false),
        }))
    }

    /// Runs `work` as a task of this process. The tasks that the node spawns meanwhile belong to the process too.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let (process, mut work) = (Process::new(self.0.clone()), Box::pin(work));
        poll_fn(|context| process.poll(context, |context| work.as_mut().poll(context))).await
    }

    /// Like [`run`](Self::run), but returns `None` once the process is killed.
    pub(crate) async fn serve<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut is_killed = self.0.is_killed.subscribe();
        let killed = async move { is_killed.wait_for(|is_killed| *is_killed).await.is_ok() };
        tokio::select! {
            biased;
            _ = killed => None,
            output = self.run(work) => Some(output),
        }
    }

    pub(crate) fn pause(&self) {
        self.0.pause(&mut self.0.state.lock());
    }

    /// Pauses the process between two polls of its tasks, as soon as `trigger` returns true.
    pub(crate) fn pause_when(&self, trigger: impl FnMut() -> bool + Send + 'static) {
        self.0.state.lock().trigger = Some(Box::new(trigger));
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.0.state.lock().paused.is_some()
    }

    /// Ends a pause, or cancels one that has not begun. The waiting tasks continue in random order.
    pub(crate) fn resume(&self) {
        let mut state = self.0.state.lock();
        state.trigger = None;
        let Some(mut tasks) = state.paused.take() else { return };
        tasks.shuffle(&mut state.rng);
        drop(state);
        self.0.network.resume(self.0.address);
        tasks.into_iter().for_each(Waker::wake);
    }

    /// Ends the work that the process [serves](Self::serve). Its other tasks run again, so that they notice the end of
    /// their node. Its socket must be dead if it is paused.
    pub(crate) fn kill(&self) {
        self.0.is_killed.send_replace(true);
        self.resume();
    }
}

impl Shared {
    fn pause(&self, state: &mut State) {
        state.trigger = None;
        state.paused.get_or_insert_default();
        // The checks learn from the network that the cluster is disturbed.
        self.network.stall(self.address);
    }
}

impl Scheduler for Shared {
    fn poll_turn(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if state.trigger.as_mut().is_some_and(|trigger| trigger()) {
            self.pause(&mut state);
        }
        let Some(tasks) = &mut state.paused else { return Poll::Ready(()) };
        if !tasks.iter().any(|task| task.will_wake(context.waker())) {
            tasks.push(context.waker().clone());
        }
        Poll::Pending
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimProcess").field("address", &self.address).finish_non_exhaustive()
    }
}
