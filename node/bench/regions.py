#!/usr/bin/env python3
"""What it takes three regions to become equal again after the network between them was cut.

    sudo python3 node/bench/regions.py target/release/rumour [--json]

Three network namespaces, one node in each, joined by a switch in this process that delays each frame, loses some, and can cut a region
off. Linux only; needs ip (iproute2) and ethtool. Everything it makes is gone afterwards.
"""

import argparse
import contextlib
import heapq
import json
import os
import random
import select
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypedDict

REGIONS = ["a", "b", "c"]
PREFIX = "rumour-"
FRAME_BYTES = 65536
SO_RCVBUFFORCE = 33
START_LIMIT_S = 60
HEAL_LIMIT_S = 120
VALUE = b"v" * 100


class Row(TypedDict):
    """What one cut came to."""

    differences: int
    first_s: float
    equal_s: float
    bytes: int
    value_bytes: int
    round_trips: float


def run(*command: str) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


class Switch(threading.Thread):
    """Passes Ethernet frames between the regions, late and not all of them."""

    def __init__(self, ports: Sequence[str], delay_s: float, loss: float) -> None:
        super().__init__(daemon=True)
        self.sockets: list[socket.socket] = []
        for port in ports:
            sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
            sock.bind((port, 0))
            sock.setblocking(False)
            sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
            self.sockets.append(sock)
        self.delay_s, self.loss = delay_s, loss
        self.random = random.Random(7)
        self.cut_off: int | None = None
        self.bytes = self.frames = 0
        self.stopped = False
        # Given a frame's source, target and size, returns when it arrives, or None if it is lost. It replaces `delay_s`.
        self.shape: Callable[[int, int, int], float | None] | None = None

    def run(self) -> None:
        waiting: list[tuple[float, int, int, bytes]] = []
        number = 0
        while not self.stopped:
            now = time.monotonic()
            while waiting and waiting[0][0] <= now:
                _, _, to, frame = heapq.heappop(waiting)
                # The network loses what it cannot carry.
                with contextlib.suppress(OSError):
                    self.sockets[to].send(frame)
            timeout = max(0.0, waiting[0][0] - now) if waiting else 0.05
            readable, _, _ = select.select(self.sockets, [], [], timeout)
            for sock in readable:
                source = self.sockets.index(sock)
                for _ in range(64):
                    try:
                        frame, address = sock.recvfrom(FRAME_BYTES)
                    except OSError:
                        break  # Nothing more waits, or the region is being taken down.
                    if address[2] == socket.PACKET_OUTGOING:
                        continue
                    for to in self.targets(source, frame):
                        number += 1
                        arrival = self.shape(source, to, len(frame)) if self.shape else time.monotonic() + self.delay_s
                        if arrival is not None:
                            heapq.heappush(waiting, (arrival, number, to, frame))

    def targets(self, source: int, frame: bytes) -> list[int]:
        """Everybody for a broadcast, else the region that the last byte of the address names."""
        everybody = [to for to in range(len(self.sockets)) if to != source]
        targets = everybody if frame[0] & 1 else [to for to in everybody if frame[5] == to + 1]
        if self.cut_off is not None:
            targets = [to for to in targets if self.cut_off not in (source, to)]
        if frame[12:14] == b"\x08\x00":
            self.bytes += len(frame) * len(targets)
            self.frames += len(targets)
            targets = [to for to in targets if self.random.random() >= self.loss]
        return targets


