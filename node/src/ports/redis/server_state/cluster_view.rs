//! The members and the slots as Redis clients may see them, and this node's place among them.

use std::sync::Arc;

use crate::base::lite::is_lite;
use crate::base::partition::Partition;
use crate::base::route::Route;
use crate::cluster::gossip::{Member, RedisAddr};
use crate::cluster::placement::OwnedRange;
use crate::cluster::slot::SLOTS;
use crate::engine::Engine;
use crate::replica::error::CacheError;

/// Returns the other members that have a Sentinel port which this node's clients can reach, with its address.
pub(crate) fn other_sentinels(engine: &Engine) -> Vec<(Member, RedisAddr)> {
    let members = advertised_members(engine);
    let Some(me) = members.iter().find(|member| member.node == *engine.node()) else { return Vec::new() };
    let view = engine.services().peers.view.lock();
    let with_addr = |member: &Member| {
        let addr =
            view.sentinel(&member.node).filter(|addr| !addr.is_local() || me.shares_machine_with(member))?;
        Some((member.clone(), addr.clone()))
    };
    members.iter().filter_map(with_addr).collect()
}

/// Returns the members that Redis clients may discover. Other lite nodes are omitted, because they come and go.
pub(crate) fn advertised_members(engine: &Engine) -> Vec<Member> {
    let mut members = engine.members();
    members.retain(|member| !is_lite(member.incarnation) || member.node == *engine.node());
    members
}

/// Returns whether this node has stopped serving for good.
pub(crate) fn is_stopping(engine: &Engine) -> bool {
    matches!(engine.check_serving(), Err(CacheError::Closed))
}

/// Returns whether this node stops answering routed commands while it has no majority.
pub(crate) fn wants_majority(engine: &Engine) -> bool {
    engine.replica().partition == Partition::Majority
}

/// Returns how many members form a majority.
pub(crate) fn majority_size(engine: &Engine) -> usize {
    engine.replica().cluster.lock().voters().members.len() / 2 + 1
}

/// Returns whether this node cannot answer routed commands, because it reaches no majority with a primary.
pub(crate) fn is_in_minority(engine: &Engine) -> bool {
    let routing = engine.routing();
    routing.needs_majority() && (!routing.has_majority() || routing.outage().is_some())
}

/// Like [`slots`](Engine::slots), without this node's own state.
pub(crate) fn owned_ranges(engine: &Engine) -> Arc<[OwnedRange]> {
    let owners = engine.replica().cluster.lock().owners().cloned();
    match owners {
        Some(owners) => owners.ranges(),
        None => Arc::from([OwnedRange { first: 0, last: SLOTS as u16 - 1, owners: Vec::new() }]),
    }
}

/// Returns whether the node or any namespace routes commands.
#[inline]
pub(crate) fn routes_by_default(engine: &Engine) -> bool {
    engine.replica().route != Route::Local || engine.replica().namespaces.now().routes_any()
}
