"""Starts and stops nodes on loopback, and talks to their Redis ports."""

import contextlib
import os
import random
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

HOST = "127.0.0.1"
# Long enough for an instrumented binary on an overloaded machine.
TIMEOUT_S = 120


class TrainingError(Exception):
    """A node has not behaved as the training needs."""


def encode(words: Sequence[str]) -> bytes:
    """Encodes a request whose words are ASCII."""
    return (f"*{len(words)}\r\n" + "".join([f"${len(word)}\r\n{word}\r\n" for word in words])).encode()


class Client:
    """A connection that keeps only the errors among its replies."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((HOST, port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")
        self.unanswered = 0

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, requests: Sequence[bytes]) -> None:
        self.socket.sendall(b"".join(requests))
        self.unanswered += len(requests)

    def receive(self) -> list[str]:
        """Reads all outstanding replies, and returns the errors."""
        errors = []
        while self.unanswered:
            line = self.reader.readline()
            if not line.endswith(b"\r\n"):
                raise TrainingError("a node has closed a connection")
            self.unanswered -= 1
            kind = line[:1]
            if kind in b"$=" and line[1:2] != b"-":
                self.reader.read(int(line[1:]) + 2)
            elif kind in b"*~":
                self.unanswered += max(int(line[1:]), 0)
            elif kind == b"%":
                self.unanswered += 2 * int(line[1:])
            elif kind == b">":
                # A pushed message answers no request.
                self.unanswered += int(line[1:]) + 1
            elif kind == b"-":
                errors.append(line[1:].decode(errors="replace").strip())
        return errors

    def call(self, *words: str) -> None:
        self.send([encode(words)])
        if errors := self.receive():
            raise TrainingError(f"{words[0]} has failed: {errors[0]}")


def free_ports() -> Iterator[int]:
    """Yields ports that are free for TCP and UDP, from below the range of outgoing connections."""
    for port in random.sample(range(20_000, 32_000), 1_000):
        try:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind((HOST, port))
        except OSError:
            continue
        yield port


class Cluster:
    """Nodes with a key and a folder of their own. Each uses one port number for its peers and its clients."""

    def __init__(self, binary: Path, flags: Sequence[str], folder: Path) -> None:
        self.binary = binary
        self.flags = flags
        self.folder = folder
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.free_ports = free_ports()
        # The caller's settings could name real seeds or snapshots.
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("RUMOUR_")}
        subprocess.run([binary, "keygen", "--out", "cluster.key"], cwd=folder, env=self.environment, check=True, capture_output=True)

    @property
    def ports(self) -> list[int]:
        return list(self.processes)

    def add_nodes(self, count: int) -> None:
        """Starts nodes, which form the cluster or join it, and waits until they accept writes."""
        ports = [next(self.free_ports) for _ in range(count)]
        flags = ["--key-file=cluster.key", "--admin=off", "--sentinel=off", "--handover-timeout=1s", *self.flags]
        if self.processes:
            flags += [f"--seed={HOST}:{port}" for port in self.ports]
        elif count > 1:
            flags += [f"--bootstrap-expect={count}", *(f"--seed={HOST}:{port}" for port in ports)]

        for port in ports:
            command = [str(self.binary), "run", f"--name=node-{len(self.processes)}", f"--listen={HOST}:{port}", f"--redis={HOST}:{port}"]
            with (self.folder / "log").open("ab") as log:
                self.processes[port] = subprocess.Popen(command + flags, cwd=self.folder, env=self.environment, stdout=log, stderr=log)
        for port in ports:
            self.await_ready(port)

    def await_ready(self, port: int) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            time.sleep(0.1)
            if any(process.poll() is not None for process in self.processes.values()):
                break
            with contextlib.suppress(OSError, TrainingError), contextlib.closing(Client(port)) as client:
                client.call("RPUSH", "training:ready", "yes")
                return
        raise self.failure("a node has not become ready")

    def stop(self) -> None:
        """Stops all nodes. A process writes its profile only if it exits by itself."""
        for process in self.processes.values():
            process.terminate()
        codes = [process.wait(TIMEOUT_S) for process in self.processes.values()]
        if any(codes):
            raise self.failure(f"the nodes have exited with the codes {codes}")

    def failure(self, reason: str) -> TrainingError:
        lines = (self.folder / "log").read_text(errors="replace").splitlines()
        return TrainingError("\n".join([f"{reason}; the log ends with:", *lines[-20:]]))


@contextlib.contextmanager
def running_cluster(binary: Path, nodes: int, flags: Sequence[str]) -> Iterator[Cluster]:
    """Runs a cluster. After a failure the nodes are killed, so that they add nothing to the profile."""
    with TemporaryDirectory(prefix="rumour-training-") as folder:
        cluster = Cluster(binary, flags, Path(folder))
        try:
            cluster.add_nodes(nodes)
            yield cluster
            cluster.stop()
        finally:
            for process in cluster.processes.values():
                process.kill()
                process.wait()
