//! Writes an RDB file from the payloads of `DUMP` and `FUNCTION DUMP`.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use super::file::{DATABASE, END, EXPIRY_MS};
use super::input::CRC;
use super::output::Output;
use super::payload::{self, BASIC_VERSION, VALKEY_VERSION};
use super::{Key, SizeLimits, Value, layout, padding};

const BUFFER_BYTES: usize = 256 * 1024;
/// A merge can take a key beyond every setting.
const UNLIMITED: SizeLimits = SizeLimits { value_bytes: usize::MAX / 2, collection_bytes: usize::MAX / 2 };

/// The server that will load a file. Redis and Valkey store the expiries of hash fields differently, and their
/// versions pack some stream values differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Target {
    /// Redis up to 8.6
    Redis,
    /// Valkey 9.1 or later
    Valkey,
    /// Redis 8.8 or later
    #[value(name = "redis-8.8")]
    NewerRedis,
    /// Valkey up to 9.0
    #[value(name = "valkey-9.0")]
    OlderValkey,
}

impl Target {
    fn is_valkey(self) -> bool {
        matches!(self, Self::Valkey | Self::OlderValkey)
    }

    fn needs_padding(self) -> bool {
        matches!(self, Self::Redis | Self::OlderValkey)
    }
}

/// An RDB file, while it is being written.
///
/// A server refuses files with a version above its own, so the file states the oldest version that has all
/// its layouts. That is known only at the end, so [`finish`](Self::finish) rewrites the header.
pub struct Writer<F: Write> {
    file: BufWriter<F>,
    target: Target,
    version: u16,
    database: u64,
    /// Whether a stream has a length that only some servers pad.
    depends_on_padding: bool,
}

impl<F: Read + Write + Seek> Writer<F> {
    /// Starts writing to an empty file.
    pub fn new(file: F, target: Target) -> io::Result<Self> {
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
        file.write_all(header(BASIC_VERSION).as_bytes())?;
        Ok(Self { file, target, version: BASIC_VERSION, database: 0, depends_on_padding: false })
    }

    /// Adds a key with the payload of its value. Servers refuse a file that has a key twice.
    pub fn key(&mut self, key: &Key, dumped: &[u8]) -> io::Result<()> {
        let (body, version) = payload::split(dumped).map_err(damaged)?;
        let (&code, value) = body.split_first().ok_or_else(|| damaged(()))?;
        if code == layout::EXPIRING_HASH && self.target.is_valkey() {
            let Value::Collection(_, fields) = payload::decode(dumped, UNLIMITED).map_err(damaged)? else {
                return Err(damaged(()));
            };
            return self.key(key, &payload::valkey_hash(&fields));
        }
        let mut head = Output::default();
        if std::mem::replace(&mut self.database, key.database) != key.database {
            head.bytes(&[DATABASE]);
            head.length(key.database);
        }
        if let Some(at_ms) = key.expires_at_ms {
            head.bytes(&[EXPIRY_MS]);
            head.bytes(&at_ms.to_le_bytes());
        }
        head.bytes(&[code]);
        head.string(&key.name);
        self.version = self.version.max(version);
        self.file.write_all(head.written())?;
        if matches!(code, layout::STREAM | layout::STREAM_WITH_ACTIVE_TIMES)
            && let Some(stripped) = padding::strip_from_stream(value).map_err(damaged)?
        {
            self.depends_on_padding = true;
            if !self.target.needs_padding() {
                return self.file.write_all(&stripped);
            }
        }
        self.file.write_all(value)
    }

    /// Returns the servers that can read the streams so far, unless all can.
    pub fn streams_need(&self) -> Option<&'static str> {
        let servers = if self.target.needs_padding() {
            "a server before Redis 8.8 or Valkey 9.1"
        } else {
            "Redis 8.8, Valkey 9.1 or later"
        };
        self.depends_on_padding.then_some(servers)
    }

    /// Adds the function libraries in a payload of `FUNCTION DUMP`, and returns their sources.
    pub fn libraries(&mut self, dumped: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let sources = payload::decode_libraries(dumped).map_err(damaged)?;
        let (body, version) = payload::split(dumped).map_err(damaged)?;
        if !sources.is_empty() {
            self.version = self.version.max(version);
            self.file.write_all(body)?;
        }
        Ok(sources)
    }

    /// Completes the file, and returns its RDB version.
    pub fn finish(mut self) -> io::Result<u16> {
        self.file.write_all(&[END])?;
        self.file.rewind()?;
        self.file.write_all(header(self.version).as_bytes())?;
        let mut file = self.file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.rewind()?;
        let mut written = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut digest = CRC.digest();
        while let piece @ [_, ..] = written.fill_buf()? {
            digest.update(piece);
            let bytes = piece.len();
            written.consume(bytes);
        }
        written.into_inner().write_all(&digest.finalize().to_le_bytes())?;
        Ok(self.version)
    }
}