class Region:
    """A namespace with one node, whose doors this process reaches by a wire of their own."""

    def __init__(self, number: int, binary: str, folder: str) -> None:
        self.number, self.binary, self.folder = number, binary, folder
        self.name, self.space = REGIONS[number], PREFIX + REGIONS[number]
        self.port, self.door = f"rs{self.name}", f"rd{self.name}"
        self.peer_ip, self.door_ip = f"10.77.0.{number + 1}", f"10.78.{number}.2"
        self.process: subprocess.Popen[bytes] | None = None

    def make(self) -> None:
        run("ip", "netns", "add", self.space)
        inside = ["ip", "netns", "exec", self.space]
        for outer, inner, address in [(self.port, "net0", f"{self.peer_ip}/24"), (self.door, "door0", f"{self.door_ip}/30")]:
            run("ip", "link", "add", outer, "type", "veth", "peer", "name", inner, "netns", self.space)
            run("ip", "link", "set", outer, "up")
            # The switch passes frames on as they are: they must be whole, and no longer than a wire takes.
            run(*inside, "ethtool", "-K", inner, "tx", "off", "gso", "off", "tso", "off", "gro", "off")
            run(*inside, "ip", "address", "add", address, "dev", inner)
        run(*inside, "ip", "link", "set", "net0", "address", f"02:00:00:00:00:0{self.number + 1}")
        for device in ["lo", "net0", "door0"]:
            run(*inside, "ip", "link", "set", device, "up")
        run("ip", "address", "add", f"10.78.{self.number}.1/30", "dev", self.door)

    def start(self, seeds: "Sequence[Region]", flags: Sequence[str] = ()) -> None:
        command = [self.binary, "run", "--name", f"region-{self.name}", *flags]
        command += ["--key-file", os.path.join(self.folder, "cluster.key"), "--listen", f"{self.peer_ip}:7400"]
        command += ["--redis", f"{self.door_ip}:6379", "--admin", f"{self.door_ip}:7480"]
        command += ["--protected-mode", "false"]
        for seed in seeds:
            command += ["--seed", f"{seed.peer_ip}:7400"]
        self.spawn(command)

    def spawn(self, program: Sequence[str]) -> None:
        command = ["ip", "netns", "exec", self.space, *program]
        with open(os.path.join(self.folder, f"{self.name}.log"), "w") as log:
            self.process = subprocess.Popen(command, stderr=log, stdout=subprocess.DEVNULL, cwd=self.folder)

    def status(self) -> dict[str, Any]:
        """What the node says of itself; nothing while it does not answer."""
        url = f"http://{self.door_ip}:7480"
        done = subprocess.run([self.binary, "status", "--json", "--admin", url], capture_output=True, check=False)
        status: dict[str, Any] = json.loads(done.stdout) if done.returncode == 0 else {}
        return status

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def remove(self) -> None:
        self.kill()
        # A namespace takes its devices along only after a delay, and the next run needs their names.
        for device in [self.port, self.door]:
            subprocess.run(["ip", "link", "del", device], stderr=subprocess.DEVNULL, check=False)
        subprocess.run(["ip", "netns", "del", self.space], stderr=subprocess.DEVNULL, check=False)


class Client:
    """A pipelining connection to a Redis door."""

    def __init__(self, region: Region) -> None:
        self.sock = socket.create_connection((region.door_ip, 6379), timeout=HEAL_LIMIT_S)
        self.input = self.sock.makefile("rb")

    def call(self, commands: Sequence[Sequence[bytes]]) -> list[bytes | None]:
        request = b"".join(b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args) for args in commands)
        threading.Thread(target=self.sock.sendall, args=(request,)).start()
        return [self.reply() for _ in commands]

    def reply(self) -> bytes | None:
        line = self.input.readline().rstrip()
        if line.startswith(b"-"):
            sys.exit(f"the node answered {line.decode()}")
        if line.startswith(b"$"):
            length = int(line[1:])
            return None if length < 0 else self.input.read(length + 2)[:-2]
        return line


def wait(what: str, limit_s: float, test: Callable[[], object]) -> float:
    started = time.monotonic()
    while not test():
        if time.monotonic() - started > limit_s:
            sys.exit(f"{what}: not within {limit_s} s")
        time.sleep(0.02)
    return time.monotonic() - started


def settled(regions: Sequence[Region]) -> bool:
    def one(status: dict[str, Any]) -> bool:
        known = status.get("configuration")
        healthy = sum(member["state"] == "healthy" for member in status.get("members", []))
        return known is not None and len(known["members"]) == len(regions) and known["caught_up"] and healthy == len(regions)

    return all(one(region.status()) for region in regions)


def missing_any(clients: Sequence[Client], keys: Sequence[bytes]) -> bool:
    """Whether any node lacks any of the keys."""
    return any(reply is None for client in clients for reply in client.call([[b"GET", key] for key in keys]))


