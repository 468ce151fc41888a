//! Several requests that each push or pop one element of the same list, executed as one write.

use crate::engine::Engine;
use crate::ports::redis::command::Repeatable;
use crate::ports::redis::protocol::{Args, Reply};
use crate::replica::error::CacheError;

impl Repeatable {
    /// Returns the number of words of a request for one element.
    pub(crate) fn arity(self) -> usize {
        match self {
            Self::Push(_) => 3,
            Self::Pop(_) => 2,
        }
    }

    /// Writes one reply for each request. Changes nothing if it fails, or if the replies are too long.
    pub(crate) fn repeat(
        self,
        engine: &Engine,
        requests: &[Args<'_>],
        reply: &mut Reply<'_>,
    ) -> Result<(), CacheError> {
        let key = requests[0].at(1);
        let count = requests.len();
        match self {
            Self::Push(end) => {
                engine.check_memory()?;
                let len = engine.push_elements(key, end, requests.iter().map(|args| args.at(2)), true)?;
                (len + 1 - count..=len).for_each(|len| reply.count(len));
            }
            Self::Pop(end) => {
                let existed = engine.pop_elements(key, end, count, &mut |list| {
                    end.elements(list).take(count).for_each(|element| reply.bulk(element.value));
                    (list.len()..count).for_each(|_| reply.null());
                    !reply.overflowed()
                })?;
                if !existed {
                    (0..count).for_each(|_| reply.null());
                }
            }
        }
        Ok(())
    }
}
