//! The patterns of `BY` and `GET`, which name one key for each element.
//!
//! These keys are not declared, so nothing has fetched them. A key that this node cannot read by itself is an error,
//! because treating it as missing would give a wrong result.

use bytes::Bytes;
use rumour_crdt::Member;

use crate::base::consistency::Consistency;
use crate::base::database::{database_of, key_in};
use crate::engine::{Access, Engine, KEY_BYTES_LIMIT};
use crate::ports::redis::protocol::{CommandError, CommandResult};

/// `prefix*suffix`, which names a string, or `prefix*suffix->field`, which names a field of a hash.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern<'a> {
    prefix: &'a [u8],
    suffix: &'a [u8],
    field: Option<&'a [u8]>,
}

impl<'a> Pattern<'a> {
    /// Returns `None` if the argument has no `*`.
    pub(super) fn parse(argument: &'a [u8]) -> Option<Self> {
        let star = memchr::memchr(b'*', argument)?;
        let prefix = &argument[..star];
        let rest = &argument[star + 1..];
        Some(match memchr::memmem::find(rest, b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Self { prefix, suffix: &rest[..arrow], field: Some(&rest[arrow + 2..]) },
            None => Self { prefix, suffix: rest, field: None },
        })
    }

    /// Returns the value that the pattern names for `element`. A key of another type counts as missing.
    pub(super) fn look_up(
        self,
        engine: &Engine,
        database: u8,
        element: &[u8],
    ) -> Result<Option<Bytes>, CommandError> {
        let parts = [self.prefix, element, self.suffix];
        if parts.iter().map(|part| part.len()).sum::<usize>() > KEY_BYTES_LIMIT {
            return Ok(None);
        }
        let name = parts.concat();
        let key = key_in(database, &name);
        if database_of(&key) != database {
            return Err(CommandError::ReservedKey);
        }
        check_readable(engine, &key)?;
        Ok(engine.read(&key, |view| {
            let view = view?;
            match self.field {
                Some(field) => view.map()?.member(field, view.now_ms()).map(Member::text),
                None => view.text(),
            }
        }))
    }
}

fn check_readable(engine: &Engine, key: &[u8]) -> CommandResult {
    let problem = if engine.is_strong(key) {
        return Err(CommandError::MixedKeys);
    } else if engine.level(key, Access::Read) > Consistency::One {
        "must be read from several nodes; use the read consistency ONE"
    } else if !engine.lacks(key, Access::Read) {
        return Ok(());
    } else if engine.serves_all() {
        "is on disk; read the keys first to bring them into memory"
    } else {
        "is not in this node's memory; give it the hash tag of the sorted key, or use --replicas all"
    };
    Err(CommandError::Other(format!("a key that BY or GET names {problem}")))
}
