//! Databases as Redis has them. A key of database 0 is as clients write it, and that of another one has a beginning which they never see.

#[cfg(feature = "redis")]
use std::borrow::Cow;

/// How many there are.
pub(crate) const DATABASES: u8 = 16;
/// One more that no client can select: it has what is on its way to sources.
pub(crate) const JOURNAL: u8 = DATABASES;
/// Stands for one that does not exist.
#[cfg(feature = "redis")]
pub(crate) const NO_DATABASE: u8 = u8::MAX;
/// How the keys of all databases but 0 begin. No text does, for the first byte is not one of UTF-8.
pub(crate) const RESERVED: &[u8] = b"\xffdb\xff";

/// The database that a key is in.
#[inline]
pub(crate) fn database_of(key: &[u8]) -> u8 {
    match key.strip_prefix(RESERVED) {
        Some([database @ 1..=JOURNAL, ..]) => *database,
        _ => 0,
    }
}

/// How the keys of a database begin.
pub(crate) fn beginning_of(database: u8) -> Vec<u8> {
    if database == 0 { Vec::new() } else { [RESERVED, &[database]].concat() }
}

/// A name in a database as a key.
#[cfg(feature = "redis")]
pub(crate) fn key_in(database: u8, name: &[u8]) -> Cow<'_, [u8]> {
    if database == 0 { name.into() } else { [&beginning_of(database), name].concat().into() }
}

/// A key as the clients of its database write it.
pub(crate) fn name_of(key: &[u8]) -> &[u8] {
    if database_of(key) == 0 { key } else { &key[RESERVED.len() + 1..] }
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;

    #[test]
    fn a_key_tells_its_database_and_its_name() {
        for database in 0..DATABASES {
            for name in [&b""[..], b"k", b"{tag}k", b"\xff"] {
                let key = key_in(database, name);
                assert_eq!((database_of(&key), name_of(&key)), (database, name));
                assert!(key.starts_with(&beginning_of(database)));
            }
        }
        assert_eq!([&b"\xffdb\xff"[..], b"\xffdb\xff\x00", b"\xffdb\xff\x11k"].map(database_of), [0; 3]);
    }
}
