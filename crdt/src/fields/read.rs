//! Looking up, listing and scanning the elements of a collection.

use super::{Field, FieldName, Fields, Member, Payload};

impl<P: Payload> Fields<P> {
    /// Returns the element if it is present and has not expired by `now_ms` (Unix milliseconds).
    pub fn member(&self, name: &[u8], now_ms: u64) -> Option<Member<'_, P>> {
        self.fields.member(name).filter(|member| member.is_live(now_ms))
    }

    /// Returns whether the element is present and has not expired by `now_ms` (Unix milliseconds).
    pub fn contains(&self, name: &[u8], now_ms: u64) -> bool {
        self.member(name, now_ms).is_some()
    }

    /// Iterates over the elements that have not expired by `now_ms`, in unspecified order.
    pub fn members(&self, now_ms: u64) -> impl Iterator<Item = Member<'_, P>> {
        self.fields.members().filter(move |member| member.is_live(now_ms))
    }

    /// Returns the number of positions that [`member_at`](Self::member_at) accepts.
    pub fn places(&self) -> usize {
        self.fields.len()
    }

    /// Returns the element at a position less than [`places`](Self::places), or `None` if that element is
    /// invisible or expired. Any change may move elements; use [`scan`](Self::scan) to visit all of them
    /// incrementally.
    pub fn member_at(&self, place: usize, now_ms: u64) -> Option<Member<'_, P>> {
        self.fields.at(place).filter(|member| member.is_live(now_ms))
    }

    /// Returns the next cursor and the next batch of elements that have not expired by `now_ms`. Every batch
    /// but the last has at least `count` elements. Cursor zero starts and ends a scan, and cursors are less
    /// than 2^52. An element that is present throughout is returned exactly once, even if the scan continues
    /// on another replica.
    pub fn scan(&self, cursor: u64, count: usize, now_ms: u64) -> (u64, Vec<Member<'_, P>>) {
        if cursor == 0 && self.fields.len() <= count {
            // Return a small collection in insertion order, which users expect.
            (0, self.members(now_ms).collect())
        } else {
            self.fields.walk(cursor, count.max(1), now_ms)
        }
    }

    /// Like [`member`](Self::member), at the [cost of references](Self#references).
    pub fn get(&self, name: &[u8], now_ms: u64) -> Option<&Field<P>> {
        self.member(name, now_ms).map(|member| member.lend().1)
    }

    /// Like [`members`](Self::members), at the [cost of references](Self#references).
    pub fn iter(&self, now_ms: u64) -> impl Iterator<Item = (&FieldName, &Field<P>)> {
        self.members(now_ms).map(Member::lend)
    }

    /// Like [`member_at`](Self::member_at), at the [cost of references](Self#references).
    pub fn at(&self, place: usize, now_ms: u64) -> Option<(&FieldName, &Field<P>)> {
        self.member_at(place, now_ms).map(Member::lend)
    }

    /// Like [`scan`](Self::scan), at the [cost of references](Self#references).
    pub fn walk(&self, cursor: u64, count: usize, now_ms: u64) -> (u64, Vec<(&FieldName, &Field<P>)>) {
        let (next, found) = self.scan(cursor, count, now_ms);
        (next, found.into_iter().map(Member::lend).collect())
    }
}
