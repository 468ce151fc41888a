"""The servers under test: rumour nodes on loopback, or one Redis in place of all of them."""

import contextlib
import http.client
import json
import os
import random
import signal
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path

import redis

NODES = int(os.environ.get("APPS_NODES", "3"))
DEFAULT_REPLICAS = 3
READY_SECONDS_LIMIT = 60
UNUSED_PORTS = list(range(20_000, 30_000))


class Servers(ABC):
    """Processes that serve the Redis ports."""

    def __init__(self, folder: Path, ports: list[int]) -> None:
        self.folder, self.ports = folder, ports
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    @abstractmethod
    def command(self, node: int) -> list[str]: ...

    @abstractmethod
    def is_ready(self, node: int) -> bool: ...

    @abstractmethod
    def primary(self) -> int: ...

    def start(self, node: int) -> None:
        """Starts a node unless its port already has a process."""
        self.launch(self.ports[node], self.command(node), f"node{node}")

    def launch(self, port: int, command: list[str], name: str) -> None:
        if port not in self.processes:
            with (self.folder / f"{name}.log").open("a") as log:
                self.processes[port] = subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)

    def wait_until_ready(self, node: int) -> None:
        deadline = time.monotonic() + READY_SECONDS_LIMIT
        while not self.is_ready(node):
            assert self.processes[self.ports[node]].poll() is None, f"node {node} has exited; its log is in {self.folder}"
            assert time.monotonic() < deadline, f"node {node} is not ready; its log is in {self.folder}"
            time.sleep(0.1)

    def stop(self, node: int, how: signal.Signals) -> int:
        """Sends a signal to a node, and returns its exit status."""
        return self.end(self.ports[node], how)

    def end(self, port: int, how: signal.Signals) -> int:
        self.processes[port].send_signal(how)
        status = self.processes[port].wait(30)
        del self.processes[port]
        return status

    def crash_primary(self) -> None:
        self.stop(self.primary(), signal.SIGKILL)

    def kill_all(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()


class Cluster(Servers):
    def __init__(self, binary: str, folder: Path) -> None:
        ports = free_ports(3 * NODES)
        super().__init__(folder, ports[:NODES])
        self.binary, self.peer_ports, self.admin_ports = binary, ports[NODES : 2 * NODES], ports[2 * NODES :]
        subprocess.run([binary, "keygen", "--out", "cluster.key"], cwd=folder, check=True, capture_output=True)

    def command(self, node: int) -> list[str]:
        return [
            self.binary,
            "run",
            f"--name=n{node}",
            "--route=all",
            # Most of the libraries use no hash tags.
            *(["--replicas=all"] if NODES > DEFAULT_REPLICAS else []),
            "--key-file=cluster.key",
            f"--bootstrap-expect={NODES}",
            f"--listen=127.0.0.1:{self.peer_ports[node]}",
            f"--redis=127.0.0.1:{self.ports[node]}",
            f"--admin=127.0.0.1:{self.admin_ports[node]}",
            *(f"--seed=127.0.0.1:{port}" for port in self.peer_ports),
        ]

    def is_ready(self, node: int) -> bool:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.admin_ports[node], timeout=5)) as admin:
            try:
                admin.request("GET", "/readyz?caught-up")
                return admin.getresponse().status == 200
            except OSError:
                return False

    def primary(self) -> int:
        node = next(node for node in range(NODES) if self.ports[node] in self.processes)
        deadline = time.monotonic() + READY_SECONDS_LIMIT
        while time.monotonic() < deadline:
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.admin_ports[node], timeout=5)) as admin:
                admin.request("GET", "/api/v1/status")
                routing = json.load(admin.getresponse()).get("routing") or {}
            if name := routing.get("primary"):
                return int(name.removeprefix("n"))
            time.sleep(0.1)
        raise AssertionError(f"node {node} knows no primary; its log is in {self.folder}")


class OneRedis(Servers):
    """Shows that the scenarios themselves are sound. Its append-only file preserves the data across restarts."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, free_ports(1) * NODES)

    def command(self, node: int) -> list[str]:
        return ["redis-server", "--bind", "127.0.0.1", "--port", str(self.ports[node]), "--save", "", "--appendonly", "yes"]

    def is_ready(self, node: int) -> bool:
        try:
            return bool(redis.Redis("127.0.0.1", self.ports[node]).ping())
        except redis.ConnectionError:
            return False

    def primary(self) -> int:
        return 0

    def crash_primary(self) -> None:
        super().crash_primary()
        # There is no other server to take over.
        self.start(0)


def start_servers(server: str, folder: Path) -> contextlib.AbstractContextManager[Servers]:
    """Runs the servers. `server` is the path of rumour, or the word `redis`."""
    return running(OneRedis(folder) if server == "redis" else Cluster(server, folder))


@contextlib.contextmanager
def running(servers: Servers) -> Iterator[Servers]:
    try:
        for node in range(NODES):
            servers.start(node)
        for node in range(NODES):
            servers.wait_until_ready(node)
        yield servers
    finally:
        servers.kill_all()


def free_ports(count: int) -> list[int]:
    """Returns ports below the ephemeral range, so that no client takes one while its server restarts."""
    ports: list[int] = []
    while len(ports) < count:
        port = UNUSED_PORTS.pop(random.randrange(len(UNUSED_PORTS)))
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            ports.append(port)
    return sorted(ports)
