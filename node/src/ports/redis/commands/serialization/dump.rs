//! `DUMP`.

use bytes::Bytes;
use rumour_crdt::{Member, Stream, StreamId};

use super::error::SerializationError;
use crate::engine::{StreamMetadata, View, stream_entry_words};
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::rdb::{StreamHistory, payload};
use crate::ports::redis::session::Session;

/// The value of a hash field, in the form that needs no copy.
enum FieldText<'a> {
    Packed(&'a [u8]),
    Shared(Bytes),
}

impl<'a> FieldText<'a> {
    fn of(field: Member<'a, Bytes>) -> Self {
        field.borrowed_text().map_or_else(|| Self::Shared(field.text()), Self::Packed)
    }
}

impl AsRef<[u8]> for FieldText<'_> {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Packed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

pub(crate) fn dump(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let lead_ms = session.engine.lead_ms();
    let payload = session.engine.read(args.at(1), |view| view.map(|view| payload_of(view, lead_ms)));
    reply.bulk_or_null(payload.transpose()?);
    Ok(())
}

/// The expiries of fields are written as dates, without the engine's `lead_ms`.
pub(super) fn payload_of(view: View<'_>, lead_ms: u64) -> Result<Vec<u8>, SerializationError> {
    let now_ms = view.now_ms();
    if let Some(text) = view.text() {
        Ok(payload::string(&text))
    } else if let Some(set) = view.members() {
        Ok(payload::set(&Vec::from_iter(set.members(now_ms).map(|member| member.name().as_bytes()))))
    } else if let Some(set) = view.sorted() {
        Ok(payload::sorted_set(&Vec::from_iter(
            set.members(now_ms).map(|member| (member.name().as_bytes(), member.score())),
        )))
    } else if let Some(fields) = view.map() {
        let date_of = |field: Member<'_, Bytes>| Some(field.expires_at_ms()?.saturating_sub(lead_ms));
        let fields = fields
            .members(now_ms)
            .map(|field| (field.name().as_bytes(), FieldText::of(field), date_of(field)));
        Ok(payload::hash(&Vec::from_iter(fields)))
    } else if let Some(list) = view.list() {
        Ok(payload::list(&Vec::from_iter(list.iter().map(|element| element.value))))
    } else if let Some(stream) = view.stream() {
        stream_payload(stream)
    } else {
        Err(SerializationError::NoFormat(view.value_type()))
    }
}

fn stream_payload(stream: Stream<'_>) -> Result<Vec<u8>, SerializationError> {
    let ids = || stream.iter().map(StreamId::of);
    if let Some((StreamId { ms, seq }, _)) = ids().zip(ids().skip(1)).find(|(id, next)| id == next) {
        return Err(SerializationError::RepeatedId { ms, seq });
    }
    let StreamMetadata { last_id, entries_added, max_deleted_id } = StreamMetadata::of(stream);
    let entries = stream.iter().map(|entry| (StreamId::of(entry), stream_entry_words(entry).collect()));
    Ok(payload::stream(
        entries,
        StreamHistory { last_id, max_deleted_id, entries_added },
        &super::groups::of(stream),
    ))
}
