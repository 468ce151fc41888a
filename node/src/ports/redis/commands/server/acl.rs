//! `ACL`: the users of this node and their permissions.

use ring::rand::{SecureRandom, SystemRandom};

use crate::base::worker;
use crate::ports::redis::acl::{CATEGORIES, DEFAULT_USER, Denial};
use crate::ports::redis::command::CommandTable;
use crate::ports::redis::commands::arguments::{integer, text};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, Reply};
use crate::ports::redis::session::Session;

pub(crate) fn categories(table: &CommandTable, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(asked) = args.get(2).map(text) else {
        reply.bulk_array(CATEGORIES.iter());
        return Ok(());
    };
    let category = CATEGORIES.iter().find(|name| name.eq_ignore_ascii_case(&asked));
    let category = category.ok_or_else(|| CommandError::Other(format!("Unknown category '{asked}'")))?;
    let is_in = |name: &&str| {
        table
            .find_by_full_name(name.as_bytes())
            .is_some_and(|command| command.category_names().any(|name| name[1..] == **category))
    };
    reply.bulk_array(Vec::from_iter(table.names().filter(is_in)).iter());
    Ok(())
}

/// Refuses a change of the users in a cluster. It could not reach a node that is down or starts later, so a revoked
/// user would still get in there.
fn check_sole_node(session: &Session) -> CommandResult {
    if session.engine.members().len() > 1
        || session.engine.configuration().is_none_or(|it| it.members().len() > 1)
    {
        let advice = "the users of a cluster cannot be changed by a command, which would reach only one node: edit the \
            --redis-users-file of every node, which reloads it within 5 s";
        return Err(CommandError::Other(advice.to_owned()));
    }
    Ok(())
}

pub(crate) fn delete_users(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.from(2).any(|name| name == DEFAULT_USER.as_bytes()) {
        return Err(CommandError::Other("The 'default' user cannot be removed".to_owned()));
    }
    check_sole_node(session)?;
    reply.count(args.from(2).filter(|name| session.server.users.remove(name)).count());
    session.refresh_user();
    Ok(())
}

pub(crate) fn generate_password(_: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let bits = args.get(2).map_or(Ok(256), integer)?;
    let digits =
        usize::try_from(bits).ok().filter(|bits| (1..=4096).contains(bits)).map(|bits| bits.div_ceil(4));
    let wrong = "ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096";
    let digits = digits.ok_or_else(|| CommandError::Other(wrong.to_owned()))?;
    let mut bytes = vec![0; digits.div_ceil(2)];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| CommandError::Other("the system's random number generator failed".to_owned()))?;
    reply.bulk(&hex::encode(bytes)[..digits]);
    Ok(())
}

pub(crate) fn get_user(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(user) = session.server.users.get(args.at(2)) else {
        reply.null();
        return Ok(());
    };
    let describe = |rules: [Vec<u8>; 3], reply: &mut Reply<'_>| {
        reply.text_fields(["commands", "keys", "channels"].into_iter().zip(rules));
    };
    reply.map(6);
    reply.field("flags").set(1 + usize::from(user.is_open));
    reply.bulk(if user.is_on { "on" } else { "off" });
    user.is_open.then(|| reply.bulk("nopass"));
    reply.field("passwords").bulk_array(user.passwords.iter().map(|digest| hex::encode(digest.0)));
    describe(user.permissions.describe(), reply);
    reply.field("selectors").array(user.selectors.len());
    for selector in &user.selectors {
        reply.map(3);
        describe(selector.describe(), reply);
    }
    Ok(())
}

pub(crate) fn list(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk_array(session.server.users.lines().iter());
    Ok(())
}

pub(crate) fn load(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    worker::occupy(|| session.server.users.load()).map_err(|error| CommandError::Other(error.to_string()))?;
    session.refresh_user();
    reply.ok();
    Ok(())
}

pub(crate) fn log(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut log = session.server.denials.lock();
    if args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"reset")) {
        log.0.clear();
        reply.ok();
        return Ok(());
    }
    let count = usize::try_from(args.get(2).map_or(Ok(10), integer)?).unwrap_or(0).min(log.0.len());
    reply.array(count);
    for Denial { reason, object, user, client, in_transaction, at_ms, count } in log.0.iter().take(count) {
        reply.map(7);
        reply.field("count").count(*count as usize);
        reply.field("reason").bulk(reason);
        reply.field("context").bulk(if *in_transaction { "multi" } else { "toplevel" });
        reply.field("object").bulk(object);
        reply.field("username").bulk(user);
        reply.field("age-seconds").double(session.engine.now_ms().saturating_sub(*at_ms) as f64 / 1e3);
        reply.field("client-info").bulk(client.trim_end());
    }
    Ok(())
}

pub(crate) fn save(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    worker::occupy(|| session.server.users.save()).map_err(|error| CommandError::Other(error.to_string()))?;
    reply.ok();
    Ok(())
}

pub(crate) fn set_user(session: &mut Session, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    check_sole_node(session)?;
    session.server.users.set(args.at(2), &args.from(3).collect::<Vec<_>>()).map_err(CommandError::Other)?;
    session.refresh_user();
    reply.ok();
    Ok(())
}

pub(crate) fn users(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk_array(session.server.users.all().iter().map(|user| &user.name));
    Ok(())
}

pub(crate) fn who_am_i(session: &mut Session, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(&session.user.name);
    Ok(())
}
