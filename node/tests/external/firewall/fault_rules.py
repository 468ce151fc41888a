"""The rules that depend on the faults: which abandoned commands must not run, and how soon clients must be answered."""

import itertools
from collections.abc import Iterator

from clients import QUICK_S, Operation
from faults import ADAPTATION_S, Fault
from rules import Contents, Finding, answered, in_doubt, select

# The time that a running node has to finish a command, or to notice that its client has gone.
MARGIN_S = 1
# The lease of a failed primary keeps a successor from executing anything for longer than this.
HANDOVER_S = 1.5
# The share of the writes that must be quick. A busy machine delays some.
QUICK_SHARE = 0.75


def forbidden_marks(operations: list[Operation], fault: Fault) -> Iterator[tuple[Operation, str]]:
    """Yields each unanswered mark that must never take effect, with the finding if it does."""
    if fault.checkpoint is None:
        return
    present = set(fault.checkpoint.reply)
    for mark in in_doubt(select(operations, "marks", "SADD")):
        if mark.closed > fault.checkpoint.start - MARGIN_S:
            continue
        is_sent_in_fault = mark.start > fault.start
        if is_sent_in_fault and fault.kind == "pause" and mark.node == fault.victim:
            yield mark, "a command ran after a pause, although its client had gone"
        elif not fault.hits_primary:
            continue
        elif mark.closed > fault.start and mark.value not in present:
            yield mark, "an unanswered write took effect after a successor had answered without it"
        elif is_sent_in_fault and mark.closed < fault.start + HANDOVER_S:
            yield mark, "a command ran after a handover, although its client had gone"


def check_speed(operations: list[Operation], fault: Fault) -> Iterator[Finding]:
    if failed := [probe for probe in fault.probes if probe.outcome != "answered"]:
        yield Finding("a write over slow links was not answered", failed)

    since = fault.start + ADAPTATION_S
    until = fault.end - QUICK_S
    # A shorter interval has too few writes to judge.
    if fault.kind not in ("slow node", "pause", "isolate") or until - since < 3:
        return
    for node in fault.others:
        marks = [it for it in select(operations, "marks", "SADD") if it.node == node and since < it.start < until]
        quick = sum(it.end - it.start < QUICK_S for it in answered(marks))
        if quick < QUICK_SHARE * len(marks):
            yield Finding(f"a well-connected majority does not answer quickly after {ADAPTATION_S} s", marks)


def longest_gap(operations: list[Operation], faults: list[Fault]) -> tuple[float, list[Operation]]:
    """Returns the longest time without any answer, and the answers around it. Time counts only while some links are fast."""
    slow = [fault for fault in faults if fault.kind.endswith("slow links")]

    def seconds(pair: tuple[Operation, Operation]) -> float:
        before, after = pair
        excused = sum(max(0, min(after.end, fault.end) - max(before.end, fault.start)) for fault in slow)
        return after.end - before.end - excused

    answers = sorted(answered(operations), key=lambda it: it.end)
    longest = max(itertools.pairwise(answers), key=seconds)
    return seconds(longest), list(longest)


def check_faults(operations: list[Operation], faults: list[Fault], contents: Contents) -> Iterator[Finding]:
    for fault in faults:
        yield from check_speed(operations, fault)
        if fault.flush and fault.flush.outcome == "answered":
            yield Finding("a primary without a majority answered a flush", [fault.flush])
        for mark, text in forbidden_marks(operations, fault):
            if contents["marks"][mark.value]:
                yield Finding(text, [mark])
    gap_s, around = longest_gap(operations, faults)
    if gap_s > ADAPTATION_S:
        yield Finding(f"no client was answered for over {ADAPTATION_S} s", around)
