//! The payloads of `DUMP` and `RESTORE`: a type code, a value, the RDB version and a checksum.
//!
//! A server refuses payloads with a version above its own, so each payload states the oldest version that has
//! its layout.

use rumour_crdt::StreamId;
use xxhash_rust::xxh3::xxh3_64;

use super::input::{CRC, Input};
use super::layout::{self, Dialect, Layout, Templates};
use super::output::Output;
use super::{Error, SizeLimits, StreamGroup, StreamHistory, Unsupported, Value, skip};

/// The RDB versions of Redis 5, 7.0, 7.2 and 7.4.
pub(super) const BASIC_VERSION: u16 = 9;
const STREAM_VERSION: u16 = 10;
const ACTIVE_TIME_VERSION: u16 = 11;
const FIELD_EXPIRY_VERSION: u16 = 12;
/// The latest RDB version of Redis whose layouts are known.
const REDIS_VERSION_MAX: u16 = 15;
/// The RDB version of Valkey 9, which is the first with type codes of its own.
pub(super) const VALKEY_VERSION: u16 = 80;

/// The reason why a payload cannot be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PayloadError {
    Checksum,
    UnknownVersion,
    Malformed,
    Unsupported(Unsupported),
}

/// Decodes a payload. Collections other than streams are never empty, and have no name twice.
pub(crate) fn decode(payload: &[u8], limits: SizeLimits) -> Result<Value, PayloadError> {
    let (body, dialect) = open(payload)?;
    let value = read(body, dialect, limits)
        .map_err(|_| PayloadError::Malformed)?
        .map_err(PayloadError::Unsupported)?;
    let is_valid = match &value {
        Value::String(_) | Value::Stream(_) => true,
        Value::List(elements) => !elements.is_empty(),
        Value::Collection(_, elements) => {
            // The hashes decide nearly all comparisons, without a cache miss for each name.
            let mut names: Vec<(u64, &[u8])> =
                elements.iter().map(|element| (xxh3_64(&element.name), &element.name[..])).collect();
            names.sort_unstable();
            !names.is_empty() && names.is_sorted_by(|earlier, later| earlier != later)
        }
    };
    if is_valid { Ok(value) } else { Err(PayloadError::Malformed) }
}

/// Decodes a payload of `FUNCTION DUMP` into the sources of its libraries.
#[cfg(any(feature = "binary", feature = "scripts"))]
pub(crate) fn decode_libraries(payload: &[u8]) -> Result<Vec<Vec<u8>>, PayloadError> {
    let (body, _) = open(payload)?;
    // Sources may be compressed, so the payload's size does not bound theirs.
    let mut input = Input::new(body);
    let mut sources = Vec::new();
    let mut room = super::file::LIBRARY_BYTES_LIMIT;
    while input.offset() < body.len() as u64 {
        if !matches!(input.byte(), Ok(super::file::FUNCTION_LIBRARY)) {
            return Err(PayloadError::Malformed);
        }
        let source = input.string(room).ok().filter(|source| (1..=room).contains(&source.len()));
        let source = source.ok_or(PayloadError::Malformed)?;
        room -= source.len();
        sources.push(source);
    }
    Ok(sources)
}

/// Returns the payload of `FUNCTION DUMP` for these sources.
#[cfg(feature = "scripts")]
pub(crate) fn libraries<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Output::default();
    for source in sources {
        out.bytes(&[super::file::FUNCTION_LIBRARY]);
        out.string(source);
    }
    out.finish(STREAM_VERSION)
}

/// Checks the version and the checksum of a payload, and returns what precedes them.
fn open(payload: &[u8]) -> Result<(&[u8], Dialect), PayloadError> {
    let (body, version) = split(payload)?;
    match version {
        1..=REDIS_VERSION_MAX => Ok((body, Dialect::Redis)),
        VALKEY_VERSION => Ok((body, Dialect::Valkey)),
        _ => Err(PayloadError::UnknownVersion),
    }
}

/// Checks the checksum of a payload, and returns its contents and its version.
pub(super) fn split(payload: &[u8]) -> Result<(&[u8], u16), PayloadError> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(PayloadError::Checksum)?;
    let (body, version) = checked.split_last_chunk().ok_or(PayloadError::Checksum)?;
    if CRC.checksum(checked) != u64::from_le_bytes(*checksum) {
        return Err(PayloadError::Checksum);
    }
    Ok((body, u16::from_le_bytes(*version)))
}

