"""A private network namespace, whose firewall drops or delays the packets between nodes. Needs root, nftables and iproute2."""

import functools
import heapq
import itertools
import os
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterable

HOST = "127.0.0.1"
NODES_LIMIT = 5
# The distance from a node's peer port to the port that receives its packets to delay them.
RELAY_OFFSET = 5
# Marks the packets that have been delayed already.
RELAYED_MARK = 1
UDP_HEADER = struct.Struct("!HHHH")
SO_RCVBUFFORCE = 33

# A sender and a receiver.
Link = tuple[int, int]


def port(node: int) -> int:
    """Returns a node's peer port. The Redis and admin ports follow it."""
    return 7100 + 10 * node


def enter_namespace() -> None:
    """Runs the program again in a new network namespace, unless it is in one already."""
    namespace = os.readlink("/proc/self/ns/net")
    if os.environ.setdefault("OUTER_NAMESPACE", namespace) == namespace:
        os.execvp("unshare", ["unshare", "--net", "--", sys.executable, *sys.orig_argv[1:]])
    assert namespace != os.readlink(f"/proc/{os.getppid()}/ns/net"), "the firewall is not this test's own"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def links_between(here: Iterable[int], there: Iterable[int]) -> list[Link]:
    """Returns the links in both directions."""
    pairs = [(one, other) for one, other in itertools.product(here, there) if one != other]
    return sorted({*pairs, *((other, one) for one, other in pairs)})


def add_rules(hook: str, rules: Iterable[str]) -> None:
    lines = ["table inet wall {", f"chain {hook} {{", f"type filter hook {hook} priority 0;", *rules, "}", "}", ""]
    subprocess.run(["nft", "-f", "-"], input="\n".join(lines), text=True, check=True)


def selector(link: Link) -> str:
    sender, receiver = link
    return f"udp sport {port(sender)} udp dport {port(receiver)}"


def cut(senders: Iterable[int], receivers: Iterable[int]) -> None:
    """Drops the packets from these nodes to those."""
    add_rules("input", (f"{selector(link)} drop" for link in itertools.product(senders, receivers)))


def partition(here: Iterable[int], there: Iterable[int]) -> None:
    """Drops the packets in both directions, from the same moment on."""
    add_rules("input", (f"{selector(link)} drop" for link in links_between(here, there)))


def delay(here: Iterable[int], there: Iterable[int], round_trip_s: float) -> None:
    """Delays the packets in both directions. All delayed links have the round trip of the latest call."""
    running_relay().one_way_s = round_trip_s / 2
    links = links_between(here, there)
    add_rules("output", (f"meta mark != {RELAYED_MARK} {selector(link)} udp dport set {port(link[1]) + RELAY_OFFSET}" for link in links))


def mend() -> None:
    """Ends all cuts and delays. Packets that are being delayed still arrive."""
    subprocess.run(["nft", "flush", "ruleset"], check=True)


class Relay(threading.Thread):
    """Delivers diverted datagrams later, with their original ports. It replaces netem, which some kernels lack."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.one_way_s = 0.0
        self.output = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_UDP)
        self.output.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RELAYED_MARK)
        self.target_ports = {socket.socket(type=socket.SOCK_DGRAM): port(node) for node in range(NODES_LIMIT)}
        for receiver, target_port in self.target_ports.items():
            receiver.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
            receiver.bind((HOST, target_port + RELAY_OFFSET))

    def run(self) -> None:
        waiting: list[tuple[float, bytes]] = []
        while True:
            while waiting and waiting[0][0] <= time.monotonic():
                self.output.sendto(heapq.heappop(waiting)[1], (HOST, 0))

            timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
            readable, _, _ = select.select(self.target_ports, [], [], timeout)
            for receiver in readable:
                payload, (_, source_port) = receiver.recvfrom(1 << 16)
                # A checksum of zero is not verified.
                header = UDP_HEADER.pack(source_port, self.target_ports[receiver], UDP_HEADER.size + len(payload), 0)
                heapq.heappush(waiting, (time.monotonic() + self.one_way_s, header + payload))


@functools.cache
def running_relay() -> Relay:
    relay = Relay()
    relay.start()
    return relay
