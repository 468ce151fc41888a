//! A streaming reader of RDB files.

use std::io::BufRead;

use super::input::Input;
use super::layout::{Dialect, KEY_METADATA, Layout, Templates};
use super::packed::number;
use super::{Error, Unsupported, Value, skip};
use crate::engine::KEY_BYTES_LIMIT;

/// The RDB version of Redis 2.6. Older files contain zipmaps, which later servers convert on load.
const VERSION_MIN: u16 = 6;
const AUX_BYTES_LIMIT: usize = 32;
/// The number of hexadecimal digits that `redis-cli --rdb -` appends to the file.
pub(super) const END_MARK_BYTES: usize = 40;

/// The size of all function libraries that are read, which is more than a node accepts.
pub(super) const LIBRARY_BYTES_LIMIT: usize = 8 * 1024 * 1024;

const HASH_TEMPLATE: u8 = 242;
const VALKEY_SLOT_IMPORT: u8 = 243;
const SLOT_INFO: u8 = 244;
pub(super) const FUNCTION_LIBRARY: u8 = 245;
const MODULE_AUX: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX: u8 = 250;
const TABLE_SIZES: u8 = 251;
pub(super) const EXPIRY_MS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

/// A key from a file, with its value.
#[derive(Debug, PartialEq)]
pub struct Record {
    /// The key.
    pub key: Key,
    /// The value, or the reason why a node cannot store it.
    pub value: Result<Value, Unsupported>,
}

/// The name, database and expiry of a key.
#[derive(Debug, PartialEq)]
pub struct Key {
    /// The index of the database.
    pub database: u64,
    /// The key name, truncated if it exceeds the size limit.
    pub name: Vec<u8>,
    /// The expiry, in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
}

/// The file's metadata. It is complete once all keys have been read.
#[derive(Debug, Default, serde::Serialize)]
pub struct About {
    /// The version of the format.
    pub rdb_version: u16,
    /// The name and version of the server that wrote the file, escaped for display.
    pub server: Option<String>,
    /// Whether the server computed a checksum.
    pub has_checksum: bool,
    /// The number of function libraries.
    pub function_libraries: u64,
    /// Their sources, without those that exceed the size limit.
    #[serde(skip)]
    pub libraries: Vec<Vec<u8>>,
}

/// Reads the keys of an RDB file one at a time.
pub struct Reader<R> {
    input: Input<R>,
    dialect: Dialect,
    database: u64,
    templates: Templates,
    about: About,
    library_bytes: usize,
}

impl<R: BufRead> Reader<R> {
    /// Reads the header of a file.
    pub fn new(source: R) -> Result<Self, Error> {
        let mut input = Input::new(source);
        let head = input.at_most(9)?;
        let (dialect, digits) = match (head.strip_prefix(b"REDIS"), head.strip_prefix(b"VALKEY")) {
            (Some(digits @ [_, _, _, _]), _) => (Dialect::Redis, digits),
            (_, Some(digits @ [_, _, _])) => (Dialect::Valkey, digits),
            _ if head.is_empty() => return Err(Error::CutOff),
            _ => return Err(Error::NoRdb),
        };
        let rdb_version = number(digits).map_err(|_| Error::NoRdb)?;
        if rdb_version < VERSION_MIN {
            return Err(Error::TooOld(rdb_version));
        }
        let about = About { rdb_version, ..About::default() };
        Ok(Self { input, dialect, database: 0, templates: Templates::default(), about, library_bytes: 0 })
    }

    /// Replaces the default limits, above which a value is skipped.
    pub fn set_limits(&mut self, limits: super::SizeLimits) {
        self.input.limits = limits;
    }

    /// Returns the next key. The checksum is verified only at the end, so earlier keys are known to be intact
    /// only once this returns `None`.
    pub fn next_record(&mut self) -> Result<Option<Record>, Error> {
        let mut expires_at_ms = None;
        loop {
            let input = &mut self.input;
            match (input.byte()?, self.dialect) {
                (END, _) => return self.end().map(|()| None),
                (DATABASE, _) => self.database = input.length()?,
                (EXPIRY_MS, _) => expires_at_ms = input.time_ms()?,
                (EXPIRY_SECONDS, _) => {
                    expires_at_ms = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1000);
                }
                (AUX, _) => self.aux()?,
                (TABLE_SIZES, _) => input.skip_lengths(2)?,
                (SLOT_INFO, _) => input.skip_lengths(3)?,
                (IDLE_TIME, _) => input.skip_lengths(1)?,
                (FREQUENCY, _) => input.skip(1)?,
                (MODULE_AUX, _) => skip::module(input)?,
                (FUNCTION_LIBRARY, _) => self.library()?,
                (KEY_METADATA, Dialect::Redis) => skip::key_metadata(input)?,
                (HASH_TEMPLATE, Dialect::Redis) => self.templates.read(input)?,
                (VALKEY_SLOT_IMPORT, Dialect::Valkey) => return Err(Error::SlotsMoving),
                (code, dialect) => {
                    let layout = Layout::of(code, dialect)?;
                    let name = input.string(KEY_BYTES_LIMIT)?;
                    let value = layout.read(input, &self.templates)?;
                    let key = Key { database: self.database, name, expires_at_ms };
                    return Ok(Some(Record { key, value }));
                }
            }
        }
    }

    /// Returns the number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    /// Returns the file's metadata.
    pub fn into_metadata(self) -> About {
        self.about
    }

    fn aux(&mut self) -> Result<(), Error> {
        let name = self.input.string(AUX_BYTES_LIMIT)?;
        let value = self.input.string(AUX_BYTES_LIMIT)?;
        let server = match name.as_slice() {
            b"valkey-ver" => "Valkey",
            b"redis-ver" if self.about.server.is_none() => "Redis",
            _ => return Ok(()),
        };
        self.about.server = Some(format!("{server} {}", value.escape_ascii()));
        Ok(())
    }

    fn library(&mut self) -> Result<(), Error> {
        let source = self.input.string(LIBRARY_BYTES_LIMIT)?;
        self.about.function_libraries += 1;
        let bytes = self.library_bytes + source.len() + size_of::<Vec<u8>>();
        if bytes <= LIBRARY_BYTES_LIMIT {
            self.library_bytes = bytes;
            self.about.libraries.push(source);
        }
        Ok(())
    }

    fn end(&mut self) -> Result<(), Error> {
        let computed = self.input.checksum();
        let stated = u64::from_le_bytes(self.input.array()?);
        self.about.has_checksum = stated != 0;
        if self.about.has_checksum && stated != computed {
            return Err(Error::Damaged("its checksum is wrong"));
        }
        let rest = self.input.at_most(END_MARK_BYTES as u64 + 1)?;
        let is_mark = rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
        if rest.is_empty() || is_mark { Ok(()) } else { Err(Error::Appended) }
    }
}
