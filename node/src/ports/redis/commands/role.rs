//! The role that a node reports in `ROLE` and `INFO`.
//!
//! A follower accepts writes, but some libraries refuse to send them to a replica, while others refuse to read from
//! a listed replica that reports a master. A follower therefore reports a replica only where one may be expected.

use crate::ports::redis::commands::sentinel::address_of;
use crate::ports::redis::protocol::{Args, CommandResult, Reply};
use crate::ports::redis::server_state::ListedReplica;
use crate::ports::redis::server_state::cluster_view::{is_in_minority, wants_majority};
use crate::ports::redis::session::Session;

pub(crate) enum Role {
    Master { replicas: Vec<ListedReplica> },
    Replica { host: String, port: u16, is_linked: bool },
}

impl Role {
    pub(crate) fn of(session: &Session, may_expect_replica: bool) -> Self {
        let engine = &session.engine;
        let master = session.server.sentinel.master(engine);
        let is_follower = master.member.as_ref().is_some_and(|member| member.node != *engine.node());
        let is_unavailable = is_in_minority(engine) || (wants_majority(engine) && !engine.is_serving());
        let reports_replica = is_unavailable || (is_follower && may_expect_replica);
        if reports_replica && !remembers_role(session) {
            let (host, port) = address_of(&master, session);
            return Self::Replica { host, port, is_linked: !is_unavailable };
        }
        let mut replicas = if is_follower { Vec::new() } else { master.replicas(engine) };
        replicas.retain(|replica| replica.is_up);
        Self::Master { replicas }
    }
}

/// Returns whether the client is `StackExchange.Redis`, which would refuse to write until its next periodic check.
fn remembers_role(session: &Session) -> bool {
    session.client.update(|details| details.library.starts_with("SE.Redis"))
}

/// Returns whether the client checks the role in a plain `INFO`.
pub(crate) fn checks_role_by_info(session: &Session) -> bool {
    !session.is_sentinel && session.client.update(|details| details.library.starts_with("ioredis"))
}

/// Writes a reply that shows the role, but waits for the successor while the master is gone. The Sentinel port then
/// names a stand-in, and clients fail or back off if that node reports a replica.
pub(crate) fn reply_once_decided(
    session: &mut Session,
    reply: &mut Reply<'_>,
    write: fn(&Session, &mut Reply<'_>),
) {
    if session.in_transaction || !matches!(Role::of(session, true), Role::Replica { is_linked: true, .. }) {
        return write(session, reply);
    }
    session.defer(move |session, reply| {
        Box::pin(async move {
            let elected = session.server.sentinel.await_successor(&session.server.engine);
            session.client.closed.run_until_cancelled(elected).await;
            write(session, reply);
            Ok(())
        })
    });
}

/// Handles `ROLE`. There are no replication offsets, so all are 0.
pub(crate) fn role(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if session.is_sentinel {
        reply.array(2);
        reply.bulk("sentinel");
        reply.array(1);
        reply.bulk(session.server.sentinel.name.as_str());
    } else if session.engine.services().clients.expects_replica(session.client.peer.ip()) {
        reply_once_decided(session, reply, |session, reply| write_role(Role::of(session, true), reply));
    } else {
        write_role(Role::of(session, false), reply);
    }
    Ok(())
}

fn write_role(role: Role, reply: &mut Reply<'_>) {
    match role {
        Role::Master { replicas } => {
            reply.array(3);
            reply.bulk("master");
            reply.integer(0);
            reply.array(replicas.len());
            for ListedReplica { addr, .. } in &replicas {
                reply.bulk_array([addr.host(), addr.port().to_string().as_str(), "0"].into_iter());
            }
        }
        Role::Replica { host, port, is_linked } => {
            reply.array(5);
            reply.bulk("slave");
            reply.bulk(host);
            reply.integer(port.into());
            reply.bulk(if is_linked { "connected" } else { "connect" });
            reply.integer(0);
        }
    }
}
