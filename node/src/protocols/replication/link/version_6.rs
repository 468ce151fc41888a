//! Adapts frames to wire version 6, which refuses the mark of a conditional write.

use std::sync::Arc;

use bytes::Bytes;
use rumour_crdt::{ActorId, Entry, WriteRecord};
use rumour_transport::codec::{self, CodecError};

use crate::protocols::peers::VERSION_6;
use crate::protocols::replication::fragmentation::{Item, Outgoing};
use crate::replica::outbox::{PayloadForm, Records};

/// Removes the marks from a frame if the peer's wire `version` does not know them. All peers share the log's encoding.
pub(super) fn unmark_for(version: u16, batch: &mut Outgoing) -> Result<(), CodecError> {
    if version > VERSION_6 {
        return Ok(());
    }
    for item in &mut batch.items {
        match item {
            Item::Entry(_, entry) if entry.is_conditional() => Arc::make_mut(entry).unmark_conditional(),
            Item::Entry(..) => {}
            Item::Logged(records) => *records = unmarked(records, batch.writer)?,
        }
    }
    Ok(())
}

fn unmarked(records: &[u8], writer: ActorId) -> Result<Bytes, CodecError> {
    let mut unmarked = Vec::with_capacity(records.len());
    for (_, record) in Records::new(0, records) {
        let entry = (!record.is_attachment()).then(|| record.to_entry(writer)).transpose()?;
        let Some(mut entry) = entry.filter(Entry::is_conditional) else {
            record.put(&mut unmarked);
            continue;
        };
        entry.unmark_conditional();
        let mut payload = Vec::new();
        if record.form() == PayloadForm::Entry {
            codec::encode_onto(&mut payload, &entry)?;
        } else if !WriteRecord::encode(&entry, writer, &mut payload) {
            return Err(CodecError::Decode("a logged write has no record".into()));
        }
        let mut record = record;
        record.payload = &payload;
        record.put(&mut unmarked);
    }
    Ok(unmarked.into())
}

#[cfg(test)]
mod tests {
    use rumour_crdt::{Minter, Tags};

    use super::super::testing::frame_of;
    use super::*;
    use crate::engine::testing::engines;
    use crate::engine::{Condition, SetExpiry, SetOptions};
    use crate::replica::outbox::LogRecord;

    #[test]
    fn records_of_both_forms_become_those_of_unconditional_writes() {
        let writer = ActorId::new(1);
        let plain = Entry::value("token".into(), Some(9_000), Minter::new(writer).mint(1, None), None);
        let entries = [plain.clone(), plain.tagged(Tags::new(vec![1], Vec::new()).unwrap())];
        let log_of = |change: fn(&mut Entry)| {
            let mut log = Vec::new();
            for mut entry in entries.clone() {
                change(&mut entry);
                LogRecord::of_entry(b"key", &entry, writer, &mut Vec::new()).unwrap().put(&mut log);
            }
            log
        };
        assert_ne!(log_of(Entry::mark_conditional), log_of(|_| {}));
        assert_eq!(unmarked(&log_of(Entry::mark_conditional), writer).unwrap(), log_of(|_| {}));
    }

    #[test]
    fn only_version_6_gets_a_frame_without_marks() {
        for version in [VERSION_6, VERSION_6 + 1] {
            let [here, there] = engines();
            let queue = here.fanout.queue(&there.node);
            let link = here.foreign_copies().link_queue(&queue, there.incarnation);
            let options = SetOptions { condition: Condition::IfAbsent, expiry: SetExpiry::At(9_000_000) };
            assert_eq!(here.engine().set(b"lock", "token".into(), options), Ok(true));
            let mut batch = frame_of(&here, &queue, link, ActorId::new(there.incarnation)).unwrap().batch;
            let stored = here.store.peek(b"lock", 0, Entry::clone).unwrap();
            batch.items.push(Item::Entry("lock".into(), Arc::new(stored)));

            unmark_for(version, &mut batch).unwrap();

            let is_marked = |item: &Item| match item {
                Item::Entry(_, entry) => entry.is_conditional(),
                Item::Logged(records) => Records::new(0, records)
                    .any(|(_, record)| record.to_entry(batch.writer).unwrap().is_conditional()),
            };
            assert_eq!(Vec::from_iter(batch.items.iter().map(is_marked)), [version > VERSION_6; 2]);
        }
    }
}
