//! `SENTINEL` and `ROLE`, by which clients find a node and check it.

use crate::cluster::membership::MemberState;
use crate::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::redis::server_state::Master;
use crate::redis::session::Session;

pub(crate) fn role(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if session.is_sentinel {
        reply.array(2);
        reply.bulk("sentinel");
        reply.array(1);
        reply.bulk(session.server.sentinel.name.as_str());
    } else {
        // Every node accepts writes. There is no replication offset, and no node is another's replica.
        reply.array(3);
        reply.bulk("master");
        reply.integer(0);
        reply.array(0);
    }
    Ok(())
}

pub(crate) fn master_addr(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if check_name(session, args).is_err() {
        reply.null_array();
        return Ok(());
    }
    reply_with_master(session, |master, _, reply| match master.addr.as_ref().filter(|_| master.is_up) {
        Some(addr) => reply.bulk_array([addr.host(), addr.port().to_string().as_str()].into_iter()),
        None => reply.null_array(),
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

/// Lists no replicas. The other nodes report the role of a master, for which clients would refuse them.
pub(crate) fn replicas(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    reply.array(0);
    Ok(())
}

pub(crate) fn sentinels(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_name(session, args)?;
    let others = session.engine.other_sentinels();
    reply.array(others.len());
    for (member, addr) in &others {
        let flags = match member.state {
            MemberState::Healthy | MemberState::Joining => "sentinel",
            _ => "s_down,sentinel,disconnected",
        };
        write_record(member.node.as_str(), addr.host(), addr.port(), &[("flags", flags)], reply);
    }
    Ok(())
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
            let master = session.server.sentinel.responding_master(&session.server.engine);
            let master = session.client.closed.run_until_cancelled(master).await;
            match master {
                Some(master) => write(&master, session, reply),
                // A closed connection sends the client to the next Sentinel at once.
                None => session.closing = true,
            }
            Ok(())
        })
    });
}

/// Returns the host and the port of the master. Until there has been one, this node stands in for it.
pub(crate) fn address_of(master: &Master, session: &Session) -> (String, u16) {
    let own = || (session.client.local().ip().to_string(), session.server.local_addr.port());
    master.addr.as_ref().map_or_else(own, |addr| (addr.host().to_owned(), addr.port()))
}

fn write_master(master: &Master, session: &Session, reply: &mut Reply<'_>) {
    let (host, port) = address_of(master, session);
    let others = session.engine.other_sentinels().len().to_string();
    let flags = if master.is_up { "master" } else { "s_down,master" };
    let fields = [("flags", flags), ("num-slaves", "0"), ("num-other-sentinels", others.as_str())];
    write_record(session.server.sentinel.name.as_str(), host.as_str(), port, &fields, reply);
}

fn write_record(name: &str, host: &str, port: u16, fields: &[(&str, &str)], reply: &mut Reply<'_>) {
    let port = port.to_string();
    let head = [("name", name), ("ip", host), ("port", port.as_str())];
    reply.map(head.len() + fields.len());
    for (field, value) in head.iter().chain(fields) {
        reply.bulk(field);
        reply.bulk(value);
    }
}
