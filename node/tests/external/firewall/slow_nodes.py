"""Checks three nodes with `--preset one-redis` in fixed situations, in which a node is paused, deposed or slow.

Each check has its own cluster, and takes about half a minute. Needs root, nftables and iproute2.
"""

import argparse
import asyncio
import contextlib
import os
import socket
import sys
from collections.abc import Callable, Coroutine
from typing import Any

from clients import QUICK_S, Client, Command, History, Operation, encode, now, transaction
from cluster import PRESET, Cluster, running
from fault_rules import QUICK_SHARE
from faults import ADAPTATION_S
from network import HOST, delay, enter_namespace, mend, partition, port

FAULT_S = 12
# Longer than the interval between sync sessions, which could still deliver an old write.
AFTERMATH_S = 12
SELL = ["EVAL", "return tonumber(redis.call('get', KEYS[1])) > 0 and redis.call('decr', KEYS[1])", "1", "stock"]
MOVE = ["LMOVE", "waiting", "active", "LEFT", "RIGHT"]


async def attempt(node: int, *commands: Command) -> Operation:
    """Sends commands over a new connection."""
    operation = Operation(commands[-1][0], "")
    client = Client(node, History())
    await client.call(operation, *commands)
    client.disconnect()
    return operation


async def execute(node: int, *commands: Command) -> Any:
    """Runs the commands as one transaction, which must be answered."""
    operation = await attempt(node, *transaction(*commands))
    assert operation.outcome == "answered", f"{commands} failed: {operation}"
    return operation.reply


async def read(node: int, *commands: Command) -> Any:
    """Repeats the reads until they are answered."""
    deadline = now() + 2 * ADAPTATION_S
    while (operation := await attempt(node, *transaction(*commands))).outcome != "answered":
        assert now() < deadline, f"n{node} does not answer: {operation}"
        await asyncio.sleep(0.2)
    return operation.reply


def connect(node: int) -> socket.socket:
    return socket.create_connection((HOST, port(node) + 1), timeout=ADAPTATION_S)


def accepted_connection(node: int) -> socket.socket:
    connection = connect(node)
    connection.sendall(encode(["PING"]))
    assert connection.recv(100) == b"+PONG\r\n"
    return connection


async def abandon(connections: list[socket.socket], commands: list[Command]) -> None:
    """Sends one command over each connection, and closes them like clients that time out."""
    for connection, command in zip(connections, commands, strict=True):
        connection.sendall(encode(command))
    await asyncio.sleep(1)
    for connection in connections:
        connection.close()


async def expect_unchanged(cluster: Cluster, reads: list[Command], expected: list[Any]) -> None:
    await cluster.await_ready()
    deadline = now() + AFTERMATH_S
    while now() < deadline:
        await asyncio.sleep(2)
        for node in range(cluster.size):
            values = zip(reads, expected, await read(node, *reads), strict=True)
            changes = [f"{command[1]} from {old} to {new}" for command, old, new in values if old != new]
            assert not changes, f"{len(changes)} of {len(reads)} keys changed at n{node}: {'; '.join(changes)}"


async def expect_quick_writes(nodes: list[int]) -> str:
    """Writes from the start of a fault, and judges the writes after the time to adapt."""
    history = History()
    since = now() + ADAPTATION_S
    tasks = [asyncio.create_task(Client(node, history).run(Client.mark)) for node in nodes]
    await asyncio.sleep(ADAPTATION_S + 6)
    history.has_ended = True
    await asyncio.gather(*tasks)

    results = []
    for node in nodes:
        writes = [it for it in history.operations if it.node == node and it.start > since]
        quick = sum(it.outcome == "answered" and it.end - it.start < QUICK_S for it in writes)
        results.append(f"n{node} answered {quick} of {len(writes)} writes within {QUICK_S} s")
        assert writes and quick >= QUICK_SHARE * len(writes), results[-1]
    return "; ".join(results)


