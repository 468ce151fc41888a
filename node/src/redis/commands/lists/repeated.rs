//! Several requests that each push or pop one element of the same list, executed as one write.

use super::elements::from_end;
use crate::engine::Engine;
use crate::error::CacheError;
use crate::redis::command::Repeatable;
use crate::redis::protocol::{Args, Reply};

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
                let len = engine
                    .write(key, |key| key.list()?.push(end, requests.iter().map(|args| args.at(2))))??;
                (len + 1 - count..=len).for_each(|len| reply.count(len));
                Ok(())
            }
            Self::Pop(end) => engine.write(key, |key| {
                let mut writer = key.list()?;
                let mut elements = writer.get().into_iter().flat_map(|list| from_end(list, end));
                for _ in 0..count {
                    match elements.next() {
                        Some(element) => reply.bulk(element.value),
                        None => reply.null(),
                    }
                }
                drop(elements);
                if !reply.overflowed() {
                    writer.remove(|list| from_end(list, end).take(count).collect())?;
                }
                Ok(())
            })?,
        }
    }
}
