//! `RESTORE`.

use rumour_crdt::Score;

use super::error::SerializationError;
use crate::base::worker;
use crate::engine::{End, SetExpiry, StreamMetadata, Writer, encode_stream_entry};
use crate::ports::redis::commands::arguments::{float, integer, owned};
use crate::ports::redis::commands::expiry_options::TimeUnit;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::rdb::{Element, Kind, Stream, StreamHistory, Value, payload};
use crate::ports::redis::session::Session;

/// The payload size above which restoring may take a millisecond or more. Payloads can be compressed.
const LARGE_PAYLOAD_BYTES: usize = 4 * 1024;

#[derive(Clone, Copy)]
struct Options {
    replace: bool,
    unit: TimeUnit,
}

impl Options {
    /// Parses the options. `IDLETIME` and `FREQ` are checked and then ignored, because each replica tracks the use
    /// of a key by itself.
    fn parse(args: Args<'_>) -> Result<Self, CommandError> {
        let mut options = Self { replace: false, unit: TimeUnit::MILLISECONDS };
        let mut has_idle_time = false;
        let mut has_frequency = false;
        let mut words = args.from(4);
        while let Some(option) = words.next() {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            let mut number = || integer(words.next().ok_or(CommandError::Syntax)?);
            if is("replace") {
                options.replace = true;
            } else if is("absttl") {
                options.unit = TimeUnit::UNIX_MILLISECONDS;
            } else if is("idletime") && !has_frequency {
                u64::try_from(number()?).map_err(|_| SerializationError::NegativeIdleTime)?;
                has_idle_time = true;
            } else if is("freq") && !has_idle_time {
                u8::try_from(number()?).map_err(|_| SerializationError::FrequencyRange)?;
                has_frequency = true;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

pub(crate) fn restore(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let engine = &session.engine;
    let key = args.at(1);
    let payload = args.at(3);
    let Options { replace, unit } = Options::parse(args)?;
    // As in Redis, an existing key is reported before an invalid expiry or payload.
    if !replace && engine.inspect(key, |view| view.is_some()) {
        return Err(SerializationError::KeyExists.into());
    }
    let expires_at_ms = match integer(args.at(2))? {
        ..0 => return Err(SerializationError::NegativeTtl.into()),
        0 => None,
        ttl => Some(unit.resolve_positive(ttl, engine, "restore")?),
    };
    let mut write = || write(session, key, payload, expires_at_ms, replace);
    if payload.len() > LARGE_PAYLOAD_BYTES { worker::occupy(write) } else { write() }?;
    reply.ok();
    Ok(())
}

fn write(
    session: &mut Session,
    key: &[u8],
    payload: &[u8],
    expires_at_ms: Option<u64>,
    replace: bool,
) -> CommandResult {
    let engine = &session.engine;
    let mut value = payload::decode(payload, engine.limits_to_build()).map_err(SerializationError::from)?;
    let now_ms = engine.now_ms();
    value.postpone_expiries(engine.lead_ms());
    let exists = value.drop_expired(now_ms) && expires_at_ms.is_none_or(|at_ms| at_ms > now_ms);
    session.store_result(key, value.elements(), |key| {
        if !replace {
            key.check_full_state()?;
            if key.kind().is_some() {
                return Err(SerializationError::KeyExists.into());
            }
        }
        if exists {
            put(key, &value, expires_at_ms)?;
        } else if replace {
            key.delete();
        }
        Ok(())
    })
}

/// Replaces a key. Decoding has checked the size limits, so nothing fails once the old value is gone.
fn put(key: &mut Writer<'_>, value: &Value, expires_at_ms: Option<u64>) -> CommandResult {
    match value {
        // A HyperLogLog stays a string until an addition converts it.
        Value::String(text) => {
            key.set(owned(text), expires_at_ms.map_or(SetExpiry::Clear, SetExpiry::At));
            return Ok(());
        }
        Value::Collection(kind, elements) => put_collection(key, *kind, elements)?,
        Value::List(elements) => {
            key.replace();
            key.list()?.push(End::Tail, elements.iter().map(Vec::as_slice))?;
        }
        Value::Stream(Stream { entries, history, groups }) => {
            let StreamHistory { last_id, max_deleted_id, entries_added } = *history;
            let entries = entries.iter().map(|entry| (entry.id, encode_stream_entry(entry.strings())));
            key.replace_with_stream(
                &Vec::from_iter(entries),
                StreamMetadata { last_id, entries_added, max_deleted_id },
            )?;
            groups.iter().try_for_each(|group| super::groups::put(key, group))?;
        }
    }
    if expires_at_ms.is_some() {
        key.expire_at(expires_at_ms);
    }
    Ok(())
}

fn put_collection(key: &mut Writer<'_>, kind: Kind, elements: &[Element]) -> CommandResult {
    key.replace();
    match kind {
        Kind::Hash => {
            let mut fields = key.map()?;
            elements
                .iter()
                .for_each(|field| fields.put(&field.name, owned(&field.value), field.expires_at_ms));
        }
        Kind::Set => {
            let mut members = key.members()?;
            elements.iter().for_each(|member| members.put(&member.name, (), None));
        }
        Kind::SortedSet => {
            let mut members = key.sorted()?;
            for member in elements {
                members.put(&member.name, Score(float(&member.value)?), None);
            }
        }
    }
    Ok(())
}
