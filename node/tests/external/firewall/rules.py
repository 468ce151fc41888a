"""The rules that a history of clients must keep, whatever the faults were.

An operation in doubt may take effect once, at any time after its start, or never. `fault_rules.py` narrows that down.
"""

import bisect
import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from clients import LOCK_MS, REFUSALS, REPLY_TIMEOUT_S, ErrorReply, Operation

# The expiry of a lock has whole milliseconds.
CLOCK_MARGIN_S = 0.002
# At the end: the elements of each list and set, the fields of the hash as often as their values say, and nothing for other keys.
Contents = dict[str, Counter[str]]


@dataclass
class Finding:
    text: str
    operations: list[Operation]


def select(operations: Iterable[Operation], key: str, *actions: str) -> list[Operation]:
    return [it for it in operations if it.key == key and it.action in actions]


def answered(operations: Iterable[Operation]) -> list[Operation]:
    return [it for it in operations if it.outcome == "answered"]


def in_doubt(operations: Iterable[Operation]) -> list[Operation]:
    return [it for it in operations if it.outcome == "in doubt"]


def by_element(pops: Iterable[Operation]) -> defaultdict[str, list[Operation]]:
    taken = defaultdict(list)
    for pop in answered(pops):
        if pop.reply:
            taken[pop.reply[1] if pop.action == "BLPOP" else pop.reply].append(pop)
    return taken


def check_errors(operations: list[Operation]) -> Iterator[Finding]:
    for operation in operations:
        replies = operation.reply if isinstance(operation.reply, list) else [operation.reply]
        if any(isinstance(reply, ErrorReply) and operation.outcome != "refused" for reply in replies):
            yield Finding(f"an error other than {', '.join(REFUSALS)}", [operation])


def check_queue(operations: list[Operation], contents: Contents) -> Iterator[Finding]:
    pops, lost = select(operations, "queue", "LPOP", "BLPOP"), []
    taken = by_element(pops)
    for push in select(operations, "queue", "RPUSH"):
        copies = len(taken[push.value]) + contents["queue"][push.value]
        if copies > (push.outcome != "refused"):
            yield Finding("an answered pop was repeated or undone, or a push ran too often", [push, *taken[push.value]])
        elif copies == 0 and push.outcome == "answered":
            lost.append(push)
    # Each pop in doubt may have taken one element.
    doubts = in_doubt(pops)
    if len(lost) > len(doubts):
        yield Finding(f"{len(lost)} answered pushes are lost, with {len(doubts)} pops in doubt", lost + doubts)


def check_moves(operations: list[Operation], contents: Contents) -> Iterator[Finding]:
    moves, removals = select(operations, "waiting", "LMOVE"), {it.value: it for it in select(operations, "active", "LREM")}
    moved, doubts = by_element(moves), in_doubt(moves)
    for push in select(operations, "waiting", "RPUSH"):
        removal, waiting, active = removals.get(push.value), contents["waiting"][push.value], contents["active"][push.value]
        story = [push, *moved[push.value], *([removal] if removal else [])]
        done = removal.reply if removal and removal.outcome == "answered" else 0
        may_be_done = removal is not None and removal.outcome == "in doubt"
        if len(moved[push.value]) > 1 or moved[push.value] and waiting:
            yield Finding("an answered move was repeated or undone", story)
        elif waiting + active + done == 0 and not may_be_done and (push.outcome == "answered" or moved[push.value]):
            yield Finding("an element is in neither list", story)
        elif waiting > 1 or waiting and active or push.outcome == "refused" and waiting + active + done:
            yield Finding("a move survived in part, or a push ran too often", story)
        elif active + done > 1:
            earlier = [it for it in doubts if it.start < max(step.end for step in story)][-3:]
            yield Finding("the destination of a move has a second copy", story + earlier)


