//! Runs each variant's clients and delays beside the orchestrator.

use super::clients::Data;
use super::plan::{Phase, SMALL_FILLER_BYTES, Variant};
use super::*;

const QUORUM_WRITERS: usize = 5;
const DISTANT_WRITERS: usize = 4;
/// Purges follow a move by a few seconds.
const AFTERMATH: Duration = Duration::from_secs(8);
/// With the jitter, a pause stays well below the 2.5 s of silence that make a node suspect.
const PAUSE_MS_MAX: u64 = 900;

impl Run {
    pub(super) async fn play_under_load(&self, phases: &[Phase], data: &Data<'_>) -> Option<()> {
        let is_done = Cell::new(false);
        let play = async {
            for phase in phases {
                self.play(phase, data).await?;
            }
            if self.setup.variant == Variant::Slow {
                sleep(AFTERMATH).await;
            }
            Some(())
        };
        join(play.inspect(|_| is_done.set(true)), self.apply_load(data, || is_done.get())).await.0
    }

    async fn apply_load(&self, data: &Data<'_>, is_done: impl Fn() -> bool + Copy) {
        let work = || join(data.work(Consistency::One, is_done), data.work(Consistency::Quorum, is_done));
        match self.setup.variant {
            Variant::Graceful | Variant::Killed => {
                work().await;
            }
            // So many evictions make the debts to the stopped nodes large.
            Variant::StopFirst if self.setup.filler_bytes == SMALL_FILLER_BYTES => {
                join(data.count_and_fill(0, is_done), data.count_and_fill(1, is_done)).await;
            }
            Variant::Busy | Variant::StopFirst => {
                join3(work(), data.count(is_done), data.count(is_done)).await;
            }
            Variant::Slow => {
                join3(
                    self.overload(is_done),
                    data.count_and_fill(0, is_done),
                    data.count_and_fill(1, is_done),
                )
                .await;
            }
            Variant::Distant | Variant::Overdue => {
                let writers = join_all((0..DISTANT_WRITERS).map(|_| data.work(Consistency::One, is_done)));
                join3(self.overload(is_done), writers, data.count_and_fill(0, is_done)).await;
            }
            Variant::InFlight => {
                join_all((0..QUORUM_WRITERS).map(|_| data.keep_creating(is_done))).await;
            }
        }
    }

    /// Delays all datagrams and pauses one node after another, until `is_done`.
    async fn overload(&self, is_done: impl Fn() -> bool) {
        let cluster = &self.cluster;
        let network = cluster.world().network();
        let draw_ms = |max: u64| self.rng.borrow_mut().random_range(100..=max);
        let normal = LinkFaults::latency(self.setup.latency_ms);
        while !is_done() {
            network.set_faults(LinkFaults { jitter_ms: draw_ms(250), ..normal });
            let Some(node) = cluster.running().choose(&mut *self.rng.borrow_mut()).copied() else { break };
            cluster.pause(node);
            sleep(Duration::from_millis(draw_ms(PAUSE_MS_MAX))).await;
            cluster.resume(node);
            sleep(SECOND).await;
        }
        network.set_faults(normal);
        // The delayed writes arrive before the checks begin.
        sleep(2 * SECOND).await;
    }
}
