"""Checks that three nodes behave like one Redis while they are killed, restarted, paused and partitioned.

Clients at all nodes use queues, moves, counters, locks, transactions and scripts. `rules.py` checks their history. The seed
chooses the faults and the commands, but not their timing. Needs root, nftables and iproute2.
"""

import argparse
import asyncio
import itertools
import json
import random
import signal
import sys
import urllib.request
from collections import Counter
from collections.abc import Callable

from clients import WORKLOADS, Client, History, Operation, now, transaction
from cluster import Cluster, cut, enter_namespace, mend, port, running
from rules import Contents, Finding, answered, check

NODES = 3
FAULTS = ["kill", "restart", "pause", "isolate", "cut", "cut one way", "cut and kill"]
# How long a repaired cluster may take until all nodes are ready and every client is answered.
RECOVERY_LIMIT_S = 60
# How long no client at all may be answered. Every fault leaves a majority connected.
GAP_LIMIT_S = 10
# The number of findings of one kind that are printed.
SHOWN_LIMIT = 3


def ask_admin(node: int, path: str) -> bytes | None:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://127.0.0.1:{port(node) + 2}{path}", timeout=2
        ) as reply:
            return bytes(reply.read())
    except OSError:
        return None


def find_primary() -> int | None:
    name = (json.loads(ask_admin(0, "/api/v1/status") or "{}").get("routing") or {}).get("primary")
    return int(name[1:]) if name else None


async def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = now() + RECOVERY_LIMIT_S
    while not await asyncio.to_thread(condition):
        if now() > deadline:
            raise TimeoutError(f"no progress for {RECOVERY_LIMIT_S} s: {what}")
        await asyncio.sleep(0.3)


async def await_recovery(clients: list[Client]) -> None:
    await wait_until(lambda: all(ask_admin(node, "/readyz?caught-up") is not None for node in range(NODES)), "a node is not ready")
    since = now()
    await wait_until(lambda: all(client.answered_at > since for client in clients), "a client gets no answer")


async def strike(cluster: Cluster, history: History, fault: str, dice: random.Random) -> None:
    """Applies one fault, usually to the primary, and ends it."""
    primary, order, seconds = await asyncio.to_thread(find_primary), dice.sample(range(NODES), NODES), dice.uniform(1, 20)
    if dice.random() < 0.7:
        order.sort(key=lambda node: node != primary)
    (victim, other, third), process = order, cluster.nodes[order[0]]
    history.rush_until = now() + 0.3
    await asyncio.sleep(dice.uniform(0.15, 0.25))
    history.note(f"{fault} n{victim}{f' and n{other}' if fault.startswith('cut') else ''}; the primary is n{primary}")
    if fault == "cut one way":
        cut(*([node] for node in dice.sample([victim, other], 2)))
    elif fault == "isolate" or fault.startswith("cut"):
        others = [other, third] if fault == "isolate" else [other]
        # The clients go on meanwhile, so that the cut meets requests in flight.
        await asyncio.gather(asyncio.to_thread(cut, [victim], others), asyncio.to_thread(cut, others, [victim]))
    if fault == "cut and kill":
        await asyncio.sleep(dice.uniform(0, 5))
        history.note(f"kill n{victim}")
    if fault.endswith("kill"):
        cluster.kill(victim)
        # A supervisor may restart the node before its peers have noticed anything.
        seconds = dice.choice([0, seconds / 2])
    elif fault == "restart":
        process.terminate()
        await wait_until(lambda: process.poll() is not None, "a node does not stop")
        seconds = 0
    elif fault == "pause":
        process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(seconds)
    history.note("repair")
    mend()
    if fault.endswith("kill") or fault == "restart":
        cluster.start(victim)
    elif fault == "pause":
        process.send_signal(signal.SIGCONT)


