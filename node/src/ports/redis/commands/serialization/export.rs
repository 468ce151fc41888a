//! `RUMOUR.EXPORT`, through which `rumour export` reads the keys of the cluster.

use bytes::Bytes;
use rumour_crdt::Entry;
use rumour_crdt::reconcile::Position;
use rumour_transport::NodeId;

use super::dump::payload_of;
use crate::base::consistency::Consistency;
use crate::base::database::{database_of, name_of};
use crate::base::worker;
use crate::cluster::slot::SLOTS;
use crate::engine::{Engine, Intent, Ttl, View};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;
use crate::protocols::reads::KeyCopy;
use crate::replica::store::Held;

/// The size of a reply with more than one key.
const PAGE_BYTES_LIMIT: usize = 16 * 1024 * 1024;
/// An upper bound for the size of a row besides its key and its payload.
const FRAMING_BYTES: usize = 256;

/// A key with its value, or with `None` if it has disappeared since an owner listed it.
type Row = (Bytes, Option<Dumped>);

/// A key's value in the format of `DUMP`, or the reason why it has none.
struct Dumped {
    payload: Result<Vec<u8>, CommandError>,
    expires_at_ms: Option<u64>,
}

/// `RUMOUR.EXPORT cursor`
///
/// Replies with the next cursor, an array of keys, and the names of the owners that may hold further keys but could
/// not be read. The first and the last cursor are 0. Each key is an array of its database, its name, its expiry as
/// in `PEXPIRETIME`, and the reply of `DUMP`, which may be an error. The keys are those of all databases that any
/// connected owner holds, in memory or on disk. The user must be allowed to read every key.
///
/// Example: `RUMOUR.EXPORT 0`
pub(crate) fn export(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let start = position_of(args.at(1)).ok_or(CommandError::Cursor)?;
    session.defer(move |session, reply| {
        Box::pin(async move {
            let page = session.engine.export_page(start).await?;
            let (rows, left_at) = rows_of(&session.engine, page.copies).await?;
            reply.array(3);
            reply.bulk(left_at.or(page.next).map_or(0, cursor_of).to_string());
            reply.array(rows.len());
            for (key, dumped) in rows {
                write_row(&key, dumped, reply);
            }
            reply.bulk_array(page.unread.iter().map(NodeId::as_str));
            Ok(())
        })
    });
    Ok(())
}

fn cursor_of(at: Position) -> u128 {
    (u128::from(at.slot) << 64) | u128::from(at.hash)
}

fn position_of(cursor: &[u8]) -> Option<Position> {
    let cursor: u128 = std::str::from_utf8(cursor).ok()?.parse().ok()?;
    let slot = u16::try_from(cursor >> 64).ok().filter(|slot| usize::from(*slot) < SLOTS)?;
    Some(Position { slot, hash: cursor as u64 })
}

/// Returns the rows that fit into a reply, and the position of the first copy that does not.
async fn rows_of(
    engine: &Engine,
    copies: Vec<KeyCopy>,
) -> Result<(Vec<Row>, Option<Position>), CommandError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for copy in copies {
        // An ordinary key under a strong prefix is a leftover that no client can read.
        if engine.is_strong(&copy.key) {
            continue;
        }
        let dumped = match &copy.entry {
            Some(entry) => Dumped::of_entry(entry, engine),
            None => dump_large(engine, &copy.key).await?,
        };
        if copy.entry.is_some() && dumped.is_none() {
            continue;
        }
        let payload = dumped.as_ref().and_then(|dumped| dumped.payload.as_ref().ok());
        bytes += FRAMING_BYTES + copy.key.len() + payload.map_or(0, Vec::len);
        if bytes > PAGE_BYTES_LIMIT && !rows.is_empty() {
            return Ok((rows, Some(copy.at)));
        }
        rows.push((copy.key, dumped));
    }
    Ok((rows, None))
}

/// Reads a key that is too large to be copied, and recalls it first if this node lacks it.
async fn dump_large(engine: &Engine, key: &[u8]) -> Result<Option<Dumped>, CommandError> {
    let pins = engine.prepare_for([key], Intent::ReadCollection, Consistency::One).await?;
    pins.check(key)?;
    Ok(worker::occupy(|| engine.inspect(key, |view| view.map(|view| Dumped::of(view, engine)))))
}

impl Dumped {
    fn of(view: View<'_>, engine: &Engine) -> Self {
        let lead_ms = engine.lead_ms();
        let payload = payload_of(view, lead_ms).map_err(CommandError::from);
        Self {
            payload,
            expires_at_ms: if let Ttl::At(at_ms) = view.ttl() {
                Some(at_ms.saturating_sub(lead_ms))
            } else {
                None
            },
        }
    }

    /// Returns `None` if the entry has no value.
    fn of_entry(entry: &Entry, engine: &Engine) -> Option<Self> {
        View::of(Held::Entry(entry), engine.now_ms()).map(|view| Self::of(view, engine))
    }
}

fn write_row(key: &[u8], dumped: Option<Dumped>, reply: &mut Reply<'_>) {
    reply.array(4);
    reply.integer(i64::from(database_of(key)));
    reply.bulk(name_of(key));
    let Some(Dumped { payload, expires_at_ms }) = dumped else {
        reply.integer(-2);
        return reply.null();
    };
    reply.integer(expires_at_ms.map_or(-1, |at_ms| i64::try_from(at_ms).unwrap_or(i64::MAX)));
    match payload {
        Ok(payload) => reply.bulk(payload),
        Err(error) => reply.error(&error.to_string()),
    }
}