def cut_and_join(args: argparse.Namespace, clients: Sequence[Client], switch: Switch, differing: int) -> Row:
    """Writes on both sides of a cut, and measures until all is everywhere."""
    switch.cut_off = 2
    time.sleep(args.cut_s)
    sides = [(clients[0], b"left"), (clients[2], b"right")]
    changed: list[bytes] = []
    for client, side in sides:
        keys = [b"%s:%d:%d" % (side, differing, key) for key in range(max(1, differing // 2))]
        for begin in range(0, len(keys), 1000):
            client.call([[b"SET", key, VALUE] for key in keys[begin : begin + 1000]])
        changed += keys
    switch.bytes = switch.frames = 0
    switch.cut_off = None
    joined = time.monotonic()

    heard = wait("the regions hear each other", HEAL_LIMIT_S, lambda: switch.frames > 0 and not missing_all(clients, changed))
    wait("the regions are equal", HEAL_LIMIT_S, lambda: not missing_any(clients, changed))
    took = time.monotonic() - joined
    return {
        "differences": len(changed),
        "first_s": heard,
        "equal_s": took,
        "bytes": switch.bytes,
        "value_bytes": len(changed) * len(VALUE),
        "round_trips": (took - heard) / (2 * args.delay_ms / 1000),
    }


@contextlib.contextmanager
def network(binary: str, delay_s: float, loss: float) -> Iterator[tuple[list[Region], Switch]]:
    """Creates the regions and their switch, and removes them afterwards."""
    binary = os.path.abspath(binary)
    if os.geteuid() != 0:
        sys.exit("network namespaces need root")
    missing = [tool for tool in ["ip", "ethtool"] if not shutil.which(tool)]
    if missing:
        sys.exit(f"not installed: {', '.join(missing)} (Debian has them in iproute2 and ethtool)")
    folder = tempfile.mkdtemp(prefix="rumour-regions-")
    run(binary, "keygen", "--out", os.path.join(folder, "cluster.key"))
    regions = [Region(number, binary, folder) for number in range(len(REGIONS))]
    switch = None
    try:
        for region in regions:
            region.make()
        switch = Switch([region.port for region in regions], delay_s, loss)
        switch.start()
        yield regions, switch
    finally:
        if switch:
            switch.stopped = True
        for region in regions:
            region.remove()
        shutil.rmtree(folder, ignore_errors=True)


def start_cluster(regions: Sequence[Region]) -> list[Client]:
    """Starts the nodes, and connects to them once they have formed a cluster."""
    first, *others = regions
    first.start([])
    wait("the first node serves", START_LIMIT_S, lambda: first.status().get("state") == "healthy")
    for region in others:
        region.start([first])
    wait("the cluster is whole", START_LIMIT_S, lambda: settled(regions))
    return [Client(region) for region in regions]


def measure(args: argparse.Namespace, regions: Sequence[Region], switch: Switch) -> list[Row]:
    clients = start_cluster(regions)
    for begin in range(0, args.keys, 1000):
        clients[0].call([[b"SET", b"key:%d" % key, VALUE] for key in range(begin, min(begin + 1000, args.keys))])
    wait("the keys are everywhere", HEAL_LIMIT_S, lambda: all(region.status().get("keys") == args.keys for region in regions))
    time.sleep(12)
    rows: list[Row] = []
    for differing in args.differences:
        rows.append(cut_and_join(args, clients, switch, differing))
        wait("the cluster is whole", HEAL_LIMIT_S, lambda: settled(regions))
    return rows


def missing_all(clients: Sequence[Client], changed: Sequence[bytes]) -> bool:
    """Whether nothing of the other side has come yet."""
    right = next(key for key in changed if key.startswith(b"right"))
    return clients[0].call([[b"GET", right]])[0] is None


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("binary", help="the rumour to measure")
    parser.add_argument("--delay-ms", type=float, default=30, help="one way (default 30)")
    parser.add_argument("--loss", type=float, default=0.02, help="share of packets (default 0.02)")
    parser.add_argument("--keys", type=int, default=20_000, help="keys that all have (default 20000)")
    parser.add_argument("--cut-s", type=float, default=12, help="seconds of each cut (default 12)")
    parser.add_argument("--differences", type=int, nargs="*", default=[2, 100, 10_000], help="keys written during each cut")
    parser.add_argument("--json", action="store_true", help="print JSON")
    args = parser.parse_args()
    with network(args.binary, args.delay_ms / 1000, args.loss) as (regions, switch):
        rows = measure(args, regions, switch)
    if args.json:
        print(json.dumps(rows))
        return
    print(f"{args.keys} keys, {args.delay_ms:g} ms one way, {args.loss:.0%} lost, cut for {args.cut_s:g} s")
    print(f"{'written apart':>13} {'first seen':>11} {'all equal':>10} {'round trips':>12} {'bytes':>11} {'of values':>10}")
    for row in rows:
        print(
            f"{row['differences']:>13} {row['first_s']:>9.2f} s {row['equal_s']:>8.2f} s {row['round_trips']:>12.1f} {row['bytes']:>11} {row['value_bytes']:>10}"
        )


if __name__ == "__main__":
    main()
