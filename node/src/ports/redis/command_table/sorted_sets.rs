//! Commands about sorted sets.

use super::common::{UNSTABLE, adds_conditionally, has_option, one_key, pops_from};
use super::cost;
use crate::engine::Dependency;
use crate::ports::redis::command::category::SORTED_SET;
use crate::ports::redis::command::flag::{BLOCKING, DENYOOM, FAST, MOVABLE_KEYS, READONLY, WRITE};
use crate::ports::redis::command::{Command, KeyUse, Keys, counted_keys};
use crate::ports::redis::commands::sets::union_inter_diff::Operation;
use crate::ports::redis::commands::short_requests::{
    counted_inputs, counts_few, intersects_few, picks_few, replaces_few, scans_few, subtracts_from_few,
};
use crate::ports::redis::commands::sorted_sets::bounds::By;
use crate::ports::redis::commands::sorted_sets::pop::End;
use crate::ports::redis::commands::sorted_sets::range::Form;
use crate::ports::redis::commands::sorted_sets::{
    add, pop, random, range, rank, remove, scan, score, union_inter_diff,
};

const GROUP: &str = "sorted-set";
const POP_FIRST: &str = "O(K + M log N) for K keys, and M of N members removed.";

pub(super) static COMMANDS: &[Command] = &[
    Command::new("bzmpop", -5, WRITE | BLOCKING | MOVABLE_KEYS, SORTED_SET)
        .doc(
            GROUP,
            "7.0.0",
            POP_FIRST,
            "Waits until one of the sorted sets has a member, then acts like ZMPOP.",
        )
        .extra_key_positions(|args| counted_keys(args, 2))
        .returns_content()
        .depends_on_value()
        .event(|args, _| if pops_from(args, "min") { "zpopmin" } else { "zpopmax" })
        .waits_to(pop::bzmpop_interest)
        .run(pop::bzmpop),
    Command::new("bzpopmax", -3, WRITE | BLOCKING | FAST, SORTED_SET)
        .doc(
            GROUP,
            "5.0.0",
            POP_FIRST,
            "Waits until one of the sorted sets has a member, and takes out its highest.",
        )
        .keys(Keys { first: 1, last: -2, step: 1 })
        .returns_content()
        .depends_on_value()
        .event(|_, _| "zpopmax")
        .run(|session, args, reply| pop::pop_first(session, args, reply, End::Highest)),
    Command::new("bzpopmin", -3, WRITE | BLOCKING | FAST, SORTED_SET)
        .doc(
            GROUP,
            "5.0.0",
            POP_FIRST,
            "Waits until one of the sorted sets has a member, and takes out its lowest.",
        )
        .keys(Keys { first: 1, last: -2, step: 1 })
        .returns_content()
        .depends_on_value()
        .event(|_, _| "zpopmin")
        .run(|session, args, reply| pop::pop_first(session, args, reply, End::Lowest)),
    one_key("zadd", -4, WRITE | DENYOOM | FAST, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::ELEMENTS, "Sets the scores of members and returns how many are new.")
        .key_use(|args, _| KeyUse::written(has_option(args, 2, &["incr"])))
        .depends_on(|args| Dependency::Value.when(adds_conditionally(args)))
        .event(|args, _| if has_option(args, 2, &["incr"]) { "zincr" } else { "zadd" })
        .run(add::zadd),
    one_key("zcard", 2, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::CONSTANT, "Counts the members of a sorted set.")
        .reads_metadata()
        .run(score::zcard),
    one_key("zcount", 4, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "2.0.0", cost::RANK, "Counts the members between two scores.")
        .run(|session, args, reply| range::count(session, args, reply, By::Score)),
    Command::new("zdiff", -3, READONLY | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::DIFFERENCE, "Lists the members of the first sorted set that no other has.")
        .short_if(|engine, args| subtracts_from_few(engine, counted_inputs(args, 1)))
        .run(|session, args, reply| {
            union_inter_diff::answer(session, args, reply, Operation::Difference, "zdiff")
        }),
    Command::new("zdiffstore", -4, WRITE | DENYOOM | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::DIFFERENCE, "Writes the result of ZDIFF to a key.")
        .keys(Keys::ONE)
        .stores_result()
        .short_if(|engine, args| {
            replaces_few(engine, args) && subtracts_from_few(engine, counted_inputs(args, 2))
        })
        .run(|session, args, reply| {
            union_inter_diff::store(session, args, reply, Operation::Difference, "zdiffstore")
        }),
    one_key("zincrby", 4, WRITE | DENYOOM | FAST, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::ELEMENT, "Adds to a member's score. Concurrent additions are summed.")
        .returns_content()
        .event(|_, _| "zincr")
        .run(add::zincrby),
    Command::new("zinter", -3, READONLY | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::INTERSECTION, "Lists the members that all the sorted sets share.")
        .short_if(|engine, args| intersects_few(engine, counted_inputs(args, 1)))
        .run(|session, args, reply| {
            union_inter_diff::answer(session, args, reply, Operation::Intersection, "zinter")
        }),
    Command::new("zintercard", -3, READONLY | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "7.0.0", cost::INTERSECTION, "Counts the members that all the sorted sets share.")
        .short_if(counts_few)
        .run(union_inter_diff::zintercard),
    Command::new("zinterstore", -4, WRITE | DENYOOM | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "2.0.0", cost::INTERSECTION, "Writes the result of ZINTER to a key.")
        .keys(Keys::ONE)
        .stores_result()
        .short_if(|engine, args| {
            replaces_few(engine, args) && intersects_few(engine, counted_inputs(args, 2))
        })
        .run(|session, args, reply| {
            union_inter_diff::store(session, args, reply, Operation::Intersection, "zinterstore")
        }),
    one_key("zlexcount", 4, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "2.8.9", cost::RANK, "Counts the members between two names.")
        .run(|session, args, reply| range::count(session, args, reply, By::Name)),
    Command::new("zmpop", -4, WRITE | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "7.0.0", POP_FIRST, "Takes members from one end of the first sorted set that exists.")
        .returns_content()
        .depends_on_value()
        .reads_all(false)
        .event(|args, _| if pops_from(args, "min") { "zpopmin" } else { "zpopmax" })
        .run(pop::zmpop),
    one_key("zmscore", -3, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::ELEMENTS, "Reads the scores of several members.")
        .run(score::zmscore),
    one_key("zpopmax", -2, WRITE | FAST, SORTED_SET)
        .doc(GROUP, "5.0.0", cost::REMOVE_RANGE, "Takes out the highest-scored members and returns them.")
        .returns_content()
        .depends_on_value()
        .run(|session, args, reply| pop::pop(session, args, reply, End::Highest)),
    one_key("zpopmin", -2, WRITE | FAST, SORTED_SET)
        .doc(GROUP, "5.0.0", cost::REMOVE_RANGE, "Takes out the lowest-scored members and returns them.")
        .returns_content()
        .depends_on_value()
        .run(|session, args, reply| pop::pop(session, args, reply, End::Lowest)),
    one_key("zrandmember", -2, READONLY, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::RANDOM, "Picks members of a sorted set at random.")
        .tips(&[UNSTABLE])
        .short_if(picks_few)
        .run(random::zrandmember),
    one_key("zrange", -4, READONLY, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::RANGE, "Lists the members between two ranks, scores or names.")
        .short_if(|engine, args| Form::RANGE.visits_few(engine, args))
        .run(|session, args, reply| range::answer(session, args, reply, Form::RANGE)),
    one_key("zrangebylex", -4, READONLY, SORTED_SET)
        .doc(GROUP, "2.8.9", cost::NAME_RANGE, "Lists the members between two names, ascending.")
        .short_if(|engine, args| Form::BY_NAME.visits_few(engine, args))
        .run(|session, args, reply| range::answer(session, args, reply, Form::BY_NAME)),
    one_key("zrangebyscore", -4, READONLY, SORTED_SET)
        .doc(GROUP, "1.0.5", cost::RANGE, "Lists the members between two scores, ascending.")
        .short_if(|engine, args| Form::BY_SCORE.visits_few(engine, args))
        .run(|session, args, reply| range::answer(session, args, reply, Form::BY_SCORE)),
    Command::new("zrangestore", -5, WRITE | DENYOOM, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::STORE_RANGE, "Writes the result of ZRANGE to a key.")
        .keys(Keys { first: 1, last: 2, step: 1 })
        .stores_result()
        .short_if(|engine, args| Form::STORE.visits_few(engine, args))
        .run(range::zrangestore),
    one_key("zrank", -3, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "2.0.0", cost::RANK, "Returns a member's position, counted from the lowest score.")
        .run(rank::zrank),
    one_key("zrem", -3, WRITE | FAST, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::ELEMENTS, "Removes sorted-set members and returns how many existed.")
        .depends_on_elements()
        .run(remove::zrem),
    one_key("zremrangebylex", 4, WRITE, SORTED_SET)
        .doc(GROUP, "2.8.9", cost::REMOVE_RANGE, "Removes the members between two names.")
        .short_if(|engine, args| remove::removes_few(engine, args, By::Name))
        .depends_on_elements()
        .run(|session, args, reply| remove::remove_by(session, args, reply, By::Name)),
    one_key("zremrangebyrank", 4, WRITE, SORTED_SET)
        .doc(GROUP, "2.0.0", cost::REMOVE_RANGE, "Removes the members between two ranks.")
        .short_if(|engine, args| remove::removes_few(engine, args, By::Rank))
        .depends_on_elements()
        .run(|session, args, reply| remove::remove_by(session, args, reply, By::Rank)),
    one_key("zremrangebyscore", 4, WRITE, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::REMOVE_RANGE, "Removes the members between two scores.")
        .short_if(|engine, args| remove::removes_few(engine, args, By::Score))
        .depends_on_elements()
        .run(|session, args, reply| remove::remove_by(session, args, reply, By::Score)),
    one_key("zrevrange", -4, READONLY, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::RANGE, "Lists the members between two ranks, descending.")
        .short_if(|engine, args| Form::REVERSE.visits_few(engine, args))
        .run(|session, args, reply| range::answer(session, args, reply, Form::REVERSE)),
    one_key("zrevrangebylex", -4, READONLY, SORTED_SET)
        .doc(GROUP, "2.8.9", cost::NAME_RANGE, "Lists the members between two names, descending.")
        .short_if(|engine, args| Form::REVERSE_BY_NAME.visits_few(engine, args))
        .run(|session, args, reply| range::answer(session, args, reply, Form::REVERSE_BY_NAME)),
    one_key("zrevrangebyscore", -4, READONLY, SORTED_SET)
        .doc(GROUP, "2.2.0", cost::RANGE, "Lists the members between two scores, descending.")
        .short_if(|engine, args| Form::REVERSE_BY_SCORE.visits_few(engine, args))
        .run(|session, args, reply| range::answer(session, args, reply, Form::REVERSE_BY_SCORE)),
    one_key("zrevrank", -3, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "2.0.0", cost::RANK, "Returns a member's position, counted from the highest score.")
        .run(rank::zrevrank),
    one_key("zscan", -3, READONLY, SORTED_SET)
        .doc(GROUP, "2.8.0", cost::SCAN, "Lists the members of a sorted set page by page.")
        .tips(&[UNSTABLE])
        .short_if(scans_few)
        .run(scan::zscan),
    one_key("zscore", 3, READONLY | FAST, SORTED_SET)
        .doc(GROUP, "1.2.0", cost::ELEMENT, "Reads one member's score.")
        .run(score::zscore),
    Command::new("zunion", -3, READONLY | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "6.2.0", cost::UNION, "Lists the members that are in any of the sorted sets.")
        .run(|session, args, reply| {
            union_inter_diff::answer(session, args, reply, Operation::Union, "zunion")
        }),
    Command::new("zunionstore", -4, WRITE | DENYOOM | MOVABLE_KEYS, SORTED_SET)
        .doc(GROUP, "2.0.0", cost::UNION, "Writes the result of ZUNION to a key.")
        .keys(Keys::ONE)
        .stores_result()
        .run(|session, args, reply| {
            union_inter_diff::store(session, args, reply, Operation::Union, "zunionstore")
        }),
];

