#!/usr/bin/env python3
"""Runs the load from which the compiler learns which code is hot. Usage: train.py BINARY

The load resembles an application and differs from the benchmarks, so that these still predict what users get. The number
of requests is fixed, so a busy machine takes longer but gives a similar profile.
"""

import contextlib
import hashlib
import itertools
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from nodes import Client, TrainingError, encode, running_cluster

ATTEMPTS = 3
CLIENTS = 12
# The numbers of actions that a client sends at once.
PIPELINES = (1, 1, 1, 1, 3, 8, 24, 48)
# The number of users in a burst. With so few, different nodes write the same keys at once.
BURST_USERS = 300
# An overloaded cluster refuses some requests. Beyond this share, the profile would describe the error paths.
ERROR_SHARE_LIMIT = 0.05

SCRIPTS = {
    "throttle": """
        local used = redis.call('INCRBY', KEYS[1], ARGV[1])
        if redis.call('PTTL', KEYS[1]) < 0 then redis.call('PEXPIRE', KEYS[1], 30000) end
        if used > 500 then return redis.call('DECR', KEYS[1]) end
        return used""",
    "window": """
        redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, tonumber(ARGV[1]) - 100000)
        redis.call('ZADD', KEYS[1], ARGV[1], 'at' .. ARGV[1])
        return {redis.call('ZCARD', KEYS[1]), 'allowed'}""",
    "checkout": """
        local number = redis.call('HINCRBY', KEYS[1], 'receipts', 1)
        redis.call('HSET', KEYS[1], 'buyer', cmsgpack.pack({ARGV[1], number}))
        local length = redis.call('RPUSH', KEYS[2], cjson.encode({number = number, note = ARGV[2]}))
        if length > 5 then return cjson.decode(redis.call('LPOP', KEYS[2])).note end
        return cmsgpack.unpack(redis.call('HMGET', KEYS[1], 'buyer', 'orders')[1])""",
    "consume": """
        if redis.call('XLEN', KEYS[1]) < 4 then redis.pcall('XGROUP', 'CREATE', KEYS[1], 'packers', '0') end
        local read = redis.pcall('XREADGROUP', 'GROUP', 'packers', ARGV[1], 'COUNT', 2, 'STREAMS', KEYS[1], '>')
        if not read or read.err then return 0 end
        for _, entry in ipairs(read[1][2]) do redis.call('XACK', KEYS[1], 'packers', entry[1]) end
        return 1""",
}


@dataclass(frozen=True)
class Burst:
    """A rush on a few keys, with only the actions that begin with these commands."""

    commands: tuple[str, ...]
    requests: int
    # Whether clients use every node, rather than the first.
    everywhere: bool = False


@dataclass(frozen=True)
class Stage:
    name: str
    nodes: int
    requests: int
    flags: tuple[str, ...] = ()
    # A command that each connection sends first.
    setup: str = "PING"
    users: int = 3_000
    # Whether a further node joins at the end, and copies its keys.
    grows: bool = False
    bursts: tuple[Burst, ...] = ()


COUNTERS_AND_HASHES = ("INCR", "HSET", "HINCRBY")
STAGES = (
    Stage("one node", 1, 200_000, flags=("--snapshots=snapshots", "--snapshot-every=3s")),
    Stage(
        "three nodes",
        3,
        180_000,
        grows=True,
        bursts=(Burst(("SET", *COUNTERS_AND_HASHES), 20_000), Burst(COUNTERS_AND_HASHES, 50_000, everywhere=True)),
    ),
    Stage(
        "quorum", 3, 40_000, setup="RUMOUR.NAMESPACE SET default  read quorum write quorum", users=500, bursts=(Burst(("GET",), 25_000),)
    ),
    Stage("five nodes", 5, 40_000, users=500, bursts=(Burst(("GET", "INCR"), 35_000),)),
    Stage("the preset", 3, 50_000, flags=("--preset=one-redis",), users=500),
    Stage("full nodes", 3, 100_000, flags=("--max-memory=3mb",), users=20_000),
)


