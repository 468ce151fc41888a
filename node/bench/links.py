#!/usr/bin/env python3
"""Measures replication and repair over slow links, beside Valkey.

    sudo python3 node/bench/links.py target/release/rumour [ROW...]

Each row starts three servers in the network namespaces of regions.py. One of them is 100 ms away. Byte counts include all headers and the
background traffic. It needs valkey-server on PATH.
"""

import argparse
import contextlib
import itertools
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from regions import Client, network, wait
from sites import FAR, NEAR, ONE_WAY_S, WRITER, Rumour, Sites, Valkey

Command = list[bytes]
VALUE_BYTES = 1_000
OUTAGE_S = 20
LIMIT_S = 240
# A periodic sync session runs within this time, so that late repair traffic is counted too.
AFTERMATH_S = 15


class Load(threading.Thread):
    """Sends numbered commands at a steady rate."""

    def __init__(self, client: Client, per_s: float, command: Callable[[int], Command]) -> None:
        super().__init__(daemon=True)
        self.client = client
        self.per_s = per_s
        self.command = command
        self.count = 0
        self.stopped = threading.Event()

    def run(self) -> None:
        began = time.monotonic()
        while not self.stopped.wait(0.02):
            due = int((time.monotonic() - began) * self.per_s)
            self.client.call([self.command(number) for number in range(self.count, due)])
            self.count = due

    def __enter__(self) -> None:
        self.start()

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.join()


def set_value(number: int) -> Command:
    return [b"SET", b"key:%d" % number, os.urandom(VALUE_BYTES)]


def add_members(numbers: Iterable[int]) -> Command:
    return [b"ZADD", b"scores", *(word for number in numbers for word in (b"%d" % random.randrange(10**9), b"member:%d" % number))]


def send_all(client: Client, commands: Iterator[Command]) -> None:
    while batch := list(itertools.islice(commands, 100)):
        client.call(batch)


def await_replication(sites: Sites) -> None:
    mark = os.urandom(8)
    sites.ask(WRITER, b"SET", b"mark", mark)
    wait("the writes arrive", LIMIT_S, lambda: all(sites.ask(server, b"GET", b"mark") == mark for server in (NEAR, FAR)))


def cut(mbit: int, sites: Sites) -> str:
    """The link is 60 % full of values, and is cut for 20 s."""
    sites.link.limit(mbit)
    per_s = int(0.6 * sites.link.bytes_per_s / VALUE_BYTES)
    load = Load(sites.start_all(), per_s, set_value)
    far = sites.client(FAR)
    with load:
        time.sleep(5)
        sites.switch.cut_off = FAR
        before = load.count
        time.sleep(OUTAGE_S)
        sites.link.bytes.clear()
        sites.switch.cut_off = None

        def is_level() -> bool:
            time.sleep(0.2)
            return None not in far.call([[b"GET", b"key:%d" % number] for number in range(load.count - per_s, before, -per_s)])

        took = wait("the lag falls below 1 s", LIMIT_S / 2, is_level)
        return f"level in {took:.0f} s; {sites.link.received(FAR) / (load.count - before) / VALUE_BYTES:.2f} times the values"


