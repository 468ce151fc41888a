//! `SPOP`.

use bytes::Bytes;
use rand::rngs::SmallRng;
use rumour_crdt::OwnedName;

use crate::engine::{Engine, Writer};
use crate::redis::commands::arguments::positive_count;
use crate::redis::commands::random_elements::{Candidates, generator};
use crate::redis::commands::sets::members::{members, write_set};
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::session::{LongChange, RemovedElements, Session};

pub(crate) fn spop(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = args.get(2).map(positive_count).transpose()?;
    let key = Bytes::copy_from_slice(args.at(1));
    let rng = generator(session);
    let popped = RemovedElements::up_to(count.unwrap_or(1));
    session.run_long_change(Popping { key, is_counted: count.is_some(), rng, popped }, reply)
}

/// The state of an `SPOP` that removes members in steps.
#[derive(Debug)]
struct Popping {
    key: Bytes,
    /// Whether the client gave a count. Without one, the reply is a single member rather than a set.
    is_counted: bool,
    rng: SmallRng,
    popped: RemovedElements<OwnedName>,
}

impl LongChange for Popping {
    fn step(&mut self, engine: &Engine, most: usize) -> Result<bool, CommandError> {
        let rng = &mut self.rng;
        let mut pop_up_to = |key: &mut Writer<'_>, limit| {
            let now_ms = key.now_ms();
            let Some(fields) = members(key.view())? else { return Ok(Vec::new()) };
            let candidates = Candidates::new(fields, now_ms, limit as u64);
            let popped: Vec<OwnedName> =
                candidates.several(limit, rng).map(|member| member.name().into()).collect();
            if !popped.is_empty() {
                let mut elements = key.members()?;
                for name in &popped {
                    elements.remove(name);
                }
            }
            Ok(popped)
        };
        self.popped.step(most, |limit| engine.write(&self.key, |key| pop_up_to(key, limit))?)
    }

    fn write(&self, reply: &mut Reply<'_>) {
        if self.is_counted {
            write_set(reply, &self.popped.elements);
        } else {
            reply.bulk_or_null(self.popped.elements.first());
        }
    }
}
