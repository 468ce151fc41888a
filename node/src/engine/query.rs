//! Forwards read commands to the owners of their keys, instead of fetching the keys.

use std::collections::BTreeSet;

use super::{Engine, Intent, PinGuard};
use crate::base::traces::Tracer;
use crate::services::reads::{Query, QueryAnswer, Wanted};

impl Engine {
    /// Returns whether this node holds the complete state of a key, and can serve a read of it.
    pub(crate) fn has_full_state(&self, key: &[u8], intent: Intent) -> bool {
        self.inner.store.serves(key) && !self.lacks(key, intent.search())
    }

    /// Returns whether reads of small keys may be forwarded. Near copies, sources and traces all need the key
    /// to be fetched.
    pub(crate) fn may_forward(&self) -> bool {
        self.inner.near.is_none()
            && !self.has_sources()
            && !self.inner.tracer.as_ref().is_some_and(Tracer::follows_any)
    }

    /// Returns an owner's answer to each query for a key that other nodes own, and [recalls](Self::recall) the
    /// keys of the other queries. Unless `forwards` is set, owners answer only for large keys.
    pub(crate) async fn forward(
        &self,
        queries: &[&Query],
        intent: Intent,
        resp3: bool,
        forwards: bool,
    ) -> (PinGuard, Vec<Option<QueryAnswer>>) {
        let reads = &self.services().reads;
        let mut answers = match forwards && !queries.is_empty() {
            true => reads.forward(queries, resp3).await,
            false => vec![None; queries.len()],
        };
        let open = Vec::from_iter((0..queries.len()).filter(|at| answers[*at].is_none()));
        let keys = open.iter().map(|at| &queries[*at].key[..]);
        let mut kept = self.fetch(keys, intent, Wanted::Small).await;
        let large = Vec::from_iter(open.into_iter().filter(|at| kept.large.contains(&queries[*at].key)));
        if !large.is_empty() {
            let replies =
                reads.forward_large(large.iter().map(|at| queries[*at].clone()).collect(), resp3).await;
            for (at, reply) in large.iter().zip(replies) {
                // An owner has just reported the key as large, so it exists.
                answers[*at] = reply.map(|reply| QueryAnswer { reply, is_hit: true });
            }
            let unanswered = large.into_iter().filter(|at| answers[*at].is_none());
            let unanswered = BTreeSet::from_iter(unanswered.map(|at| &queries[at].key[..]));
            kept.join(self.fetch(unanswered, intent, Wanted::Latest).await);
        }
        self.inner
            .counters
            .fetched
            .add(answers.iter().flatten().filter(|answer| answer.is_hit).count() as u64);
        (kept, answers)
    }
}
