//! Changes to many elements, made in steps so that other connections are served in between.

use std::fmt::Debug;

use crate::base::execution_lock::ExecutionLock;
use crate::base::worker;
use crate::engine::Engine;
use crate::redis::protocol::{CommandError, CommandResult, Reply};

/// The maximum number of elements changed in the first step, which takes a millisecond or two. Most commands
/// need no further step.
pub(crate) const FIRST_STEP_ELEMENTS: usize = 250;
/// The maximum number of elements changed in each further step. Other connections may have to wait for
/// several of these steps.
const LATER_STEP_ELEMENTS: usize = 50;

/// A change of one key that may take long.
pub(crate) trait LongChange: Debug + Send {
    /// Changes at most `most` further elements. Returns whether the change is complete.
    fn step(&mut self, engine: &Engine, most: usize) -> Result<bool, CommandError>;

    /// Writes the reply, once all elements are changed.
    fn write(&self, reply: &mut Reply<'_>);
}

/// Elements that are removed from a collection and returned to the client.
#[derive(Debug)]
pub(crate) struct RemovedElements<T> {
    limit: usize,
    pub(crate) elements: Vec<T>,
}

impl<T> RemovedElements<T> {
    /// Creates an empty list that will hold at most `limit` elements.
    pub(crate) fn up_to(limit: usize) -> Self {
        Self { limit, elements: Vec::new() }
    }

    /// Calls `remove` to remove at most `most` further elements. Returns whether the removal is complete.
    pub(crate) fn step(
        &mut self,
        most: usize,
        remove: impl FnOnce(usize) -> Result<Vec<T>, CommandError>,
    ) -> Result<bool, CommandError> {
        let left = self.limit - self.elements.len();
        let limit = left.min(most);
        match remove(limit) {
            Ok(removed) => {
                let is_last = left == limit || removed.len() < limit;
                self.elements.extend(removed);
                Ok(is_last)
            }
            // Drop the error, because only this reply can report the elements that were already removed.
            Err(_) if !self.elements.is_empty() => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// Runs the remaining steps of `change`.
pub(crate) async fn finish_long_change(
    change: &mut dyn LongChange,
    lock: &ExecutionLock,
    engine: &mut Engine,
) -> CommandResult {
    loop {
        worker::yield_between_steps().await;
        let stepped = {
            let _guard = lock.shared();
            change.step(engine, LATER_STEP_ELEMENTS)
        };
        match stepped {
            Ok(false) => {}
            // Another client has replaced the key by a value of another type: nothing is left to change.
            Ok(true) | Err(CommandError::WrongType) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(engine.confirm().await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_elements_are_returned_despite_later_error() {
        let fails = |_| Err::<Vec<usize>, _>(CommandError::Syntax);
        let mut taken = RemovedElements::up_to(2 * LATER_STEP_ELEMENTS + 1);
        assert!(taken.step(LATER_STEP_ELEMENTS, fails).is_err(), "nothing was taken");
        let all = |limit| Ok((0..limit).collect());
        assert!(matches!(taken.step(LATER_STEP_ELEMENTS, all), Ok(false)));
        assert_eq!(taken.elements.len(), LATER_STEP_ELEMENTS, "others are served before the next ones");
        assert!(matches!(taken.step(LATER_STEP_ELEMENTS, fails), Ok(true)));
        assert_eq!(taken.elements.len(), LATER_STEP_ELEMENTS);
        let mut taken = RemovedElements::up_to(LATER_STEP_ELEMENTS + 1);
        assert!(matches!(
            (taken.step(LATER_STEP_ELEMENTS, all), taken.step(LATER_STEP_ELEMENTS, all)),
            (Ok(false), Ok(true))
        ));
        assert_eq!(taken.elements.len(), LATER_STEP_ELEMENTS + 1);
    }
}