def restart(sites: Sites) -> str:
    """A server in the east restarts, and needs 50 MB."""
    keys = 50_000
    send_all(sites.start_all(), map(set_value, range(keys)))
    await_replication(sites)
    sites.link.limit(20)
    sites.restart(NEAR)
    took = wait("the server answers", LIMIT_S, lambda: sites.ask(NEAR, b"EXISTS", b"mark"))
    present = sites.client(NEAR).call([[b"EXISTS", b"key:%d" % number] for number in range(0, keys, keys // 100)]).count(b":1")
    time.sleep(AFTERMATH_S)
    copies = sites.link.received(NEAR) / keys / VALUE_BYTES
    western = sites.link.bytes[FAR, NEAR] / sites.link.received(NEAR)
    return f"{copies:.2f} copies, {western:.0%} from the west; answers after {took:.0f} s with {present} %; {sites.describe_memory(NEAR)}"


def restart_full(sites: Sites) -> str:
    """All servers are close to each other, and evict at 30 MB. One of them restarts."""
    sites.link.one_way_s = 0
    sites.limit_memory("30mb")
    client = sites.start_all()
    for first in range(0, 60_000, 2_000):
        send_all(client, map(set_value, range(first, first + 2_000)))
        await_replication(sites)
    time.sleep(AFTERMATH_S)
    sites.restart(NEAR)
    wait("the server answers", LIMIT_S, lambda: sites.ask(NEAR, b"EXISTS", b"mark"))
    time.sleep(2 * AFTERMATH_S)
    keys = int((sites.ask(NEAR, b"DBSIZE") or b":0")[1:])
    return f"{sites.link.received(NEAR) / max(keys, 1) / VALUE_BYTES:.2f} copies; {sites.describe_memory(NEAR)}"


def restart_large(add: Callable[[int], Command], length: bytes, sites: Sites) -> str:
    """A collection of 100 MB keeps growing while a server in the east restarts. `add` returns a command without its value."""
    elements = 100_000
    numbers = itertools.count()

    def grow(_: int) -> Command:
        return [*add(next(numbers)), os.urandom(VALUE_BYTES)]

    def has_all_elements() -> bool:
        time.sleep(0.5)
        return int((sites.ask(NEAR, length, b"large") or b":0")[1:]) >= elements

    # Lists and streams are routed, and their primary may be in the west.
    sites.link.one_way_s = 0
    client = sites.start_all()
    for _ in range(0, elements, 10_000):
        send_all(client, map(grow, range(10_000)))
        await_replication(sites)
    sites.link.one_way_s = ONE_WAY_S
    with Load(client, 20, grow):
        sites.restart(NEAR)
        wait("the collection arrives", LIMIT_S, has_all_elements)
        time.sleep(AFTERMATH_S)
    return f"{sites.link.received(NEAR) / next(numbers) / VALUE_BYTES:.2f} copies; {sites.describe_memory(NEAR)}"


def large_set(members: int, sites: Sites) -> str:
    """A sorted set gets 400 writes a second. A server pauses for 20 s, and then restarts with a fifth of a core."""
    client = sites.start_all()
    for first in range(0, members, 50_000):
        send_all(client, (add_members(range(number, number + 500)) for number in range(first, first + 50_000, 500)))
        await_replication(sites)
    time.sleep(AFTERMATH_S)

    def has_all_members() -> bool:
        time.sleep(0.5)
        return sites.ask(NEAR, b"ZCARD", b"scores") == b":%d" % members

    with Load(client, 400, lambda _: add_members([random.randrange(1, members)])):
        paused = pause(sites)
        sites.restart(NEAR)
        with starving(sites.pid(NEAR)):
            took = wait(f"{paused}; the set arrives", LIMIT_S, has_all_members)
    time.sleep(AFTERMATH_S)
    copy_bytes = sum(len(b"member:%d" % number) + sites.MEMBER_BYTES for number in range(members))
    copies = sites.link.received(NEAR) / copy_bytes
    return f"{paused}; restart: {copies:.2f} copies of {copy_bytes / 1e6:.1f} MB in {took:.0f} s, {sites.describe_memory(NEAR)}"


def pause(sites: Sites) -> str:
    """Counts both directions, from the start of the pause until the server has its last write. Later traffic is shown separately."""
    os.kill(sites.pid(NEAR), signal.SIGSTOP)
    sites.link.bytes.clear()
    time.sleep(OUTAGE_S)
    sites.ask(WRITER, b"ZADD", b"scores", b"-1", b"member:0")
    os.kill(sites.pid(NEAR), signal.SIGCONT)
    wait("the server catches up", LIMIT_S, lambda: sites.ask(NEAR, b"ZSCORE", b"scores", b"member:0") == b"-1")
    catch_up = sites.link.exchanged(NEAR)
    time.sleep(AFTERMATH_S)
    later = sites.link.exchanged(NEAR) - catch_up
    return f"pause: {catch_up / 1e6:.2f} MB to catch up, then {later / 1e6:.2f} MB in {AFTERMATH_S} s of writes"


@contextlib.contextmanager
def starving(pid: int) -> Iterator[None]:
    """Makes a process share one core with four busy ones."""
    busy = [subprocess.Popen([sys.executable, "-c", "while True: pass"]) for _ in range(4)]
    try:
        core = {min(os.sched_getaffinity(0))}
        for thread in [*map(int, os.listdir(f"/proc/{pid}/task")), *(process.pid for process in busy)]:
            os.sched_setaffinity(thread, core)
        yield
    finally:
        for process in busy:
            process.kill()
            process.wait()


def edits(sites: Sites) -> str:
    """A string of 1 MB gets small changes."""
    rounds = 50
    client = sites.start_all()
    client.call([[b"SET", b"large", os.urandom(10**6)]])
    await_replication(sites)
    costs = []
    for name, *arguments in [[b"EXPIRE", b"1000"], [b"GETEX", b"EX", b"2000"], [b"APPEND", b"more"]]:
        sites.link.bytes.clear()
        for _ in range(rounds):
            client.call([[name, b"large", *arguments]])
            time.sleep(0.01)
        await_replication(sites)
        costs.append(f"{name.decode()} {sites.link.received(FAR) // rounds} bytes")
    return ", ".join(costs)


def large_requests(sites: Sites) -> str:
    """The west does not own a key. It reads 8 MB over 8 Mbit/s, and routes 2 MB over 4 Mbit/s."""
    if not isinstance(sites, Rumour):
        return "does not apply"
    sites.flags += ["--replicas", "1"]
    client = sites.start_all()
    far = sites.client(FAR)

    def seconds(client: Client, command: Command) -> float:
        began = time.monotonic()
        client.call([command])
        return time.monotonic() - began

    key = next(key for key in (b"key:%d" % number for number in range(100)) if seconds(client, [b"GET", key]) < 0.05)
    value = os.urandom(8 * 10**6)
    client.call([[b"SET", key, value]])
    time.sleep(2)
    sites.link.limit(8)
    began = time.monotonic()
    if far.call([[b"GET", key]]) != [value]:
        return "GET misses"
    read_s = time.monotonic() - began
    sites.link.limit(4)
    far.call([[b"RUMOUR.ROUTE", b"ALL"]])
    return f"GET {read_s:.1f} s, SET {seconds(far, [b'SET', key, value[: 2 * 10**6]]):.1f} s"


def loss(controller: str, sites: Sites) -> str:
    """A link of 40 Mbit/s loses 1 % of its packets, and 3 MB are written each second."""
    seconds = 20
    sites.use_congestion_control(controller)
    load = Load(sites.start_all(), 3e6 / VALUE_BYTES, set_value)
    sites.link.limit(40)
    sites.link.loss = 0.01
    with load:
        time.sleep(seconds)
        arrived = sites.client(FAR).call([[b"EXISTS", b"key:%d" % number] for number in range(0, load.count, 100)]).count(b":1")
    return f"{arrived * 100 * VALUE_BYTES / seconds / 1e6:.2f} MB/s"


ROWS: dict[str, Callable[[Sites], str]] = {
    "cut-4": partial(cut, 4),
    "cut-20": partial(cut, 20),
    "restart": restart,
    "restart-full": restart_full,
    "restart-hash": partial(restart_large, lambda number: [b"HSET", b"large", b"%d" % number], b"HLEN"),
    "restart-list": partial(restart_large, lambda _: [b"RPUSH", b"large"], b"LLEN"),
    "restart-stream": partial(restart_large, lambda _: [b"XADD", b"large", b"*", b"field"], b"XLEN"),
    "medium-set": partial(large_set, 100_000),
    "large-set": partial(large_set, 1_000_000),
    "edits": edits,
    "large-requests": large_requests,
    "loss-cubic": partial(loss, "cubic"),
    "loss-bbr": partial(loss, "bbr"),
}
PRODUCTS: dict[str, type[Rumour | Valkey]] = {"rumour": Rumour, "valkey": Valkey}


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("binary", help="the rumour to measure")
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)} (default: all)")
    parser.add_argument("--only", choices=PRODUCTS, help="measure only this product")
    args = parser.parse_args()
    if unknown := set(args.rows) - ROWS.keys():
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    if args.only != "rumour" and not shutil.which("valkey-server"):
        parser.error("valkey-server is not on PATH: install it, or pass --only rumour")

    for row, product in itertools.product(args.rows or ROWS, [args.only] if args.only else PRODUCTS):
        with network(args.binary, delay_s=0, loss=0) as (regions, switch):
            try:
                result = ROWS[row](PRODUCTS[product](regions, switch))
            except (OSError, SystemExit) as failure:
                result = f"FAILED: {failure}"
        print(f"{row:15} {product:7} {result}", flush=True)


if __name__ == "__main__":
    main()
