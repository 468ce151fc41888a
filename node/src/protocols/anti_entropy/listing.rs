//! Compares all keys of some slots one by one. Used when most of the keys differ.

use rumour_crdt::reconcile::Position;

use super::exchange::Exchange;
use super::messages::SyncReply;
use super::{OUT_OF_ORDER, SyncRequest};
use crate::cluster::slot::SLOTS;
use crate::cluster::slot_set::SlotSet;
use crate::replica::Replica;
use crate::replica::store::compare_versions;

/// The state of a key listing.
pub(super) struct Listing {
    slots: SlotSet,
    /// The start of the next page, unless that is requested or the listing has ended.
    next: Option<Position>,
    /// The start of the page that is requested.
    asked: Option<Position>,
}

impl Listing {
    pub(super) fn new(slots: SlotSet) -> Self {
        let next = slots.iter().next().map(|slot| Position { slot, hash: 0 });
        Self { slots, next, asked: None }
    }

    /// Returns whether more keys remain to be listed.
    pub(super) fn goes_on(&self) -> bool {
        self.asked.is_some() || self.next.is_some()
    }

    /// Returns the next request, or `None` if one is in flight or all slots have been listed.
    pub(super) fn request(&mut self) -> Option<SyncRequest> {
        let from = *self.asked.insert(self.next.take()?);
        Some(SyncRequest::Versions { slots: self.slots.clone(), from })
    }

    /// Compares the peer's sorted listing with the local one, and queues the differences in `exchange`.
    pub(super) fn reply(
        &mut self,
        replica: &Replica,
        reply: SyncReply,
        exchange: &mut Exchange,
    ) -> Result<(), &'static str> {
        let SyncReply::Versions { items: theirs, next } = reply else { return Err(OUT_OF_ORDER) };
        let from = self.asked.take().ok_or(OUT_OF_ORDER)?;
        if theirs.iter().any(|item| usize::from(item.at.slot) >= SLOTS) {
            return Err("the message names slots that do not exist");
        }
        if !theirs.is_sorted() || next.is_some_and(|next| next <= from) {
            return Err("the listing is out of order");
        }
        // Visit only the slots that the reply covers. With many keys, these are a few of those requested.
        let reached = self.slots.iter().take_while(|slot| next.is_none_or(|next| *slot <= next.slot));
        let listings: [&mut dyn Iterator<Item = _>; 2] = [
            &mut replica.store.versions(reached, from, replica.clock.due_ms()),
            &mut theirs.into_iter().filter(|item| item.at >= from),
        ];
        for (at, versions) in compare_versions(listings, next) {
            match (versions[0], versions[1]) {
                (ours, theirs) if ours == theirs => {}
                (None, _) => exchange.handle_absent(replica, at),
                (Some(_), None) if exchange.may_lack(replica, at) => {}
                (Some(_), theirs) => {
                    // The local entry may have just been evicted.
                    if !exchange.give(replica, at) && theirs.is_some() {
                        exchange.want(at);
                    }
                }
            }
        }
        self.next = next;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rumour_crdt::ActorId;

    use super::*;
    use crate::cluster::slot::slot_of;
    use crate::engine::testing::engines;
    use crate::replica::store::VersionItem;

    #[test]
    fn each_page_compares_only_the_keys_that_it_covers() {
        let ([here, there], slot) = (engines(), slot_of(b"{tag}"));
        (0..6).for_each(|key| here.engine().set_plain(format!("{{tag}}{key}"), "value"));
        let mine = Vec::from_iter(here.store.slot_versions(slot, 0, here.clock.due_ms()));
        for differs in [false, true] {
            let actor = ActorId::new(there.incarnation);
            let (mut listing, mut exchange) =
                (Listing::new(SlotSet::from_iter([slot])), Exchange::new(there.node.clone(), actor, false));
            let theirs =
                |item: &VersionItem| VersionItem { at: item.at, version: item.version ^ u64::from(differs) };
            for end in [2, 4, 6] {
                assert!(listing.goes_on() && listing.request().is_some() && listing.request().is_none());
                let (items, next) =
                    (mine[end - 2..end].iter().map(theirs).collect(), mine.get(end).map(|item| item.at));
                assert_eq!(listing.reply(&here, SyncReply::Versions { items, next }, &mut exchange), Ok(()));
                assert_eq!(exchange.waiting(), if differs { end } else { 0 });
            }
            assert!(!listing.goes_on());
        }
    }
}