fn read(body: &[u8], dialect: Dialect, limits: SizeLimits) -> layout::Read {
    let mut input = Input::new(body);
    input.limits = limits;
    let mut code = input.byte()?;
    if (code, dialect) == (layout::KEY_METADATA, Dialect::Redis) {
        skip::key_metadata(&mut input)?;
        code = input.byte()?;
    }
    let value = Layout::of(code, dialect)?.read(&mut input, &Templates::default())?;
    if input.offset() == body.len() as u64 { Ok(value) } else { Err(Error::Appended) }
}

/// Returns the payload of a string.
#[must_use]
pub fn string(string: &[u8]) -> Vec<u8> {
    let mut out = Output::new(layout::STRING);
    out.string(string);
    out.finish(BASIC_VERSION)
}

/// Returns the payload of a list, which must not be empty.
#[must_use]
pub fn list(elements: &[impl AsRef<[u8]>]) -> Vec<u8> {
    counted(Output::new(layout::LIST), elements, |out, element| out.string(element.as_ref()))
        .finish(BASIC_VERSION)
}

pub(crate) fn set(members: &[&[u8]]) -> Vec<u8> {
    counted(Output::new(layout::SET), members, |out, member| out.string(member)).finish(BASIC_VERSION)
}

pub(crate) fn sorted_set(members: &[(&[u8], f64)]) -> Vec<u8> {
    let out = counted(Output::new(layout::SORTED_SET), members, |out, (member, score)| {
        out.string(member);
        out.bytes(&score.to_le_bytes());
    });
    out.finish(BASIC_VERSION)
}

/// Returns the payload of a hash, given each field's name, value and expiry.
pub(crate) fn hash(fields: &[(&[u8], impl AsRef<[u8]>, Option<u64>)]) -> Vec<u8> {
    let earliest_ms = fields.iter().filter_map(|(_, _, at_ms)| *at_ms).min();
    let mut out = Output::new(if earliest_ms.is_some() { layout::EXPIRING_HASH } else { layout::HASH });
    if let Some(earliest_ms) = earliest_ms {
        out.bytes(&earliest_ms.to_le_bytes());
    }
    let out = counted(out, fields, |out, (name, value, at_ms)| {
        if let Some(earliest_ms) = earliest_ms {
            out.length(at_ms.map_or(0, |at_ms| at_ms - earliest_ms + 1));
        }
        out.string(name);
        out.string(value.as_ref());
    });
    out.finish(if earliest_ms.is_some() { FIELD_EXPIRY_VERSION } else { BASIC_VERSION })
}

/// Returns the payload of a hash with field expiries, in the format of Valkey.
#[cfg(feature = "binary")]
pub(super) fn valkey_hash(fields: &[super::Element]) -> Vec<u8> {
    let out = counted(Output::new(layout::VALKEY_EXPIRING_HASH), fields, |out, field| {
        out.string(&field.name);
        out.string(&field.value);
        // These are the bits of -1, which means never.
        out.bytes(&field.expires_at_ms.unwrap_or(u64::MAX).to_le_bytes());
    });
    out.finish(VALKEY_VERSION)
}

/// Returns the payload of a stream. Each entry is an ID with its field names and values, alternating. The IDs
/// must increase strictly.
pub fn stream<'a>(
    entries: impl Iterator<Item = (StreamId, Vec<&'a [u8]>)>,
    history: StreamHistory,
    groups: &[StreamGroup],
) -> Vec<u8> {
    let (code, version) = if groups.iter().any(StreamGroup::needs_active_times) {
        (layout::STREAM_WITH_ACTIVE_TIMES, ACTIVE_TIME_VERSION)
    } else {
        (layout::STREAM, STREAM_VERSION)
    };
    let mut out = Output::new(code);
    super::stream::write(&mut out, entries, history);
    super::groups::write(&mut out, groups, version == ACTIVE_TIME_VERSION);
    out.finish(version)
}

fn counted<T>(mut out: Output, elements: &[T], write: impl Fn(&mut Output, &T)) -> Output {
    out.length(elements.len() as u64);
    elements.iter().for_each(|element| write(&mut out, element));
    out
}