async def paused_primary(cluster: Cluster, primary: int, others: list[int]) -> str:
    """A primary that resumes does not run the commands that have waited in its sockets."""
    await execute(primary, ["SET", "session", "first"], ["SET", "lock", "first"], ["RPUSH", "jobs", "a", "b"])
    connections = [accepted_connection(primary) for _ in range(3)]
    with accepted_connection(primary) as patient:
        cluster.pause(primary)
        end = now() + FAULT_S
        # The kernel completes these connections, which the node has yet to accept.
        connections += [connect(primary) for _ in range(2)]
        patient.sendall(encode(["SET", "patient", "old"]))
        await abandon(
            connections, [["SET", "session", "old"], ["DEL", "lock"], ["LPOP", "jobs"], ["INCR", "count"], ["SET", "mode", "old"]]
        )

        await read(others[0], ["GET", "session"])
        await execute(others[0], ["DEL", "session"], ["SET", "lock", "second"], ["LPOP", "jobs"], ["INCR", "count"], ["SET", "mode", "new"])
        await asyncio.sleep(end - now())
        cluster.resume(primary)

        reads: list[Command] = [["GET", key] for key in ("session", "lock", "count", "mode", "patient")]
        await expect_unchanged(cluster, [*reads, ["LRANGE", "jobs", "0", "-1"]], [None, "second", "1", "new", None, ["b"]])
        with contextlib.suppress(ConnectionResetError):
            assert patient.recv(100) == b"", "a connection from before the pause was served"
    return "no key changed"


async def deposed_primary(cluster: Cluster, primary: int, others: list[int]) -> str:
    """The writes that a primary could not replicate do not merge when its partition ends."""
    await execute(primary, ["INCR", "stock"], ["SET", "kept", "first"], ["RPUSH", "waiting", "a"])
    writes: list[Command] = [SELL, MOVE, ["DEL", "kept"], ["SET", "new", "old"], ["SADD", "set", "old"], ["HSET", "hash", "field", "old"]]
    connections = [accepted_connection(primary) for _ in writes]
    partition([primary], others)
    end = now() + FAULT_S
    # The primary still has its lease, so it executes these.
    await abandon(connections, writes)

    await read(others[0], ["GET", "stock"])
    await execute(others[0], SELL, MOVE, ["LREM", "active", "1", "a"])
    await asyncio.sleep(end - now())
    mend()

    reads: list[Command] = [["GET", "stock"], ["LLEN", "active"], ["GET", "kept"], ["GET", "new"], ["SCARD", "set"], ["HLEN", "hash"]]
    await expect_unchanged(cluster, reads, ["0", 0, "first", None, 0, 0])
    return "no key changed"


async def slow_primary(_: Cluster, primary: int, others: list[int]) -> str:
    """The majority replaces a primary that is slow, but never silent for long enough to count as dead."""
    delay([primary], others, round_trip_s=1.6)
    return await expect_quick_writes(others)


async def slow_follower(cluster: Cluster, primary: int, others: list[int]) -> str:
    """Writes do not wait for a distant follower, and the primary keeps its role."""
    far, near = others
    delay([far], [primary, near], round_trip_s=0.6)
    result = await expect_quick_writes([primary, near])
    assert cluster.primary_named_by(near) == primary, "a healthy primary lost its role"
    return result


async def slow_links(cluster: Cluster, _: int, others: list[int]) -> str:
    """Every node answers while all links have the longest supported round trip."""
    nodes = range(cluster.size)
    delay(nodes, others, round_trip_s=1.5)
    await asyncio.sleep(ADAPTATION_S)
    start = now()
    for _round in range(3):
        await asyncio.gather(*(execute(node, ["INCR", "count"]) for node in nodes))
    return f"three writes at each node took {now() - start:.1f} s"


Check = Callable[[Cluster, int, list[int]], Coroutine[None, None, str]]
CHECKS: dict[str, Check] = {
    "paused-primary": paused_primary,
    "deposed-primary": deposed_primary,
    "slow-primary": slow_primary,
    "slow-follower": slow_follower,
    "slow-links": slow_links,
}


async def run(cluster: Cluster, check: Check) -> str:
    await cluster.await_ready()
    for node in range(cluster.size):
        await read(node, ["GET", "session"])
    primary = await cluster.primary()
    return await check(cluster, primary, cluster.others(primary))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=os.path.abspath)
    parser.add_argument("--checks", nargs="+", choices=CHECKS, default=list(CHECKS), metavar="CHECK", help=f"some of: {', '.join(CHECKS)}")
    arguments = parser.parse_args()
    enter_namespace()

    has_failed = False
    for name in arguments.checks:
        mend()
        try:
            with running(arguments.binary, 3, PRESET) as cluster:
                print(f"{name} passed: {asyncio.run(run(cluster, CHECKS[name]))}", flush=True)
        except (AssertionError, OSError) as failure:
            print(f"{name} FAILED: {failure!r}", flush=True)
            has_failed = True
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
