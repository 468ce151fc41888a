//! Redis-style numbered databases. Keys of database 0 are stored unchanged; keys of other databases get a
//! prefix that clients never see.

use std::borrow::Cow;

/// The number of databases that clients can select.
pub(crate) const DATABASES: u8 = 16;
/// An extra database, which clients cannot select, for writes that wait to be sent to sources.
pub(crate) const JOURNAL: u8 = DATABASES;
/// A placeholder for a database number that does not exist.
pub(crate) const NO_DATABASE: u8 = u8::MAX;
/// The key prefix of every database except 0. No text key starts with it, because its first byte is invalid
/// in UTF-8.
pub(crate) const RESERVED: &[u8] = b"\xffdb\xff";

/// Returns the database that a key belongs to.
#[inline]
pub(crate) fn database_of(key: &[u8]) -> u8 {
    match key.strip_prefix(RESERVED) {
        Some([database @ 1..=JOURNAL, ..]) => *database,
        _ => 0,
    }
}

/// Returns the key prefix of a database.
pub(crate) fn database_prefix(database: u8) -> Vec<u8> {
    if database == 0 { Vec::new() } else { [RESERVED, &[database]].concat() }
}

/// Returns the stored key for `name` in `database`.
pub(crate) fn key_in(database: u8, name: &[u8]) -> Cow<'_, [u8]> {
    if database == 0 { name.into() } else { [&database_prefix(database), name].concat().into() }
}

/// Returns a key without its database prefix, as clients see it.
pub(crate) fn name_of(key: &[u8]) -> &[u8] {
    if database_of(key) == 0 { key } else { &key[RESERVED.len() + 1..] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_round_trips_database_and_name() {
        for database in 0..DATABASES {
            for name in [&b""[..], b"k", b"{tag}k", b"\xff"] {
                let key = key_in(database, name);
                assert_eq!((database_of(&key), name_of(&key)), (database, name));
                assert!(key.starts_with(&database_prefix(database)));
            }
        }
        assert_eq!([&b"\xffdb\xff"[..], b"\xffdb\xff\x00", b"\xffdb\xff\x11k"].map(database_of), [0; 3]);
    }
}
