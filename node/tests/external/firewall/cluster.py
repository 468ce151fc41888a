"""Nodes on the loopback interface of the namespace that `network.py` creates."""

import asyncio
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from network import HOST, port

PRESET = ["--preset=one-redis"]
# How long a repaired cluster may take until all nodes are ready and every client is answered.
RECOVERY_LIMIT_S = 60


def sentinel_port(node: int) -> int:
    """Returns the port that the preset derives from the Redis port."""
    return 20_000 + port(node) + 1


def ask_admin(node: int, path: str) -> bytes | None:
    with closing(http.client.HTTPConnection(HOST, port(node) + 2, timeout=5)) as admin:
        try:
            admin.request("GET", path)
            reply = admin.getresponse()
            return reply.read() if reply.status == 200 else None
        except (OSError, http.client.HTTPException):
            return None


async def wait_until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + RECOVERY_LIMIT_S
    while not await asyncio.to_thread(condition):
        if time.monotonic() > deadline:
            raise TimeoutError(f"no progress for {RECOVERY_LIMIT_S} s: {what}")
        await asyncio.sleep(0.3)


class Cluster:
    def __init__(self, binary: str, size: int, flags: Sequence[str]) -> None:
        self.binary, self.size, self.flags = binary, size, flags
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, node: int) -> None:
        ports = [f"--{flag}=127.0.0.1:{port(node) + at}" for at, flag in enumerate(["listen", "redis", "admin"])]
        seeds = [f"--seed=127.0.0.1:{port(other)}" for other in range(self.size)]
        command = [self.binary, "run", f"--name=n{node}", "--key-file=cluster.key", "--bootstrap-expect=3", *ports, *seeds, *self.flags]
        with open(f"{node}.log", "a") as log:
            self.nodes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, node: int) -> None:
        self.nodes[node].kill()
        self.nodes[node].wait()

    def pause(self, node: int) -> None:
        """Returns once all threads of the node have stopped."""
        self.nodes[node].send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.nodes[node].pid, os.WSTOPPED)

    def resume(self, node: int) -> None:
        self.nodes[node].send_signal(signal.SIGCONT)

    def others(self, node: int) -> list[int]:
        return [other for other in range(self.size) if other != node]

    def primary_named_by(self, node: int) -> int | None:
        status = json.loads(ask_admin(node, "/api/v1/status") or "{}")
        name = (status.get("routing") or {}).get("primary")
        return int(name[1:]) if name else None

    async def primary(self) -> int:
        """Waits until all nodes name the same primary."""
        agreed: list[int] = []

        def agree() -> bool:
            first, *rest = {self.primary_named_by(node) for node in self.nodes}
            if first is not None and not rest:
                agreed.append(first)
            return bool(agreed)

        await wait_until(agree, "the nodes do not agree on a primary")
        return agreed[0]

    async def await_ready(self) -> None:
        await wait_until(lambda: all(ask_admin(node, "/readyz?caught-up") is not None for node in self.nodes), "a node is not ready")


@contextmanager
def running(binary: str, size: int, flags: Sequence[str] = (), settings: str = "") -> Iterator[Cluster]:
    """Runs a cluster in a new folder, which becomes the working directory. It is kept after a failure, or if KEEP_LOGS is set."""
    cluster, folder = Cluster(os.path.abspath(binary), size, flags), Path(tempfile.mkdtemp(prefix="rumour-"))
    os.chdir(folder)
    Path("rumour.toml").write_text(settings)
    subprocess.run([cluster.binary, "keygen", "--out", "cluster.key"], check=True, capture_output=True)
    try:
        for node in range(size):
            cluster.start(node)
        yield cluster
    except BaseException:
        print(f"the logs of the nodes are in {folder}", file=sys.stderr)
        raise
    finally:
        for node in cluster.nodes:
            cluster.kill(node)
    if os.environ.get("KEEP_LOGS"):
        print(f"the logs of the nodes are in {folder}", file=sys.stderr)
    else:
        shutil.rmtree(folder)
