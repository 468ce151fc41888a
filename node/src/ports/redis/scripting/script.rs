//! The source of a script, its SHA-1 and the flags on its first line.

use bytes::Bytes;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The source of a script and its name.
#[derive(Debug, Clone)]
pub(crate) struct Script {
    /// The SHA-1 of the source in lower-case hexadecimal digits.
    pub(crate) sha: [u8; 40],
    pub(crate) source: Bytes,
}

/// The flags that a script declares on a first line such as `#!lua flags=no-writes`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Flags {
    /// Whether the script has such a line.
    pub(crate) declared: bool,
    pub(crate) no_writes: bool,
    pub(crate) allow_oom: bool,
}

impl Script {
    pub(crate) fn new(source: Bytes) -> Self {
        Self { sha: sha1_hex(&source), source }
    }

    /// Returns the Lua code. It includes the end of the `#!` line, so that line numbers stay the same.
    pub(super) fn body(&self) -> &[u8] {
        if self.source.starts_with(b"#!") {
            &self.source[memchr::memchr(b'\n', &self.source).unwrap_or(0)..]
        } else {
            &self.source
        }
    }
}

impl Flags {
    /// Reads the flags of a script. An error text includes its code.
    pub(crate) fn of(source: &[u8]) -> Result<Self, String> {
        if !source.starts_with(b"#!") {
            return Ok(Self::default());
        }
        let end = memchr::memchr(b'\n', source).ok_or("ERR Invalid script shebang")?;
        let line = String::from_utf8_lossy(&source[..end]);
        let mut words = line.split_ascii_whitespace();
        if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
            return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
        }
        let mut flags = Self { declared: true, ..Self::default() };
        for word in words {
            let Some(names) = word.strip_prefix("flags=") else {
                return Err(format!("ERR Unknown lua shebang option: {word}"));
            };
            for name in names.split(',').filter(|_| !names.is_empty()) {
                match name {
                    "no-writes" => flags.no_writes = true,
                    "allow-oom" => flags.allow_oom = true,
                    "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                    _ => return Err(format!("ERR Unexpected flag in script shebang: {name}")),
                }
            }
        }
        Ok(flags)
    }
}

pub(super) fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    let mut digits = [0; 40];
    hex::encode_to_slice(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes), &mut digits).expect("SHA-1 has 20 bytes");
    digits
}
