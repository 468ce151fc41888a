//! Clients with a single writer per key, so that the sequence of each key's states is known. Used by
//! scenarios in which nodes load entries from sources other than their peers, which the models in `check` do
//! not track.

use crate::harness::prelude::*;

/// The visible state of a key: a value, the digits of a counter, or the concatenated members of a set.
pub(super) type State = Option<Bytes>;

pub(super) struct KeyModel {
    cluster: Cluster,
    /// The key with number `k` is written at node `k % writers`.
    writers: usize,
    value_bytes: usize,
    states: RefCell<Vec<Vec<State>>>,
}

#[derive(Clone, Copy)]
enum Kind {
    Value,
    Tagged,
    Counter,
    Set,
}

fn kind(key: usize) -> Kind {
    [Kind::Value, Kind::Value, Kind::Value, Kind::Tagged, Kind::Tagged, Kind::Counter, Kind::Set][key % 7]
}

pub(super) fn name(key: usize) -> String {
    format!("key:{key}")
}

impl KeyModel {
    pub(super) fn new(cluster: &Cluster, writers: usize, keys: usize, value_bytes: usize) -> Self {
        Self { cluster: cluster.clone(), writers, value_bytes, states: RefCell::new(vec![vec![None]; keys]) }
    }

    pub(super) fn keys(&self) -> Range<usize> {
        0..self.states.borrow().len()
    }

    pub(super) fn writer(&self, key: usize) -> usize {
        key % self.writers
    }

    /// Returns the index of each key's current state.
    pub(super) fn now(&self) -> Vec<usize> {
        self.states.borrow().iter().map(|states| states.len() - 1).collect()
    }

    pub(super) fn is_there(&self, key: usize) -> bool {
        self.states.borrow()[key].last().is_some_and(Option::is_some)
    }

    /// Changes `count` random keys, with pauses of up to `pause_ms_max` milliseconds.
    pub(super) async fn change_some(&self, count: usize, pause_ms_max: u64, rng: &mut SmallRng) {
        for _ in 0..count {
            sleep(rng.millis(0..=pause_ms_max)).await;
            self.change(rng.random_range(self.keys()), rng.random_ratio(1, 3)).await;
        }
    }

    /// Writes a key or, if `removes` is set, removes all or part of it. At consistency `One`, a failed
    /// operation has no effect.
    pub(super) async fn change(&self, key: usize, removes: bool) {
        let Some(cache) = self.cluster.cache(self.writer(key)) else { return };
        let (count, present) = {
            let states = &self.states.borrow()[key];
            (states.len(), states[states.len() - 1].clone())
        };
        let value = Bytes::from(format!("{:.<1$}", format!("{key} {count}"), self.value_bytes));
        let changed = match kind(key) {
            Kind::Value if removes => {
                // A node that may have evicted the key writes a delete even if it finds nothing.
                let always_deletes = cache.engine().has_evicted_keys();
                cache
                    .delete(name(key))
                    .await
                    .map(|was_there| present.filter(|_| !was_there && !always_deletes))
            }
            Kind::Value => cache.set(name(key), value.clone()).await.map(|_| Some(value)),
            Kind::Tagged if removes => cache.invalidate_tag(name(key)).await.map(|()| None),
            Kind::Tagged => cache.set(name(key), value.clone()).tags([name(key)]).await.map(|_| Some(value)),
            Kind::Counter => cache.counter(name(key)).add(1).await.map(|_| Some(count.to_string().into())),
            Kind::Set => {
                let (set, members) = (cache.set_of(name(key)), present.unwrap_or_default());
                let member = format!("{count:04}");
                let members = match members.get(..member.len()).filter(|_| removes) {
                    Some(first) => set
                        .remove(first)
                        .await
                        .map(|was_there| members.slice(if was_there { first.len() } else { 0 }..)),
                    None => set
                        .insert(member.clone())
                        .await
                        .map(|_| [&members[..], member.as_bytes()].concat().into()),
                };
                members.map(|members| Some(members).filter(|members| !members.is_empty()))
            }
        };
        self.states.borrow_mut()[key].extend(changed);
    }

    pub(super) async fn read(cache: &Cache, key: usize) -> Result<State, CacheError> {
        let Kind::Set = kind(key) else { return cache.get(name(key)).await };
        let mut members = cache.set_of(name(key)).members().await?;
        members.sort_unstable();
        Ok((!members.is_empty()).then(|| members.concat().into()))
    }

    /// Describes a key whose state on this node is neither its state at `since` nor a later one.
    pub(super) async fn older_than(&self, node: usize, since: &[usize]) -> Option<String> {
        self.first_older(node, since, false).await
    }

    /// Like [`older_than`](Self::older_than), but first recalls each key as a write does, so that it may come from a peer.
    pub(super) async fn older_after_recall(&self, node: usize, since: &[usize]) -> Option<String> {
        self.first_older(node, since, true).await
    }

    async fn first_older(&self, node: usize, since: &[usize], recalls: bool) -> Option<String> {
        let cache = self.cluster.cache(node)?;
        for key in self.keys() {
            let recalled = recalls.then(|| name(key));
            let _pinned = cache.engine().recall(recalled.iter().map(String::as_bytes), Access::Write).await;
            let shown = Self::read(&cache, key).await;
            let states = &self.states.borrow()[key][since[key]..];
            if !shown.as_ref().is_ok_and(|shown| states.contains(shown)) {
                return Some(
                    format!("{} shows {shown:?} at n{node}, and was {states:?}", name(key)).replace("..", ""),
                );
            }
        }
        None
    }
}
