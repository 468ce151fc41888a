"""Checks that a cluster behaves like one Redis while its nodes are killed, restarted, paused, partitioned and slow.

Clients at all nodes use queues, moves, counters, locks, transactions, scripts and flushes. They time out, close their
connections and continue at other nodes. `rules.py` and `fault_rules.py` check their history. The seed chooses the faults and the
commands, but not their timing. Needs root, nftables and iproute2.
"""

import argparse
import asyncio
import itertools
import random
import sys
from collections import Counter

from clients import WORKLOADS, Client, History, Operation, now, transaction
from cluster import Cluster, running, wait_until
from fault_rules import check_faults, forbidden_marks, longest_gap
from faults import FAULTS, Fault, strike
from network import enter_namespace
from rules import Contents, Finding, check

# How long the clients continue after the last fault, so that a late merge shows.
AFTERMATH_S = 12
# The number of findings of one kind that are printed.
SHOWN_LIMIT = 3


async def await_recovery(cluster: Cluster, clients: list[Client]) -> None:
    await cluster.await_ready()
    since = now()
    await wait_until(lambda: all(it.answered_at > since and it.node == it.home for it in clients), "a client gets no answer")


async def read_contents(history: History) -> Contents:
    """Reads what the clients have left. The counters become part of the history."""
    client, lists = Client(0, history), ["queue", "waiting", "active", "list"]
    for key in sorted({it.key for it in history.operations if it.action == "INCR"}):
        await client.call(last := Operation("GET", key), ["GET", key])
        assert last.outcome == "answered", f"a counter cannot be read: {last}"
    reads = transaction(*(["LRANGE", key, "0", "-1"] for key in lists), ["SMEMBERS", "set"], ["SMEMBERS", "marks"], ["HGETALL", "hash"])
    replies = await client.call(last := Operation("read", "all keys"), *reads)
    client.disconnect()
    assert replies, f"the keys cannot be read: {last}"
    *collections, fields = replies
    contents = {key: Counter(elements) for key, elements in zip([*lists, "set", "marks"], collections, strict=True)}
    return contents | {"hash": Counter(dict(zip(fields[::2], map(int, fields[1::2]), strict=True)))}


async def record(cluster: Cluster, history: History, seconds: float, seed: int, kinds: list[str]) -> list[Fault]:
    dice = random.Random(seed)
    await cluster.await_ready()
    clients = []
    tasks = []
    for node, step in itertools.product(range(cluster.size), [*WORKLOADS, Client.mark]):
        # Marks test each node throughout a fault, so their clients stay.
        fallbacks = [] if step is Client.mark else cluster.others(node)
        clients.append(Client(node, history, f"{seed} {node} {step.__name__}", fallbacks))
        tasks.append(asyncio.create_task(clients[-1].run(step)))
    await await_recovery(cluster, clients)

    faults = []
    # Each round has every kind of fault.
    for kind in itertools.chain.from_iterable(dice.sample(kinds, len(kinds)) for _ in itertools.count()):
        if now() > seconds:
            break
        faults.append(await strike(cluster, history, kind, dice))
        await await_recovery(cluster, clients)
        await asyncio.sleep(dice.uniform(0, 2))

    await asyncio.sleep(AFTERMATH_S)
    history.has_ended = True
    await asyncio.gather(*tasks)
    return faults


def show(finding: Finding, history: History) -> None:
    """Prints the operations of a finding among the faults around them."""
    first, last = min(it.start for it in finding.operations), max(it.start for it in finding.operations)
    begin = max((time for time, event in history.events if time < first and event != "repair"), default=0)
    events = [(time, f"{time:8.3f}{'':14}{event}") for time, event in history.events if begin <= time <= last + 1]
    print(f"\nVIOLATION: {finding.text}")
    print("\n".join(line for _, line in sorted(events + [(it.start, str(it)) for it in finding.operations])[:60]))


def report(history: History, faults: list[Fault], contents: Contents) -> bool:
    """Prints the findings and a summary. Returns whether all rules were kept."""
    findings = [*check(history.operations, contents), *check_faults(history.operations, faults, contents)]
    kinds = Counter[str]()
    for finding in findings:
        kinds[finding.text] += 1
        if kinds[finding.text] <= SHOWN_LIMIT:
            show(finding, history)
    outcomes = Counter(it.outcome for it in history.operations)
    gap_s, (before, _) = longest_gap(history.operations, faults)
    forbidden = sum(1 for fault in faults for _ in forbidden_marks(history.operations, fault))
    print(f"\nfaults: {len(faults)}; operations: {dict(outcomes)}; abandoned writes that must not run: {forbidden}")
    print(f"longest gap: {gap_s:.1f} s at {before.end:.1f}; findings: {dict(kinds)}")
    return not findings


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=float, default=600, help="the time after which no further fault begins (default: 600)")
    parser.add_argument("--nodes", type=int, choices=[3, 5], default=5, help="the size of the cluster (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS, metavar="FAULT", help=f"some of: {', '.join(FAULTS)}")
    parser.add_argument("--flags", default="--preset one-redis", help="the settings of the nodes (default: %(default)s)")
    arguments, history = parser.parse_args(), History()
    enter_namespace()
    with running(arguments.binary, arguments.nodes, arguments.flags.split()) as cluster:
        try:
            faults = asyncio.run(record(cluster, history, arguments.seconds, arguments.seed, arguments.faults))
            contents = asyncio.run(read_contents(history))
        finally:
            with open("history.log", "w") as log:
                log.writelines(f"{operation}\n" for operation in history.operations)
        if not report(history, faults, contents):
            sys.exit(1)


if __name__ == "__main__":
    main()