class Workload:
    """Draws pipelines from a file like actions.txt. If commands are given, only actions that begin with one of them are drawn."""

    def __init__(self, actions: Path, seed: str, users: int, commands: tuple[str, ...] = ()) -> None:
        lines = actions.read_text().splitlines()
        rows = [line.split(" ", 1) for line in lines if line and not line.startswith("#")]
        if commands:
            rows = [row for row in rows if row[1].split()[0] in commands]
        self.actions = [action for _, action in rows]
        self.weights = list(itertools.accumulate(float(weight) for weight, _ in rows))
        self.random = random.Random(seed)
        self.users = users
        self.letters = self.random.randbytes(6_000).hex()
        self.scripts = {name: hashlib.sha1(source.encode(), usedforsecurity=False).hexdigest() for name, source in SCRIPTS.items()}

    def pipeline(self) -> list[bytes]:
        length = self.random.choice(PIPELINES)
        actions = self.random.choices(self.actions, cum_weights=self.weights, k=length)
        # A batch job repeats one action, whereas a shared connection mixes them.
        if self.random.random() < 0.6:
            actions = actions[:1] * length
        return [request for action in actions for request in self.requests(action)]

    def skewed(self, limit: int) -> int:
        """Returns a number below the limit. Small numbers are more likely."""
        return int(limit * self.random.random() ** 3)

    def requests(self, action: str) -> list[bytes]:
        number = self.random.getrandbits(20)
        start = number % 4_001
        shop = number % 37
        commands = action.format(
            user=self.skewed(self.users),
            item=self.skewed(4 * self.users),
            shop=shop,
            tag=f"{{shop{shop}}}",
            number=number,
            small=number % 59 + 1,
            digit=number % 7,
            word=self.letters[start : start + 4 + number % 19],
            text=self.letters[start : start + 24 + 24 * self.skewed(25)],
            document=self.letters,
            **self.scripts,
        )
        return [encode(command.split()) for command in commands.split(";")]


def apply_load(stage: Stage, workload: Workload, ports: list[int], requests: int) -> Counter[str]:
    """Sends at least this many requests to the ports, and returns the errors."""
    errors: Counter[str] = Counter()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(contextlib.closing(Client(ports[index % len(ports)]))) for index in range(CLIENTS)]
        for client in clients:
            client.call(*stage.setup.split(" "))
        for client in clients[::4]:
            client.call("HELLO", "3")
        # The confirmation is a pushed message, so no reply is awaited.
        clients[0].socket.sendall(encode(["SUBSCRIBE", "news:0", "news:1"]))
        for source in SCRIPTS.values():
            clients[0].call("SCRIPT", "LOAD", source)

        while requests > 0:
            # The pipelines are drawn first, so that they arrive together as at a busy node.
            pipelines = [workload.pipeline() for _ in clients]
            for client, pipeline in zip(clients, pipelines, strict=True):
                client.send(pipeline)
                requests -= len(pipeline)
            for client in clients:
                errors.update(client.receive())
    return errors


def run_stage(binary: Path, stage: Stage) -> None:
    began = time.monotonic()
    actions = Path(__file__).with_name("actions.txt")
    workload = Workload(actions, stage.name, stage.users)
    requests = stage.requests + sum(burst.requests for burst in stage.bursts)
    with running_cluster(binary, stage.nodes, stage.flags) as cluster:
        # Keys with one writer take other paths than keys with several.
        errors = apply_load(stage, workload, cluster.ports[:1], stage.requests * 3 // 4)
        for burst in stage.bursts:
            ports = cluster.ports if burst.everywhere else cluster.ports[:1]
            errors += apply_load(stage, Workload(actions, stage.name, BURST_USERS, burst.commands), ports, burst.requests)
        errors += apply_load(stage, workload, cluster.ports, stage.requests // 4)
        if errors.total() > ERROR_SHARE_LIMIT * requests:
            raise TrainingError(f"too many requests have failed: {errors.most_common(3)}")

        if stage.grows:
            cluster.add_nodes(1)
        with contextlib.closing(Client(cluster.ports[0])) as client:
            client.send([encode(command.split()) for command in ("KEYS cart:1*", "DEL catalogue active mail", "FLUSHALL ASYNC")])
            errors.update(client.receive())

    print(f"{stage.name}: {requests} requests in {time.monotonic() - began:.0f} s", flush=True)
    for error, count in errors.most_common(3):
        print(f"  {count} times: {error}", flush=True)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit("usage: train.py BINARY")
    binary = Path(sys.argv[1]).resolve(strict=True)
    # The default action would leave the nodes running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for stage in STAGES:
        for _ in range(ATTEMPTS):
            try:
                run_stage(binary, stage)
                break
            except (OSError, subprocess.SubprocessError, TrainingError) as error:
                print(f"{stage.name}: {error}", flush=True)
        else:
            sys.exit(f"the training has failed {ATTEMPTS} times; fix the cause above, or use a less busy machine")


if __name__ == "__main__":
    main()