/// Returns the first nine bytes of a file.
fn header(version: u16) -> String {
    if version == VALKEY_VERSION { format!("VALKEY{version:03}") } else { format!("REDIS{version:04}") }
}

fn damaged(_: impl Sized) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the node sent a value that is damaged or in an unknown format",
    )
}

#[cfg(feature = "scripts")]
#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;
    use crate::ports::redis::rdb::{About, Reader, Record, StreamHistory, StreamId};

    fn key(database: u64, name: &str, expires_at_ms: Option<u64>) -> Key {
        Key { database, name: name.into(), expires_at_ms }
    }

    /// Writes a file, checks that the same keys are read from it, and returns its metadata.
    fn round_trip(target: Target, sources: &[&[u8]], keys: Vec<(Key, Vec<u8>)>) -> About {
        let mut file = Cursor::new(Vec::new());
        let mut writer = Writer::new(&mut file, target).unwrap();
        assert_eq!(
            writer.libraries(&payload::libraries(sources.iter().copied())).unwrap().len(),
            sources.len()
        );
        for (key, dumped) in &keys {
            writer.key(key, dumped).unwrap();
        }
        let version = writer.finish().unwrap();
        let mut reader = Reader::new(&file.get_ref()[..]).unwrap();
        for (key, dumped) in keys {
            let value = Ok(payload::decode(&dumped, UNLIMITED).unwrap());
            assert_eq!(reader.next_record().unwrap(), Some(Record { key, value }));
        }
        assert_eq!(reader.next_record().unwrap(), None);
        let about = reader.into_metadata();
        assert_eq!((about.rdb_version, about.has_checksum), (version, true));
        about
    }

    #[test]
    fn file_states_the_oldest_version_that_has_its_contents() {
        let plain = || {
            vec![
                (key(0, "a", Some(7)), payload::string(&vec![b'x'; 2 * BUFFER_BYTES])),
                (key(15, "a", None), payload::list(&["b", "c"])),
            ]
        };
        assert_eq!(round_trip(Target::Redis, &[], Vec::new()).rdb_version, 9);
        assert_eq!(round_trip(Target::Valkey, &[], plain()).rdb_version, 9);
        let about = round_trip(Target::Redis, &[b"code"], plain());
        assert_eq!((about.rdb_version, about.libraries), (10, vec![b"code".to_vec()]));
    }

    #[test]
    fn field_expiries_are_written_in_the_format_of_the_target() {
        let hash = payload::hash(&[(&b"a"[..], "1", Some(5_000)), (&b"b"[..], "2", None)]);
        for (target, version) in [(Target::Redis, 12), (Target::Valkey, 80)] {
            let keys = vec![(key(0, "hash", Some(9_000)), hash.clone())];
            assert_eq!(round_trip(target, &[], keys).rdb_version, version);
        }
    }

    #[test]
    fn stream_lengths_are_padded_only_for_older_servers() {
        let value = [b'x'; 16_378];
        let id = StreamId { ms: 1, seq: 1 };
        let history = StreamHistory { last_id: id, max_deleted_id: StreamId::MIN, entries_added: 1 };
        let dumped = payload::stream([(id, vec![&value[..]; 2])].into_iter(), history, &[]);
        for (target, ending) in [
            (Target::Redis, b"x\x00\xFF"),
            (Target::OlderValkey, b"x\x00\xFF"),
            (Target::NewerRedis, b"x\x7F\xFF"),
            (Target::Valkey, b"x\x7F\xFF"),
        ] {
            let mut file = Cursor::new(Vec::new());
            let mut writer = Writer::new(&mut file, target).unwrap();
            writer.key(&key(0, "a", None), &dumped).unwrap();
            writer.finish().unwrap();
            assert_eq!(file.get_ref().windows(3).filter(|bytes| bytes == ending).count(), 2, "{target:?}");
            round_trip(target, &[], vec![(key(0, "a", None), dumped.clone())]);
        }
    }

    #[test]
    fn damaged_payload_is_refused() {
        let mut dumped = payload::string(b"text");
        dumped[2] ^= 1;
        let mut writer = Writer::new(Cursor::new(Vec::new()), Target::Redis).unwrap();
        assert_eq!(writer.key(&key(0, "a", None), &dumped).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