def check_counter(operations: list[Operation], key: str) -> Iterator[Finding]:
    increments = [it for it in select(operations, key, "INCR") if it.outcome != "refused"]
    starts, done = sorted(it.start for it in increments), sorted(answered(increments), key=lambda it: it.end)
    ends = [it.end for it in done]
    highest = list(itertools.accumulate((it.reply for it in done), max))
    first_with: dict[int, Operation] = {}
    for operation in answered(select(operations, key, "INCR", "GET")):
        value, is_increment = int(operation.reply or 0), operation.action == "INCR"
        earlier = bisect.bisect_left(ends, operation.start)
        if earlier and value < max(earlier, highest[earlier - 1]) + is_increment:
            yield Finding("an answered increment is missing", [max(done[:earlier], key=lambda it: it.reply), operation])
        elif value > bisect.bisect_right(starts, operation.end):
            yield Finding("a counter exceeds the increments that were sent", [operation])
        elif is_increment and first_with.setdefault(value, operation) is not operation:
            yield Finding("two increments returned the same number", [first_with[value], operation])


def check_lock(operations: list[Operation], key: str) -> Iterator[Finding]:
    releases = {it.value: it for it in select(operations, key, "release")}

    def held_until(grant: Operation) -> float:
        expiry = grant.start + LOCK_MS / 1000 - CLOCK_MARGIN_S
        return min(expiry, releases[grant.value].start) if grant.value in releases else expiry

    grants = [it for it in answered(select(operations, key, "SET NX")) if it.reply and it.end < held_until(it)]
    for first, second in itertools.pairwise(sorted(grants, key=lambda it: it.end)):
        if second.end < held_until(first):
            yield Finding(
                "a lock has two holders", [first, second, *(releases[it.value] for it in (first, second) if it.value in releases)]
            )


def check_records(operations: list[Operation], contents: Contents) -> Iterator[Finding]:
    for operation in answered(select(operations, "record", "sizes")):
        if len(set(operation.reply)) > 1:
            yield Finding("a transaction saw a part of another", [operation])
    for operation in select(operations, "record", "MULTI", "EVAL", "EVALSHA"):
        copies = [contents[key][operation.value] for key in ("list", "set", "hash")]
        if copies not in {"answered": [[1] * 3], "refused": [[0] * 3], "in doubt": [[0] * 3, [1] * 3]}[operation.outcome]:
            yield Finding(f"a transaction or script was lost, repeated or torn: its three keys have {copies} copies", [operation])


def check_marks(operations: list[Operation], contents: Contents) -> Iterator[Finding]:
    for mark in select(operations, "marks", "SADD"):
        if mark.outcome != "in doubt" and contents["marks"][mark.value] != (mark.outcome == "answered"):
            yield Finding("an answered write is lost, or a refused one ran", [mark])
    for read in answered(select(operations, "marks", "SMEMBERS")):
        if not set(read.reply) <= contents["marks"].keys():
            yield Finding("a write was undone after a client had read it", [read])


def check_flushes(operations: list[Operation]) -> Iterator[Finding]:
    adds = {it.value: it for it in select(operations, "flushed", "SADD")}
    flushes = [it for it in select(operations, "flushed", "FLUSHDB") if it.outcome != "refused"]
    done = sorted(answered(adds.values()), key=lambda it: it.start)
    starts = [it.start for it in done]
    for read in answered(select(operations, "flushed", "SMEMBERS")):
        earlier = [it for it in answered(flushes) if it.end < read.start]
        if latest := max(earlier, key=lambda it: it.start, default=None):
            for value in read.reply:
                if adds[value].end < latest.start:
                    yield Finding("a flushed value has returned", [adds[value], latest, read])
        last_effect = max((min(it.end, it.closed + REPLY_TIMEOUT_S) for it in flushes if it.start < read.end), default=0)
        for add in done[bisect.bisect_right(starts, last_effect) : bisect.bisect_left(starts, read.start)]:
            if add.end < read.start and add.value not in read.reply:
                yield Finding("an answered write is lost without a flush", [add, read])


def check(operations: list[Operation], contents: Contents) -> Iterator[Finding]:
    yield from check_errors(operations)
    yield from check_queue(operations, contents)
    yield from check_moves(operations, contents)
    yield from check_records(operations, contents)
    yield from check_marks(operations, contents)
    yield from check_flushes(operations)
    for key in sorted({it.key for it in operations}):
        yield from check_counter(operations, key)
        yield from check_lock(operations, key)
