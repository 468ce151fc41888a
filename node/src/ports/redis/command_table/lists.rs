//! Commands about lists.
//!
//! Writes are always routed, because two nodes would otherwise pop the same element as a matter of course.

use super::common::{one_key, pops_from};
use super::cost;
use crate::engine::End;
use crate::ports::redis::command::category::LIST;
use crate::ports::redis::command::flag::{
    BLOCKING, DENYOOM, FAST, MOVABLE_KEYS, MOVES_ELEMENT, READONLY, WRITE,
};
use crate::ports::redis::command::{Command, KeyUse, Keys, Repeatable, counted_keys};
use crate::ports::redis::commands::lists::push::IfMissing;
use crate::ports::redis::commands::lists::{edit, moves, pop, position, push, read};
use crate::ports::redis::protocol::Args;
use crate::replica::waiters::Interest;

const GROUP: &str = "list";
const BEFORE_TIMEOUT: Keys = Keys { first: 1, last: -2, step: 1 };

const AT_END: &str = "O(M) for M elements added or removed.";
const POP_FIRST: &str = "O(K + M) for K keys in the request and M elements removed.";
const SEEK: &str = "O(1), plus one step for every 8 KiB between the index and the nearer end.";
const RANGE: &str =
    "O(M) for M elements, plus one step for every 8 KiB between the range and the nearer end.";

/// Returns the row of a command that changes one list.
const fn editing(name: &'static str, arity: i8, flags: u32) -> Command {
    one_key(name, arity, WRITE | flags, LIST).depends_on_value()
}

/// Returns the row of a command that moves an element from its first key to its second.
const fn moving(name: &'static str, arity: i8, flags: u32) -> Command {
    Command::new(name, arity, WRITE | DENYOOM | MOVES_ELEMENT | flags, LIST)
        .keys(Keys::TWO)
        .exclusive()
        .reads_all(false)
        .key_use(|_, at| KeyUse::written(at == 0))
        .depends_on_value()
}

