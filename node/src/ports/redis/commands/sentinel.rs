//! `SENTINEL`, by which clients find a node, and operators check the quorum and move the primary.

use rumour_transport::NodeId;

use crate::cluster::gossip::{Member, MemberState};
use crate::ports::redis::commands::arguments::final_flag;
use crate::ports::redis::commands::cluster::topology::id_of;
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::server_state::cluster_view::{majority_size, other_sentinels};
use crate::ports::redis::server_state::{ListedReplica, Master};
use crate::ports::redis::session::Session;
use crate::protocols::routing::MoveError;

pub(crate) fn master_addr(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if check_name(session, args).is_err() {
        reply.null_array();
        return Ok(());
    }
    reply_with_master(session, |master, _, reply| match master.addr().filter(|_| master.is_up) {
        Some(addr) => reply.bulk_array([addr.host(), addr.port().to_string().as_str()].into_iter()),
        // A null would mean that the name is unknown, and an outdated address would keep the client at this node.
        None => reply.error("NOQUORUM This node reaches no majority with a primary; ask another Sentinel"),
    });
    Ok(())
}

pub(crate) fn master(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    reply_with_master(session, write_master);
    Ok(())
}

pub(crate) fn masters(session: &mut Session, _: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    reply_with_master(session, |master, session, reply| {
        reply.array(1);
        write_master(master, session, reply);
    });
    Ok(())
}

pub(crate) fn replicas(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    session.defer(|session, reply| {
        Box::pin(async move {
            let engine = &session.server.engine;
            let shared = engine.services().clients.share_replica_lookup(session.client.peer.ip());
            let (master, ()) = tokio::join!(session.server.sentinel.living_master(engine), shared);
            write_replicas(&master, session, reply);
            Ok(())
        })
    });
    Ok(())
}

pub(crate) fn sentinels(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    let others = other_sentinels(&session.engine);
    reply.array(others.len());
    for (member, addr) in &others {
        let flags = if is_alive(member) { "sentinel" } else { "s_down,sentinel,disconnected" };
        let id = run_id(&member.node, member.incarnation);
        let fields = [("runid", id.as_str()), ("flags", flags)];
        write_record(member.node.as_str(), addr.host(), addr.port(), &fields, reply);
    }
    Ok(())
}

pub(crate) fn my_id(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(run_id(session.engine.node(), session.engine.incarnation()));
    Ok(())
}

pub(crate) fn check_quorum(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    let usable = 1 + other_sentinels(&session.engine).iter().filter(|(member, _)| is_alive(member)).count();
    if session.engine.check_majority().is_ok() {
        reply.simple(&format!("OK {usable} usable Sentinels. This node reaches a majority of the members"));
    } else {
        reply.error(&format!(
            "NOQUORUM {usable} usable Sentinels. This node reaches no majority; see rumour members"
        ));
    }
    Ok(())
}

/// Handles `SENTINEL FAILOVER`. Every move is coordinated, so Valkey's option for that changes nothing.
pub(crate) fn failover(session: &mut Session, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    final_flag(args, 3, b"coordinated")?;
    session.defer(|session, reply| {
        Box::pin(async move {
            match session.server.engine.routing().move_primary().await {
                Ok(()) => reply.ok(),
                Err(error @ MoveError::InProgress) => reply.error(&format!("INPROG {error}")),
                Err(error @ MoveError::NoCandidate) => reply.error(&format!("NOGOODSLAVE {error}")),
                Err(error) => return Err(CommandError::Other(error.to_string())),
            }
            Ok(())
        })
    });
    Ok(())
}

/// Returns an identifier that changes with each start of a node.
pub(crate) fn run_id(node: &NodeId, incarnation: u64) -> String {
    id_of(&format!("run {incarnation}"), node)
}

fn is_alive(member: &Member) -> bool {
    matches!(member.state, MemberState::Healthy | MemberState::Joining)
}

fn check_name(session: &Session, args: Args<'_>) -> CommandResult {
    if args.at(2) == session.server.sentinel.name.as_str().as_bytes() {
        Ok(())
    } else {
        Err(CommandError::Other("No such master with that name".to_owned()))
    }
}

fn reply_with_master(session: &mut Session, write: fn(&Master, &Session, &mut Reply<'_>)) {
    session.defer(move |session, reply| {
        Box::pin(async move {
            let master = session.server.sentinel.living_master(&session.server.engine).await;
            write(&master, session, reply);
            Ok(())
        })
    });
}

/// Returns the host and the port of the master. Until there has been one, this node stands in for it.
pub(crate) fn address_of(master: &Master, session: &Session) -> (String, u16) {
    let own = || (session.client.local().ip().to_string(), session.server.local_addr.port());
    master.addr().map_or_else(own, |addr| (addr.host().to_owned(), addr.port()))
}

fn write_master(master: &Master, session: &Session, reply: &mut Reply<'_>) {
    let (host, port) = address_of(master, session);
    let others = other_sentinels(&session.engine).len().to_string();
    let replicas = master.replicas(&session.engine).len().to_string();
    let quorum = majority_size(&session.engine).to_string();
    let id =
        master.member.as_ref().map_or_else(String::new, |member| run_id(&member.node, member.incarnation));
    let fields = [
        ("runid", id.as_str()),
        ("flags", if master.is_up { "master" } else { "s_down,master" }),
        ("role-reported", "master"),
        ("num-slaves", replicas.as_str()),
        ("num-other-sentinels", others.as_str()),
        ("quorum", quorum.as_str()),
    ];
    write_record(session.server.sentinel.name.as_str(), host.as_str(), port, &fields, reply);
}

fn write_replicas(master: &Master, session: &Session, reply: &mut Reply<'_>) {
    let (host, port) = address_of(master, session);
    let port = port.to_string();
    let replicas = master.replicas(&session.engine);
    reply.array(replicas.len());
    for ListedReplica { member, addr, is_up } in replicas {
        let id = run_id(&member.node, member.incarnation);
        let fields = [
            ("runid", id.as_str()),
            ("flags", if is_up { "slave" } else { "s_down,slave,disconnected" }),
            ("role-reported", "slave"),
            ("master-link-status", if is_up { "ok" } else { "err" }),
            ("master-host", host.as_str()),
            ("master-port", port.as_str()),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
        ];
        write_record(&addr.to_string(), addr.host(), addr.port(), &fields, reply);
    }
}

/// Writes a record. Some libraries read it by position, so `fields` must begin with `runid` and `flags`.
fn write_record(name: &str, host: &str, port: u16, fields: &[(&str, &str)], reply: &mut Reply<'_>) {
    let port = port.to_string();
    let head = [("name", name), ("ip", host), ("port", port.as_str())];
    reply.map(head.len() + fields.len());
    reply.text_fields(head.iter().chain(fields).copied());
}
