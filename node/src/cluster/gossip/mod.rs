//! Membership: each node's own view of its peers, built from gossip and connection events.
//!
//! [`MembershipView`] decides the state of each peer, [`Joining`] decides when a starting node may serve, and
//! [`DialPlan`] schedules connection attempts. `scuttlebutt` runs chitchat over the node's own connections.

mod dial;
mod joining;
mod redis_addr;
mod scuttlebutt;
mod seed_wait;
mod view;

pub(crate) use dial::DialPlan;
pub(crate) use joining::Joining;
pub use redis_addr::{InvalidRedisAddr, RedisAddr};
#[cfg(test)]
pub(crate) use scuttlebutt::encode_syn;
pub(crate) use scuttlebutt::{
    GossipTransport, SendGossip, digest_bytes, facts, gossip_config, publish_addrs, read_members,
};
pub(crate) use seed_wait::{SeedWait, SilentNode, WaitState};
pub use view::{Member, MemberState};
pub(crate) use view::{MembershipView, Reported, ViewEvent};
