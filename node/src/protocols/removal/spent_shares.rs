//! Sweeps the spent shares that their writers have not dropped, because they have ended or no longer write the key.

use std::time::Duration;

use bytes::Bytes;
use rumour_crdt::{Contents, Dot, SpentShares};
use tokio::time::{Instant, sleep};

use super::RemovalService;
use crate::base::worker;
use crate::replica::state::removal::ShareSweep;

/// Minimum time between two sweeps.
const PAUSE: Duration = Duration::from_secs(1);
/// The shares of an absent writer are read again by every sweep, so a pause is this many times as long as the reading.
const PAUSE_FACTOR: u32 = 20;
/// The memory that one sweep may take for its list, which is enough for about 80,000 elements.
const LIST_BYTES_LIMIT: usize = 8 * 1024 * 1024;
/// Elements that are read without yielding, or changed under one lock.
const ELEMENTS_PER_STEP: usize = 256;

/// Keys with the spent shares of their elements.
type Listed = Vec<(Bytes, Vec<SpentShares>)>;

impl RemovalService {
    /// Never returns.
    pub(crate) async fn sweep_spent_shares(&self) {
        let mut last_slot = 0;
        let mut pause = PAUSE;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            let mut sweep = self.replica.remover().begin_share_sweep();
            let listed = self.list_spent_shares(&sweep, &mut last_slot).await;
            pause = PAUSE.max(began.elapsed() * PAUSE_FACTOR);
            if listed.is_empty() {
                continue;
            }

            while !self.replica.remover().advance_share_sweep(&mut sweep) {
                self.replica.removals.ended.notified().await;
            }
            self.drop_spent_shares(&sweep, listed).await;
            pause = PAUSE;
        }
    }

    /// Starts after `last_slot`, and sets it if the list gets full, so that a busy slot cannot starve the others.
    async fn list_spent_shares(&self, sweep: &ShareSweep, last_slot: &mut usize) -> Listed {
        let store = &self.replica.store;
        let mut slots = store.slots_with_spent_shares();
        let earlier = slots.partition_point(|slot| slot <= last_slot);
        slots.rotate_left(earlier);

        let mut listed = Listed::new();
        let mut room = LIST_BYTES_LIMIT;
        for slot in slots {
            for (key, entry) in store.keys_with_spent_shares(slot) {
                let Some(contents) = entry.contents() else { continue };
                let elements = self.list_elements(sweep, slot as u16, contents, &mut room).await;
                if !elements.is_empty() {
                    room = room.saturating_sub(key.len());
                    listed.push((key, elements));
                }
                if room == 0 {
                    *last_slot = slot;
                    return listed;
                }
            }
            worker::yield_between_steps().await;
        }
        listed
    }

    async fn list_elements(
        &self,
        sweep: &ShareSweep,
        slot: u16,
        contents: &Contents,
        room: &mut usize,
    ) -> Vec<SpentShares> {
        let is_swept = |last: Dot| {
            // The share may have arrived only in a recall or a read repair, which record no sighting. No agreement
            // would then cover it.
            if !self.replica.progress().has_merged_through(slot, last) {
                self.replica.remover().sight([last]);
            }
            self.replica.remover().sweeps_shares_of(sweep, last.actor)
        };

        let mut elements = Vec::new();
        for (read, mut shares) in contents.spent_shares().enumerate() {
            if shares.retain(is_swept) {
                *room = room.saturating_sub(shares.bytes());
                elements.push(shares);
            }
            if *room == 0 {
                break;
            }
            if (read + 1).is_multiple_of(ELEMENTS_PER_STEP) {
                worker::yield_between_steps().await;
            }
        }
        elements.shrink_to_fit();
        elements
    }

    async fn drop_spent_shares(&self, sweep: &ShareSweep, listed: Listed) {
        let replica = &self.replica;
        for (key, mut elements) in listed {
            elements.retain_mut(|shares| {
                shares.retain(|last| replica.remover().sweeps_shares_of(sweep, last.actor))
            });
            for step in elements.chunks_mut(ELEMENTS_PER_STEP) {
                replica.store.drop_spent_shares(&key, step, replica.clock.due_ms());
                worker::yield_between_steps().await;
            }
        }
    }
}
