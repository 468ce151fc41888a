//! Tags are scoped to a database, and a value that moves to another database keeps its tags.
//!
//! Only hashes of tags are stored, so the hash for one database must be computable from that for another. The *portable* hash is the
//! hash of the name, XORed with a constant for the database (zero for database 0).
//!
//! Version 0.2.0 hashed the database's prefix together with the name, and its values live on in snapshots.
//! Invalidations in databases 1 to 15 therefore also name this *prefixed* hash. Releases up to 0.6.0 stored both
//! hashes with a value. A marker among the hashes says which ones are prefixed. Without the marker, all hashes are
//! prefixed, unless the portable hashes left no room for the marker.

use rumour_crdt::{TAGS_LIMIT, Tags};

use crate::base::database::database_prefix;
use crate::replica::store::invalidations::hash_of;

/// The marker is this value plus one bit for the position of each prefixed hash. It sorts after all real hashes.
const MARKER: u64 = u64::MAX << TAGS_LIMIT;

/// The hashes of one value's tags.
#[derive(Debug, Default)]
pub(crate) struct DatabaseTags {
    portable: Vec<u64>,
    prefixed: Vec<u64>,
}

impl DatabaseTags {
    /// Hashes the tags that a client of `database` names.
    ///
    /// # Errors
    /// [`CacheError::InvalidTags`](crate::CacheError::InvalidTags).
    pub(crate) fn named<'a>(
        database: u8,
        names: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<Self, crate::replica::error::CacheError> {
        let portable =
            crate::engine::tags_of(names.clone())?.iter().map(|hash| hash ^ mask(database)).collect();
        let prefixed = names
            .filter(|_| database != 0)
            .map(|name| hash_of(&crate::base::database::key_in(database, name)));
        let prefixed: std::collections::BTreeSet<u64> = prefixed.collect();
        Ok(Self { portable, prefixed: prefixed.into_iter().collect() })
    }

    /// Reads the sorted hashes of a value in `database`.
    pub(crate) fn decode(database: u8, hashes: &[u64]) -> Self {
        let mut tags = Self::default();
        match hashes.split_last() {
            Some((marker, hashes)) if *marker >= MARKER => {
                for (position, hash) in hashes.iter().enumerate() {
                    let is_prefixed = marker >> position & 1 == 1;
                    if is_prefixed { tags.prefixed.push(*hash) } else { tags.portable.push(*hash) }
                }
            }
            _ if database == 0 || hashes.len() == TAGS_LIMIT => tags.portable.extend(hashes),
            _ => tags.prefixed.extend(hashes),
        }
        tags
    }

    /// Returns the hashes to store with a value in `database`.
    pub(crate) fn encode(self, database: u8) -> Vec<u64> {
        let mut hashes = self.portable;
        if database != 0 && (1..TAGS_LIMIT).contains(&hashes.len()) {
            hashes.push(MARKER);
        }
        hashes
    }

    /// Returns every hash that represents one of the tags.
    pub(crate) fn all(&self) -> impl Iterator<Item = u64> {
        self.portable.iter().chain(&self.prefixed).copied()
    }

    /// Returns one hash per tag.
    pub(crate) fn distinct(&self) -> &[u64] {
        if self.portable.is_empty() { &self.prefixed } else { &self.portable }
    }
}

/// Returns the tags of a value that is copied between two databases. The keys that it depends on stay the same.
pub(in crate::engine) fn rebind(tags: &Tags, from: u8, to: u8) -> Tags {
    let DatabaseTags { portable, .. } = DatabaseTags::decode(from, tags.hashes());
    if from == to || portable.is_empty() {
        return tags.clone();
    }
    let portable = portable.iter().map(|hash| hash ^ mask(from) ^ mask(to)).collect();
    let hashes = DatabaseTags { portable, prefixed: Vec::new() }.encode(to);
    Tags::new(hashes, tags.parents().to_vec()).unwrap_or_else(|| tags.clone()).stale_for(tags.stale_ms())
}

fn mask(database: u8) -> u64 {
    if database == 0 { 0 } else { hash_of(&database_prefix(database)) }
}

#[cfg(all(test, feature = "redis"))]
mod tests {
    use super::*;

    #[test]
    fn tags_that_earlier_releases_stored_are_still_invalidated() {
        let released = hash_of(b"\xffdb\xff\x04news");
        let named = || DatabaseTags::named(4, [&b"news"[..]].into_iter()).unwrap();
        assert!(named().all().any(|hash| hash == released), "0.2.0 stores this hash");
        let portable = named().encode(4)[0];
        assert_eq!(named().encode(4), [portable, MARKER]);
        let mut both = vec![portable, released];
        both.sort_unstable();
        both.push(MARKER | 1 << usize::from(released > portable));
        assert_eq!(DatabaseTags::decode(4, &both).distinct(), [portable], "0.6.0 stores both");
        assert_eq!(DatabaseTags::decode(4, &[released]).distinct(), [released]);
        let in_database_0 = DatabaseTags::named(0, [&b"news"[..]].into_iter()).unwrap();
        assert_eq!(in_database_0.encode(0), [hash_of(b"news")]);
    }
}