async def read_contents(history: History) -> Contents:
    """Reads what the clients have left. The counters become part of the history."""
    client, lists = Client(0, history, ""), ["queue", "waiting", "active", "list"]
    for key in sorted({it.key for it in history.operations if it.action == "INCR"}):
        await client.call(last := Operation("GET", key), ["GET", key])
        assert last.outcome == "answered", f"a counter cannot be read: {last}"
    reads = transaction(*(["LRANGE", key, "0", "-1"] for key in lists), ["SMEMBERS", "set"], ["HGETALL", "hash"])
    replies = await client.call(last := Operation("read", "all keys"), *reads)
    assert replies, f"the keys cannot be read: {last}"
    *collections, fields = replies
    contents = {key: Counter(elements) for key, elements in zip([*lists, "set"], collections, strict=True)}
    return contents | {"hash": Counter(dict(zip(fields[::2], map(int, fields[1::2]), strict=True)))}


async def record(cluster: Cluster, history: History, seconds: float, seed: int, faults: list[str]) -> Contents:
    dice = random.Random(seed)
    await await_recovery([])
    work = [(Client(node, history, f"{seed} {node} {step.__name__}"), step) for node in range(NODES) for step in WORKLOADS]
    clients, tasks = [client for client, _ in work], [asyncio.create_task(client.run(step)) for client, step in work]
    await await_recovery(clients)
    # Each round has every kind of fault.
    for fault in itertools.chain.from_iterable(dice.sample(faults, len(faults)) for _ in itertools.count()):
        if now() > seconds:
            break
        await strike(cluster, history, fault, dice)
        await await_recovery(clients)
        await asyncio.sleep(dice.uniform(0, 2))
    history.has_ended = True
    await asyncio.gather(*tasks)
    return await read_contents(history)


def show(finding: Finding, history: History) -> None:
    """Prints the operations of a finding among the faults around them."""
    first, last = min(it.start for it in finding.operations), max(it.start for it in finding.operations)
    begin = max((time for time, event in history.events if time < first and event != "repair"), default=0)
    events = [(time, f"{time:8.3f}{'':14}{event}") for time, event in history.events if begin <= time <= last + 1]
    print(f"\n{'LIMIT' if finding.is_late_merge else 'VIOLATION'}: {finding.text}")
    print("\n".join(line for _, line in sorted(events + [(it.start, str(it)) for it in finding.operations])[:60]))


def report(history: History, contents: Contents) -> bool:
    """Prints the findings and a summary. Returns whether all rules were kept."""
    findings, kinds = list(check(history.operations, contents)), Counter[str]()
    answers = sorted(answered(history.operations), key=lambda it: it.end)
    before, after = max(itertools.pairwise(answers), key=lambda pair: pair[1].end - pair[0].end)
    if after.end - before.end > GAP_LIMIT_S:
        findings.append(Finding(f"no client was answered for over {GAP_LIMIT_S} s", [before, after]))
    for finding in findings:
        kinds[finding.text] += 1
        if kinds[finding.text] <= SHOWN_LIMIT:
            show(finding, history)
    outcomes = Counter(it.outcome for it in history.operations)
    print(f"\noperations: {dict(outcomes)}; longest gap: {after.end - before.end:.1f} s at {before.end:.1f}; findings: {dict(kinds)}")
    return all(finding.is_late_merge for finding in findings)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=float, default=600, help="the time after which no further fault begins (default: 600)")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS, metavar="FAULT", help=f"some of: {', '.join(FAULTS)}")
    parser.add_argument("--flags", default="--preset one-redis", help="the settings of the nodes (default: %(default)s)")
    arguments, history = parser.parse_args(), History()
    enter_namespace()
    with running(arguments.binary, NODES, arguments.flags.split()) as cluster:
        try:
            contents = asyncio.run(record(cluster, history, arguments.seconds, arguments.seed, arguments.faults))
        finally:
            with open("history.log", "w") as log:
                log.writelines(f"{operation}\n" for operation in history.operations)
        if not report(history, contents):
            sys.exit(1)


if __name__ == "__main__":
    main()
