//! Deferred freeing of large collections. Freeing a million elements takes about 100 ms, which is too long to
//! hold a lock.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;

use crate::{Data, Kind};

/// Contents with fewer elements than this are freed immediately.
const MANY: usize = 1_000;

thread_local! {
    /// Number of live [`Unfreed`] guards on this thread.
    static GATHERING: Cell<usize> = const { Cell::new(0) };
    /// The size in bytes of the contents that wait to be freed.
    static KEPT: Cell<usize> = const { Cell::new(0) };
    static CONTENTS: RefCell<Vec<Data>> = const { RefCell::new(Vec::new()) };
}

/// A guard that defers freeing the large contents dropped on its thread until the thread's last guard is
/// dropped.
#[derive(Debug)]
pub struct Unfreed {
    /// Makes the guard `!Send`, because its state is thread-local.
    thread: PhantomData<*const ()>,
}

impl Unfreed {
    /// Starts deferring the freeing of large contents on this thread.
    #[inline]
    pub fn gather() -> Self {
        GATHERING.set(GATHERING.get() + 1);
        Self { thread: PhantomData }
    }

    /// Returns whether nothing is waiting to be freed, so that dropping the guard is cheap.
    #[inline]
    pub fn is_empty(&self) -> bool {
        KEPT.get() == 0
    }

    /// Takes the contents that wait on this thread, so that another thread can free them. Also returns their
    /// approximate size in bytes.
    pub fn take(&self) -> (Vec<Data>, usize) {
        (CONTENTS.take(), KEPT.take())
    }
}

impl Drop for Unfreed {
    #[inline]
    fn drop(&mut self) {
        GATHERING.set(GATHERING.get() - 1);
        if !self.is_empty() && GATHERING.get() == 0 {
            drop(self.take());
        }
    }
}

/// Returns whether `data` is large, and a guard from [`Unfreed::gather`] is alive on this thread.
pub(crate) fn applies_to(data: &Data) -> bool {
    GATHERING.get() > 0 && data.len() >= MANY
}

/// Leaves `data`, whose size is `bytes`, to this thread's guards.
pub(crate) fn defer(data: &mut Data, bytes: usize) {
    KEPT.set(KEPT.get().saturating_add(bytes));
    CONTENTS.with_borrow_mut(|kept| kept.push(std::mem::replace(data, Data::new(Kind::String))));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ActorId, Contents, Fields, Hlc, Origin, Stamp};

    fn contents(elements: usize) -> Contents {
        let mut contents = Contents::new(Kind::Set);
        for element in 1..=elements as u64 {
            let stamp = Stamp { time: Hlc::from_bits(element), actor: ActorId::new(1), seq: element };
            if let Data::Set(members) = contents.data_mut(stamp) {
                let origin = Origin { stamp, unbroken_since: 0 };
                members.put(&element.to_le_bytes(), (), None, origin, &mut Fields::delta());
            }
        }
        contents
    }

    #[test]
    fn large_contents_are_freed_when_last_guard_drops() {
        drop(contents(MANY));
        let outer = Unfreed::gather();
        assert!(outer.is_empty(), "nobody had gathered");
        let inner = Unfreed::gather();
        drop(contents(MANY - 1));
        assert!(inner.is_empty());
        drop(contents(MANY));
        drop(inner);
        assert!(!outer.is_empty());
        drop(outer);
        assert!(Unfreed::gather().is_empty());
        assert!(CONTENTS.with_borrow(Vec::is_empty));
    }
}
