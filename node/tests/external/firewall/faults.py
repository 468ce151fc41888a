"""The faults of `history.py`. Each leaves a majority connected, and records what `fault_rules.py` needs to judge it."""

import asyncio
import random
from dataclasses import dataclass, field

from clients import MARK_TIMEOUT_S, Client, History, Operation, now
from cluster import Cluster, wait_until
from network import cut, delay, mend, partition

# The shortest and longest round trip of each fault that delays packets, in seconds.
ROUND_TRIPS_S = {"slow node": (0.6, 3.0), "slow links": (0.3, 1.5), "very slow links": (1.5, 3.0)}
FAULTS = ["kill", "restart", "pause", "isolate", "cut", "cut one way", "cut and kill", *ROUND_TRIPS_S]
# The time that a cluster has to adapt to a fault.
ADAPTATION_S = 10
# A primary that is absent for this long has been replaced.
REPLACED_AFTER_S = 5


@dataclass
class Fault:
    kind: str
    victim: int
    others: list[int]
    hits_primary: bool
    # The fault was in force during this whole interval.
    start: float = 0
    end: float = 0
    # A read of all marks at the majority, shortly before an absent victim returned.
    checkpoint: Operation | None = None
    # A flush at a primary that was cut off.
    flush: Operation | None = None
    # The writes of patient clients over slow links.
    probes: list[Operation] = field(default_factory=list)


async def strike(cluster: Cluster, history: History, kind: str, dice: random.Random) -> Fault:
    """Applies one fault, usually to the primary, and ends it."""
    primary = await cluster.primary()
    order = dice.sample(range(cluster.size), cluster.size)
    if dice.random() < 0.7:
        order.sort(key=lambda node: node != primary)
    fault = Fault(kind, order[0], order[1:], hits_primary=order[0] == primary)

    history.rush_until = now() + 0.3
    await asyncio.sleep(dice.uniform(0.15, 0.25))
    victims = order if kind.endswith("links") else order[: 2 if kind.startswith("cut") else 1]
    history.note(f"{kind} {' and '.join(f'n{node}' for node in victims)}; the primary is n{primary}")
    seconds = await begin(cluster, history, fault, dice)
    fault.start = now()
    await asyncio.sleep(seconds)
    await observe(history, fault)
    fault.end = now()

    history.note("repair")
    await asyncio.to_thread(mend)
    if kind.endswith("kill") or kind == "restart":
        cluster.start(fault.victim)
    elif kind == "pause":
        cluster.resume(fault.victim)
    return fault


async def begin(cluster: Cluster, history: History, fault: Fault, dice: random.Random) -> float:
    """Returns how long the fault should last. The firewall changes in a thread, so that it meets requests in flight."""
    kind = fault.kind
    victim = fault.victim
    if kind in ROUND_TRIPS_S:
        round_trip_s = dice.uniform(*ROUND_TRIPS_S[kind])
        history.note(f"the round trip is {round_trip_s:.2f} s")
        await asyncio.to_thread(delay, [victim] if kind == "slow node" else range(cluster.size), fault.others, round_trip_s)
        return ADAPTATION_S + dice.uniform(4, 8)
    if kind == "restart":
        process = cluster.nodes[victim]
        process.terminate()
        await wait_until(lambda: process.poll() is not None, "a node does not stop")
        return 0

    seconds = dice.uniform(1, 20)
    if kind == "pause":
        cluster.pause(victim)
    elif kind == "isolate":
        # Of five nodes, a follower may share the victim's side.
        followers = [fault.others.pop()] if len(fault.others) > 2 and dice.random() < 0.5 else []
        await asyncio.to_thread(partition, [victim, *followers], fault.others)
        if fault.hits_primary and seconds > ADAPTATION_S:
            fault.flush = await abandon_flush(history, victim)
    elif kind == "cut one way":
        sender, receiver = dice.sample([victim, fault.others[0]], 2)
        await asyncio.to_thread(cut, [sender], [receiver])
    elif kind.startswith("cut"):
        await asyncio.to_thread(partition, [victim], fault.others[:1])

    if kind == "cut and kill":
        await asyncio.sleep(dice.uniform(0, 5))
        history.note(f"kill n{victim}")
    if kind.endswith("kill"):
        cluster.kill(victim)
        # A supervisor may restart the node before its peers have noticed anything.
        return dice.choice([0, seconds / 2])
    return seconds


async def abandon_flush(history: History, node: int) -> Operation:
    """Sends a flush to a primary that is about to be replaced. Every rule fails if it takes effect."""
    client = Client(node, history)
    client.timeout_s = MARK_TIMEOUT_S
    flush = Operation("FLUSHALL", "all keys")
    await client.call(flush, ["FLUSHALL"])
    client.disconnect()
    return flush


async def observe(history: History, fault: Fault) -> None:
    async def send(node: int, action: str, key: str) -> Operation:
        operation = Operation(action, key)
        client = Client(node, history)
        await client.call(operation, [action, key])
        client.disconnect()
        return operation

    if fault.kind in ("pause", "isolate", "kill") and now() - fault.start >= REPLACED_AFTER_S:
        read = await send(fault.others[0], "SMEMBERS", "marks")
        if read.outcome == "answered":
            fault.checkpoint = read
    elif fault.kind == "slow links":
        fault.probes = await asyncio.gather(*(send(node, "INCR", "counter") for node in [fault.victim, *fault.others]))
