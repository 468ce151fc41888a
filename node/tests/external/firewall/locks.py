"""Twenty clients increment a fenced counter while five nodes are killed, stopped and partitioned.

Needs root, nftables and iproute2, and runs in a network namespace of its own. Usage: locks.py BINARY [SECONDS]
"""

import json
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import Counter

from cluster import running
from network import cut, enter_namespace, mend, port

NODES, CLIENTS, LEASE_MS = 5, 20, 1000
SETTINGS = """
rebalance_after = "5s"

[[namespaces]]
name = "locks"
prefix = "lock:"
strong = true
lease_limit = "2s"
"""


class Resource:
    """A counter that refuses any token below the highest that it has seen."""

    def __init__(self):
        self.mutex, self.fence, self.value = threading.Lock(), 0, 0

    def access(self, fence, value=None):
        with self.mutex:
            if fence < self.fence:
                return None
            self.fence, self.value = fence, self.value if value is None else value
            return self.value


class Client(threading.Thread):
    def __init__(self, number, resource, stop):
        super().__init__(daemon=True)
        self.number, self.resource, self.stop = number, resource, stop
        self.counts, self.increments, self.file = Counter(), [], None

    def say(self, command):
        self.file.write(f"{command}\r\n".encode())
        self.file.flush()
        reply = self.file.readline().decode().strip()
        if not reply or reply.startswith("-UNCONFIRMED"):
            raise ConnectionError(reply)
        if reply.startswith("-") and not reply.startswith(("-NOQUORUM", "-TRYAGAIN", "-LOADING")):
            self.counts[f"unexpected {reply}"] += 1
        return reply

    def increment_under_lock(self):
        owner = f"{self.number}-{time.monotonic_ns()}"
        if self.say(f"SET lock:mutex {owner} NX PX {LEASE_MS}") != "+OK":
            return
        fence = self.say(f"RUMOUR.FENCE lock:mutex {owner}")
        if fence.startswith(":") and (value := self.resource.access(int(fence[1:]))) is not None:
            # Some holders pause for longer than their lease.
            time.sleep(1.5 * LEASE_MS / 1000 if random.random() < 0.003 else 0.001)
            self.counts["fenced off" if self.resource.access(int(fence[1:]), value + 1) is None else "updates"] += 1
        self.say(f"DELEX lock:mutex IFEQ {owner}")

    def increment_strong_key(self):
        self.counts["unconfirmed"] += 1
        reply = self.say("INCR lock:counter")
        self.counts["unconfirmed"] -= 1
        if reply.startswith(":"):
            self.increments.append(int(reply[1:]))

    def run(self):
        while not self.stop.wait(0.05):
            try:
                with socket.create_connection(("127.0.0.1", port(random.randrange(NODES)) + 1), timeout=12) as connection:
                    self.file = connection.makefile("rwb")
                    for _ in range(20):
                        self.increment_under_lock()
                        self.increment_strong_key()
                        time.sleep(0.02)
            except OSError:
                self.counts["broken connections"] += 1


def whole_group(cluster):
    """Waits until all nodes vote again, and returns the group."""
    deadline = time.monotonic() + 90
    while True:
        asked = [[cluster.binary, "locks", "--json", f"--admin=127.0.0.1:{port(node) + 2}"] for node in range(NODES)]
        shown = [subprocess.run(command, capture_output=True, check=False).stdout for command in asked]
        groups = [json.loads(text or "{}").get("group") or {} for text in shown]
        if all(group.get("table") and group["leader"] and len(group["voters"]) == NODES and not group["next_voters"] for group in groups):
            return groups[0]
        assert time.monotonic() < deadline, f"the group does not heal: {groups}"
        time.sleep(0.3)


def strike(cluster):
    """Applies two faults at once, one of them usually to the leader, and ends them."""
    leader = int(whole_group(cluster)["leader"][1:])
    victims = random.sample(range(NODES), 2)
    if leader not in victims and random.random() < 0.7:
        victims[0] = leader
    faults = [(victim, random.choice(["kill", "stop", "partition"])) for victim in victims]
    for victim, fault in faults:
        if fault == "kill":
            cluster.kill(victim)
        elif fault == "stop":
            cluster.nodes[victim].send_signal(signal.SIGSTOP)
        else:
            side = {victim, random.randrange(NODES)}
            cut(side, set(range(NODES)) - side)
            cut(set(range(NODES)) - side, side)
        time.sleep(random.uniform(0, 2))
    time.sleep(random.uniform(1, 12))
    mend()
    for victim, fault in faults:
        if fault == "kill":
            cluster.start(victim)
        cluster.nodes[victim].send_signal(signal.SIGCONT)
    return [fault for _, fault in faults]


def main(binary, seconds):
    resource, stop, faults = Resource(), threading.Event(), Counter()
    clients = [Client(number, resource, stop) for number in range(CLIENTS)]
    with running(binary, NODES, settings=SETTINGS) as cluster:
        for client in clients:
            client.start()
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            faults.update(strike(cluster))
            whole_group(cluster)
            before = resource.value
            time.sleep(4)
            assert resource.value > before, "no update succeeds in a healed cluster"
        stop.set()
        for client in clients:
            client.join()
        group = whole_group(cluster)
        with socket.create_connection(("127.0.0.1", port(0) + 1), timeout=12) as connection:
            connection.sendall(b"INCRBY lock:counter 0\r\n")
            total = int(connection.makefile().readline()[1:])
    counts, increments = sum((client.counts for client in clients), Counter()), [n for client in clients for n in client.increments]
    print(f"{dict(faults)}; {dict(counts)}; the fenced counter is {resource.value}")
    print(f"{len(increments)} confirmed INCRs, and the key is {total}; generation {group['generation']}")
    assert resource.value == counts["updates"], "an update was lost or doubled"
    assert len(set(increments)) == len(increments), "two INCRs returned the same number"
    assert max(increments) <= total <= len(increments) + counts["unconfirmed"], "an INCR was lost or doubled"
    assert group["incomplete_recoveries"] == 0 and not any(what.startswith("unexpected") for what in counts)


if __name__ == "__main__":
    enter_namespace()
    main(sys.argv[1], float(sys.argv[2]) if len(sys.argv) > 2 else 600)