/// Returns the keyspace event for the key of index `at` in a request like `LMOVE`.
fn move_event(args: Args<'_>, at: usize) -> &'static str {
    let is_left = args.at(3 + at).eq_ignore_ascii_case(b"left");
    let events = if is_left { ["lpop", "lpush"] } else { ["rpop", "rpush"] };
    events[at.min(1)]
}

pub(super) static COMMANDS: &[Command] = &[
    moving("blmove", 6, BLOCKING)
        .doc(GROUP, "6.2.0", cost::CONSTANT, "Waits until a list has an element, then acts like LMOVE.")
        .event(move_event)
        .waits_to(moves::blmove_interest)
        .run(moves::blmove),
    Command::new("blmpop", -5, WRITE | BLOCKING | MOVABLE_KEYS, LIST)
        .doc(GROUP, "7.0.0", POP_FIRST, "Waits until one of the lists has an element, then acts like LMPOP.")
        .extra_key_positions(|args| counted_keys(args, 2))
        .exclusive()
        .returns_content()
        .depends_on_value()
        .event(|args, _| if pops_from(args, "left") { "lpop" } else { "rpop" })
        .waits_to(pop::blmpop_interest)
        .run(pop::blmpop),
    Command::new("blpop", -3, WRITE | BLOCKING, LIST)
        .doc(
            GROUP,
            "2.0.0",
            cost::KEYS,
            "Waits until one of the lists has an element, and takes it from the head.",
        )
        .keys(BEFORE_TIMEOUT)
        .exclusive()
        .returns_content()
        .depends_on_value()
        .event(|_, _| "lpop")
        .waits_to(|_| Some(Interest::TakeHead))
        .run(|session, args, reply| pop::pop_first(&session.engine, args, reply, End::Head)),
    Command::new("brpop", -3, WRITE | BLOCKING, LIST)
        .doc(
            GROUP,
            "2.0.0",
            cost::KEYS,
            "Waits until one of the lists has an element, and takes it from the tail.",
        )
        .keys(BEFORE_TIMEOUT)
        .exclusive()
        .returns_content()
        .depends_on_value()
        .event(|_, _| "rpop")
        .waits_to(|_| Some(Interest::TakeTail))
        .run(|session, args, reply| pop::pop_first(&session.engine, args, reply, End::Tail)),
    moving("brpoplpush", 4, BLOCKING)
        .doc(GROUP, "2.2.0", cost::CONSTANT, "Waits until a list has an element, then acts like RPOPLPUSH.")
        .event(|_, at| ["rpop", "lpush"][at.min(1)])
        .waits_to(|_| Some(Interest::TakeTail))
        .run(moves::brpoplpush),
    one_key("lindex", 3, READONLY, LIST)
        .doc(GROUP, "1.0.0", SEEK, "Reads the list element at an index.")
        .reads_all(false)
        .run(read::lindex),
    editing("linsert", 5, DENYOOM)
        .doc(GROUP, "2.2.0", cost::COLLECTION, "Adds an element next to the first occurrence of another.")
        .run(edit::linsert),
    one_key("llen", 2, READONLY | FAST, LIST)
        .doc(GROUP, "1.0.0", cost::CONSTANT, "Counts the elements of a list.")
        .reads_metadata()
        .run(read::llen),
    moving("lmove", 5, 0)
        .doc(
            GROUP,
            "6.2.0",
            cost::CONSTANT,
            "Transfers an element from an end of one list to an end of another.",
        )
        .event(move_event)
        .run(moves::lmove),
    Command::new("lmpop", -4, WRITE | MOVABLE_KEYS, LIST)
        .doc(GROUP, "7.0.0", POP_FIRST, "Takes elements from one end of the first list that exists.")
        .exclusive()
        .returns_content()
        .depends_on_value()
        .reads_all(false)
        .event(|args, _| if pops_from(args, "left") { "lpop" } else { "rpop" })
        .run(pop::lmpop),
    editing("lpop", -2, FAST)
        .doc(GROUP, "1.0.0", AT_END, "Takes elements from the head of a list.")
        .returns_content()
        .repeatable(Repeatable::Pop(End::Head))
        .run(|session, args, reply| pop::pop(&session.engine, args, reply, End::Head, "lpop")),
    one_key("lpos", -3, READONLY, LIST)
        .doc(GROUP, "6.0.6", cost::COLLECTION, "Finds the indexes at which a list has a value.")
        .run(position::lpos),
    editing("lpush", -3, DENYOOM | FAST)
        .doc(GROUP, "1.0.0", AT_END, "Adds elements at the head of a list.")
        .repeatable(Repeatable::Push(End::Head))
        .run(|session, args, reply| push::push(session, args, reply, End::Head, IfMissing::Create)),
    editing("lpushx", -3, DENYOOM | FAST)
        .doc(GROUP, "2.2.0", AT_END, "Adds elements at the head of a list, unless the key is missing.")
        .event(|_, _| "lpush")
        .run(|session, args, reply| push::push(session, args, reply, End::Head, IfMissing::Skip)),
    one_key("lrange", 4, READONLY, LIST)
        .doc(GROUP, "1.0.0", RANGE, "Reads the list elements between two indexes.")
        .run(read::lrange),
    editing("lrem", 4, 0)
        .doc(
            GROUP,
            "1.0.0",
            "O(N + M log N) for M of N elements removed.",
            "Removes occurrences of a value from a list.",
        )
        .run(edit::lrem),
    editing("lset", 4, DENYOOM)
        .doc(GROUP, "1.0.0", SEEK, "Replaces the list element at an index.")
        .reads_all(false)
        .run(edit::lset),
    editing("ltrim", 4, 0)
        .doc(
            GROUP,
            "1.0.0",
            "O(M log M) for M elements removed.",
            "Shortens a list to the elements between two indexes.",
        )
        .run(edit::ltrim),
    editing("rpop", -2, FAST)
        .doc(GROUP, "1.0.0", AT_END, "Takes elements from the tail of a list.")
        .returns_content()
        .repeatable(Repeatable::Pop(End::Tail))
        .run(|session, args, reply| pop::pop(&session.engine, args, reply, End::Tail, "rpop")),
    moving("rpoplpush", 3, 0)
        .doc(
            GROUP,
            "1.2.0",
            cost::CONSTANT,
            "Transfers an element from the tail of one list to the head of another.",
        )
        .event(|_, at| ["rpop", "lpush"][at.min(1)])
        .run(moves::rpoplpush),
    editing("rpush", -3, DENYOOM | FAST)
        .doc(GROUP, "1.0.0", AT_END, "Adds elements at the tail of a list.")
        .repeatable(Repeatable::Push(End::Tail))
        .run(|session, args, reply| push::push(session, args, reply, End::Tail, IfMissing::Create)),
    editing("rpushx", -3, DENYOOM | FAST)
        .doc(GROUP, "2.2.0", AT_END, "Adds elements at the tail of a list, unless the key is missing.")
        .event(|_, _| "rpush")
        .run(|session, args, reply| push::push(session, args, reply, End::Tail, IfMissing::Skip)),
];
