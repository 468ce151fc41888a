//! Fills in the runtime's part of the node status.

use std::collections::BTreeMap;

use rumour_transport::Peer;
use tokio::time::Instant;

use super::Runtime;
use crate::base::lite::is_lite;
use crate::cluster::gossip::Member;
use crate::replica::report::status::warnings::broken_link;
use crate::replica::report::status::{CertificateStatus, LinkStatus, MemberStatus, SeedStatus, Status};

impl Runtime {
    pub(super) fn report_status(&self, status: &mut Status) {
        status.uptime_s = self.peers.started.elapsed().as_secs_f64();
        let certificate = self.certificate.lock();
        status.certificate =
            certificate.as_ref().map(|expiry| CertificateStatus { expires_ms: expiry.expires_ms });
        drop(certificate);
        status.snapshots = self.snapshots.status();
        status.locks = self.services.locks.status();
        status.routing = self.services.routing.status();
        status.sync.last_s = self.services.sync.last_success().map(|last| last.elapsed().as_secs_f64());
        let mut clocks = BTreeMap::new();
        for clock in self.replica.clock.offs() {
            if clock.node.is_none() {
                status.clock.off_ms = Some(clock.off_ms);
            } else {
                status.clock.peers += 1;
            }
            clocks.insert(clock.node.unwrap_or_else(|| self.me.node.clone()), (clock.off_ms, clock.faulty));
        }
        status.members = self
            .peers
            .members()
            .iter()
            .map(|member| self.member_status(member, clocks.get(&member.node)))
            .collect();
        if self.peers.view.lock().has_broken_link(Instant::now()) {
            status.warnings.push(broken_link());
        }
        status.seeds = self.addresses.seeds.iter().map(|seed| self.seed_status(seed)).collect();
        status.silent_seeds = self.addresses.awaited_seeds();
        let refused = self.transport.stats().refused.by_reason();
        status.refused.extend(refused.into_iter().map(|(reason, count)| (reason.to_owned(), count)));
    }

    fn member_status(&self, member: &Member, clock: Option<&(i64, bool)>) -> MemberStatus {
        let now_ms = self.replica.clock.wall_ms();
        let (share, slots, maintenance_until_ms) = {
            let cluster = self.replica.cluster.lock();
            let slots = cluster.owners().map_or(0, |owners| owners.slots_of(member.incarnation).len());
            (cluster.share(&member.node).cloned(), slots, cluster.maintenance.until_ms(&member.node, now_ms))
        };
        MemberStatus {
            node: member.node.clone(),
            addr: member.addr.to_string(),
            state: member.state,
            incarnation: format!("{:016x}", member.incarnation),
            queued: self.replica.fanout.queued_for(&member.node) as u64,
            clock_off_ms: clock.map(|(off_ms, _)| *off_ms),
            clock_fault: clock.is_some_and(|(_, faulty)| *faulty),
            weight: if is_lite(member.incarnation) {
                Some(0)
            } else {
                share.as_ref().map(|share| share.weight.get())
            },
            zone: share.map_or_default(|share| share.zone),
            slots: slots as u64,
            maintenance_until_ms,
            redis: member.redis.as_ref().map(ToString::to_string),
            link: self.peers.by_name(&member.node).map(|peer| self.link_status(&peer)),
        }
    }

    fn link_status(&self, peer: &Peer) -> LinkStatus {
        let path = peer.path_stats();
        LinkStatus {
            round_trip_us: peer.rtt().as_micros() as u64,
            sent_packets: path.sent_packets,
            lost_packets: path.lost_packets,
            lag_ms: self.replica.fanout.lag_of(peer.node(), Instant::now()).unwrap_or_default().as_millis()
                as u64,
        }
    }

    fn seed_status(&self, seed: &super::seeds::Seed) -> SeedStatus {
        let reached = self.addresses.is_reached(seed, &self.transport);
        let addrs = seed.addrs.lock();
        let troubles = addrs.iter().filter_map(|addr| self.addresses.dial_plan.lock().trouble(*addr));
        let (failures, error) = match troubles.max_by_key(|(failures, _)| *failures) {
            Some((failures, error)) if !reached => (failures, Some(error)),
            _ => (0, seed.error.lock().clone()),
        };
        SeedStatus { seed: seed.text.clone(), reached, failures, error }
    }
}
