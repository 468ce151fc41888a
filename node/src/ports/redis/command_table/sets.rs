//! Commands about sets.

use super::common::{UNORDERED, UNSTABLE, one_key};
use super::cost;
use crate::ports::redis::command::category::SET;
use crate::ports::redis::command::flag::{DENYOOM, FAST, MOVABLE_KEYS, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys};
use crate::ports::redis::commands::sets::union_inter_diff::Operation;
use crate::ports::redis::commands::sets::{add, members, pop, random, scan, union_inter_diff};
use crate::ports::redis::commands::short_requests::{
    counts_few, intersects_few, picks_few, replaces_few, scans_few, subtracts_from_few,
};

const GROUP: &str = "set";

pub(super) static COMMANDS: &[Command] = &[
    one_key("sadd", -3, WRITE | DENYOOM | FAST, SET)
        .doc(GROUP, "1.0.0", cost::ELEMENTS, "Adds members to a set and returns how many are new.")
        .run(add::sadd),
    one_key("scard", 2, READONLY | FAST, SET)
        .doc(GROUP, "1.0.0", cost::CONSTANT, "Counts the members of a set.")
        .reads_metadata()
        .run(members::scard),
    Command::new("sdiff", -2, READONLY, SET)
        .doc(GROUP, "1.0.0", cost::DIFFERENCE, "Lists the members of the first set that no other set has.")
        .keys(Keys::ALL)
        .tips(&[UNORDERED])
        .short_if(|engine, args| subtracts_from_few(engine, args.without(1)))
        .run(|session, args, reply| union_inter_diff::answer(session, args, reply, Operation::Difference)),
    Command::new("sdiffstore", -3, WRITE | DENYOOM, SET)
        .doc(GROUP, "1.0.0", cost::DIFFERENCE, "Writes the result of SDIFF to a key.")
        .keys(Keys::ALL)
        .stores_result()
        .short_if(|engine, args| replaces_few(engine, args) && subtracts_from_few(engine, args.without(2)))
        .run(|session, args, reply| union_inter_diff::store(session, args, reply, Operation::Difference)),
    Command::new("sinter", -2, READONLY, SET)
        .doc(GROUP, "1.0.0", cost::INTERSECTION, "Lists the members that all the sets share.")
        .keys(Keys::ALL)
        .tips(&[UNORDERED])
        .short_if(|engine, args| intersects_few(engine, args.without(1)))
        .run(|session, args, reply| union_inter_diff::answer(session, args, reply, Operation::Intersection)),
    Command::new("sintercard", -3, READONLY | MOVABLE_KEYS, SET)
        .doc(GROUP, "7.0.0", cost::INTERSECTION, "Counts the members that all the sets share.")
        .short_if(counts_few)
        .run(union_inter_diff::sintercard),
    Command::new("sinterstore", -3, WRITE | DENYOOM, SET)
        .doc(GROUP, "1.0.0", cost::INTERSECTION, "Writes the result of SINTER to a key.")
        .keys(Keys::ALL)
        .stores_result()
        .short_if(|engine, args| replaces_few(engine, args) && intersects_few(engine, args.without(2)))
        .run(|session, args, reply| union_inter_diff::store(session, args, reply, Operation::Intersection)),
    one_key("sismember", 3, READONLY | FAST, SET)
        .doc(GROUP, "1.0.0", cost::ELEMENT, "Checks whether a set has a member.")
        .reads_metadata()
        .run(members::sismember),
    one_key("smembers", 2, READONLY, SET)
        .doc(GROUP, "1.0.0", cost::COLLECTION, "Lists the members of a set.")
        .tips(&[UNORDERED])
        .run(members::smembers),
    one_key("smismember", -3, READONLY | FAST, SET)
        .doc(GROUP, "6.2.0", cost::ELEMENTS, "Checks for each given member whether a set has it.")
        .run(members::smismember),
    Command::new("smove", 4, WRITE | FAST, SET)
        .doc(GROUP, "1.0.0", cost::ELEMENT, "Transfers a member between two sets.")
        .keys(Keys { first: 1, last: 2, step: 1 })
        .exclusive()
        .key_use(|_, at| KeyUse::written(at == 0))
        .depends_on_value()
        .event(|_, at| ["srem", "sadd"][at.min(1)])
        .run(add::smove),
    one_key("spop", -2, WRITE | FAST, SET)
        .doc(
            GROUP,
            "1.0.0",
            "O(M * (log N + N/256)) for M of N members.",
            "Takes random members out of a set and returns them.",
        )
        .tips(&[UNSTABLE])
        .returns_content()
        .depends_on_value()
        .run(pop::spop),
    one_key("srandmember", -2, READONLY, SET)
        .doc(GROUP, "1.0.0", cost::RANDOM, "Picks set members at random.")
        .tips(&[UNSTABLE])
        .short_if(picks_few)
        .run(random::srandmember),
    one_key("srem", -3, WRITE | FAST, SET)
        .doc(GROUP, "1.0.0", cost::ELEMENTS, "Removes set members and returns how many existed.")
        .depends_on_elements()
        .run(add::srem),
    one_key("sscan", -3, READONLY, SET)
        .doc(GROUP, "2.8.0", cost::SCAN, "Lists the members of a set page by page.")
        .tips(&[UNSTABLE])
        .short_if(scans_few)
        .run(scan::sscan),
    Command::new("sunion", -2, READONLY, SET)
        .doc(GROUP, "1.0.0", cost::UNION, "Lists the members that are in any of the sets.")
        .keys(Keys::ALL)
        .tips(&[UNORDERED])
        .run(|session, args, reply| union_inter_diff::answer(session, args, reply, Operation::Union)),
    Command::new("sunionstore", -3, WRITE | DENYOOM, SET)
        .doc(GROUP, "1.0.0", cost::UNION, "Writes the result of SUNION to a key.")
        .keys(Keys::ALL)
        .stores_result()
        .run(|session, args, reply| union_inter_diff::store(session, args, reply, Operation::Union)),
];
