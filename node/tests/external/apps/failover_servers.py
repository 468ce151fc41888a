"""The servers of `failover.py`: three nodes with Sentinel ports, of rumour or of Valkey, and HAProxy before them."""

import contextlib
import re
import signal
import socket
import time
from abc import abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from servers import NODES, READY_SECONDS_LIMIT, Cluster, Servers, free_ports

ROOT = Path(__file__).resolve().parents[4]
RECIPE = ROOT / "deploy/haproxy/haproxy.cfg"
MASTER = "mymaster"


def ask(port: int, *command: str) -> Any:
    with redis.Redis("127.0.0.1", port, socket_timeout=10, protocol=2, decode_responses=True, retry=Retry(NoBackoff(), 0)) as client:
        return client.execute_command(*command)


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + READY_SECONDS_LIMIT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, redis.RedisError):
            if holds():
                return
        time.sleep(0.1)
    raise AssertionError(f"waited in vain until {what}")


class WithSentinels(Servers):
    sentinel_ports: list[int]

    @abstractmethod
    def check_port(self, node: int) -> int:
        """Returns the port that HAProxy checks."""

    def haproxy_recipe(self) -> str:
        return RECIPE.read_text()

    def prepare_stop(self, node: int) -> None:
        """Does what an operator does before a planned stop."""

    def restart(self, node: int) -> None:
        self.start(node)
        self.wait_until_ready(node)

    def named_by(self, node: int) -> int:
        """Returns the node that this node's Sentinel names."""
        addr = ask(self.sentinel_ports[node], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER)
        assert addr, f"the Sentinel of node {node} names no master"
        return self.ports.index(int(addr[1]))

    def primary(self) -> int:
        return self.named_by(next(node for node in range(NODES) if self.ports[node] in self.processes))

    def start_haproxy(self) -> int:
        """Runs the recipe with these servers, and returns its port."""
        [port] = free_ports(1)
        servers = iter(f"127.0.0.1:{self.ports[node]} check port {self.check_port(node)}" for node in range(NODES))
        config, replaced = re.subn(r"\S+:6379 check port 7480", lambda _: next(servers), self.haproxy_recipe())
        config, bound = re.subn(r"bind :6379", f"bind 127.0.0.1:{port}", config)
        assert (replaced, bound) == (NODES, 1), f"{RECIPE} has other addresses than this test replaces"
        (self.folder / "haproxy.cfg").write_text(config)
        self.launch(port, ["haproxy", "-db", "-f", "haproxy.cfg"], "haproxy")
        wait_for("HAProxy listens", lambda: listens(port))
        return port


def listens(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port)):
        return True


class Rumour(Cluster, WithSentinels):
    def __init__(self, binary: str, folder: Path) -> None:
        super().__init__(binary, folder)
        self.sentinel_ports = free_ports(NODES)
        # The clients get only the permissions that the guide gives to an application.
        [rules] = re.findall(r"^user app on .*?(~.*)", (ROOT / "docs/operate/deploying.md").read_text(), re.MULTILINE)
        (folder / "users.acl").write_text(f"user default on nopass {rules}\n")

    def command(self, node: int) -> list[str]:
        sentinel = f"--sentinel=127.0.0.1:{self.sentinel_ports[node]}"
        return [*super().command(node), "--preset=one-redis", sentinel, "--redis-users-file=users.acl"]

    def check_port(self, node: int) -> int:
        return self.admin_ports[node]


class Valkey(WithSentinels):
    """A primary and two replicas without persistence. A node is a server and its Sentinel, which fail together."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, free_ports(NODES))
        self.sentinel_ports, self.replicated = free_ports(NODES), 0
        for node, port in enumerate(self.sentinel_ports):
            # A failure is declared after about as long as rumour takes.
            (folder / f"sentinel{node}.conf").write_text(
                f"bind 127.0.0.1\nport {port}\nsentinel monitor {MASTER} 127.0.0.1 {self.ports[0]} 2\n"
                f"sentinel down-after-milliseconds {MASTER} 2000\nsentinel failover-timeout {MASTER} 5000\n"
            )

    def command(self, node: int) -> list[str]:
        role = [] if node == self.replicated else ["--replicaof", "127.0.0.1", str(self.ports[self.replicated])]
        storage = ["--save", "", "--dbfilename", f"node{node}.rdb", "--repl-diskless-sync-delay", "0"]
        return ["valkey-server", "--bind", "127.0.0.1", "--port", str(self.ports[node]), *storage, *role]

    def start(self, node: int) -> None:
        super().start(node)
        self.launch(self.sentinel_ports[node], ["valkey-sentinel", f"sentinel{node}.conf"], f"sentinel{node}")

    def stop(self, node: int, how: signal.Signals) -> int:
        self.end(self.sentinel_ports[node], how)
        return super().stop(node, how)

    def wait_until_ready(self, node: int) -> None:
        wait_for(f"node {node} is ready", lambda: self.is_ready(node))

    def is_ready(self, node: int) -> bool:
        """Returns whether the node replicates, and every Sentinel could fail over to it."""
        if ask(self.ports[node], "INFO", "replication").get("master_link_status", "up") != "up":
            return False
        for port in self.sentinel_ports:
            for kind in "REPLICAS", "SENTINELS":
                flags = [record[record.index("flags") + 1] for record in ask(port, "SENTINEL", kind, MASTER)]
                if len(flags) != NODES - 1 or any("s_down" in flag or "disconnected" in flag for flag in flags):
                    return False
        return True

    def restart(self, node: int) -> None:
        # An empty server that came back as the primary would erase its replicas.
        wait_for("another node is the primary", lambda: self.primary() != node)
        self.replicated = self.primary()
        super().restart(node)

    def prepare_stop(self, node: int) -> None:
        if self.primary() == node:
            wait_for("a failover begins", lambda: ask(self.sentinel_ports[node], "SENTINEL", "FAILOVER", MASTER, "COORDINATED") == "OK")
            wait_for("all Sentinels have switched", lambda: all(self.named_by(other) != node for other in range(NODES)))

    def check_port(self, node: int) -> int:
        return self.ports[node]

    def haproxy_recipe(self) -> str:
        role_check = "option tcp-check\n    tcp-check send ROLE\\r\\nQUIT\\r\\n\n    tcp-check expect string master"
        return super().haproxy_recipe().replace("option httpchk GET /readyz?majority", role_check)