#[cfg(test)]
mod tests {
    use rumour_crdt::Score;

    use crate::engine::testing::engine_at;
    use crate::ports::redis::command_table::COMMANDS;
    use crate::ports::redis::protocol::OwnedArgs;

    #[test]
    fn requests_are_short_if_they_visit_few_elements() {
        let engine = engine_at(1, 1_000_000).engine();
        engine.add_members("few", 0..100);
        let filled = engine.write(b"z", |key| {
            let mut set = key.sorted().unwrap();
            for number in 0..2_000_u32 {
                set.put(&number.to_be_bytes(), Score(f64::from(number)), None);
            }
        });
        filled.unwrap();
        engine.add_members("a", 0..2_000);
        engine.add_members("b", 0..3_000);
        let filled = engine.write(b"expired", |key| {
            let mut map = key.map().unwrap();
            for number in 0..2_000_u32 {
                map.put(&number.to_be_bytes(), "v".into(), (number > 0).then_some(1));
            }
        });
        filled.unwrap();
        let is_short = |request: &str| {
            let request = OwnedArgs::of(&Vec::from_iter(request.split(' ')));
            (COMMANDS.named(request.args()).unwrap().is_short)(&engine, request.args())
        };

        for (short, long) in [
            ("ZREVRANGE z 0 9", "ZREVRANGE z 0 -1"),
            ("ZRANGE z 5 9 BYSCORE", "ZRANGE z 5 +inf BYSCORE"),
            ("ZRANGEBYSCORE z 0 +inf LIMIT 1500 9", "ZRANGEBYLEX z - + LIMIT 1500 9"),
            ("ZRANGESTORE few z 0 9", "ZRANGESTORE z z 0 9"),
            ("ZREMRANGEBYSCORE z 0 9", "ZREMRANGEBYSCORE z 0 1500"),
            ("ZRANDMEMBER z", "ZRANDMEMBER z -5000"),
            ("ZSCAN z 0", "ZSCAN z 0 COUNT 5000"),
            ("ZINTER 2 z few", "ZINTER 2 z z WITHSCORES"),
            ("SINTERCARD 2 a b LIMIT 10", "SINTERCARD 2 a b"),
            ("ZINTERCARD 2 b a LIMIT 1", "ZINTERCARD 2 a z LIMIT 1"),
            ("SINTERSTORE new a few", "SINTERSTORE b a few"),
            ("SRANDMEMBER a", "HRANDFIELD expired"),
            ("SSCAN a 0", "HSCAN expired 0"),
            ("ZDIFF 2 few z", "ZDIFF 2 z few"),
            ("ZINTERSTORE new 2 z few", "ZINTERSTORE new 2 z z"),
        ] {
            assert!(is_short(short), "{short}");
            assert!(!is_short(long), "{long}");
        }
        assert!(!is_short("ZINTER 0 z"));
    }
}
