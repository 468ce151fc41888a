"""Three servers for links.py: two in the east, and one in the west behind a slow link."""

import contextlib
import random
import re
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from regions import START_LIMIT_S, Client, Region, Switch, run, settled, wait

WRITER, NEAR, FAR = range(3)
ONE_WAY_S = 0.05
# The link drops a frame that would wait longer than this.
QUEUE_S = 0.2


class Link:
    """Shapes the traffic between east and west, and counts the bytes that each server receives."""

    def __init__(self) -> None:
        self.bytes_per_s = float("inf")
        self.one_way_s = ONE_WAY_S
        self.loss = 0.0
        self.random = random.Random(7)
        self.free_at = {True: 0.0, False: 0.0}
        self.bytes: Counter[tuple[int, int]] = Counter()

    def limit(self, mbit: float) -> None:
        self.bytes_per_s = mbit * 1e6 / 8

    def arrival(self, source: int, target: int, size: int) -> float | None:
        at = time.monotonic()
        if FAR in (source, target):
            is_westward = target == FAR
            begins = max(at, self.free_at[is_westward])
            if begins - at > QUEUE_S or self.random.random() < self.loss:
                return None
            self.free_at[is_westward] = begins + size / self.bytes_per_s
            at = self.free_at[is_westward] + self.one_way_s
        self.bytes[source, target] += size
        return at

    def received(self, target: int) -> int:
        return sum(self.bytes[source, target] for source in (WRITER, NEAR, FAR))

    def exchanged(self, server: int) -> int:
        return self.received(server) + sum(self.bytes[server, target] for target in (WRITER, NEAR, FAR))


class Sites(ABC):
    """The servers of one product."""

    # The size of a sorted set's member in a full transfer, without its name.
    MEMBER_BYTES: int

    def __init__(self, regions: Sequence[Region], switch: Switch) -> None:
        self.regions = regions
        self.switch = switch
        self.link = Link()
        self.flags: list[str] = []
        switch.shape = self.link.arrival

    @abstractmethod
    def start(self, server: int) -> None: ...

    @abstractmethod
    def is_complete(self) -> bool: ...

    @abstractmethod
    def use_congestion_control(self, name: str) -> None: ...

    @abstractmethod
    def limit_memory(self, size: str) -> None: ...

    def start_all(self) -> Client:
        """Returns a client of the writer."""
        for server in (WRITER, NEAR, FAR):
            self.start(server)
        wait("the servers are connected", 2 * START_LIMIT_S, self.is_complete)
        return self.client(WRITER)

    def restart(self, server: int) -> None:
        self.regions[server].kill()
        self.link.bytes.clear()
        self.start(server)

    def client(self, server: int) -> Client:
        return Client(self.regions[server])

    def ask(self, server: int, *command: bytes) -> bytes | None:
        """Returns None while the server does not answer, or answers with an error."""
        with contextlib.suppress(OSError, SystemExit):
            return self.client(server).call([command])[0]
        return None

    def pid(self, server: int) -> int:
        process = self.regions[server].process
        assert process
        return process.pid

    def describe_memory(self, server: int) -> str:
        peak_kb = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.pid(server)}/status").read_text())[0]
        used = re.findall(rb"used_memory:(\d+)", self.ask(server, b"INFO", b"memory") or b"")[0]
        return f"peak {int(peak_kb) * 1024 / 1e6:.0f} MB for {int(used) / 1e6:.0f} MB of data"


class Rumour(Sites):
    # The score, a stamp of 23 bytes, and four lengths and flags.
    MEMBER_BYTES = 35

    def start(self, server: int) -> None:
        zone = "west" if server == FAR else "east"
        self.regions[server].start(self.regions, ["--zone", zone, "--bootstrap-expect", "3", *self.flags])

    def is_complete(self) -> bool:
        time.sleep(0.5)
        return settled(self.regions)

    def use_congestion_control(self, name: str) -> None:
        self.flags += ["--congestion-control", name]

    def limit_memory(self, size: str) -> None:
        self.flags += ["--max-memory", size]


class Valkey(Sites):
    """The writer is the primary. Its backlog is large enough for every cut."""

    # The score and the length of the name.
    MEMBER_BYTES = 9

    def start(self, server: int) -> None:
        command = ["valkey-server", "--protected-mode", "no", "--save", "", "--repl-backlog-size", "256mb"]
        command += ["--repl-diskless-sync-delay", "0", "--repl-diskless-load", "swapdb", "--replica-serve-stale-data", "no"]
        if server != WRITER:
            command += ["--replicaof", self.regions[WRITER].peer_ip, "6379"]
        self.regions[server].spawn(command + self.flags)

    def limit_memory(self, size: str) -> None:
        self.flags += ["--maxmemory", size, "--maxmemory-policy", "allkeys-lfu", "--repl-backlog-size", "1mb"]

    def is_complete(self) -> bool:
        return (self.ask(WRITER, b"INFO", b"replication") or b"").count(b"state=online") == 2

    def use_congestion_control(self, name: str) -> None:
        for region in self.regions:
            run("ip", "-n", region.space, "route", "replace", "10.77.0.0/24", "dev", "net0", "congctl", name)
