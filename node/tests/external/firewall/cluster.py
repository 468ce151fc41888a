"""Nodes on the loopback interface of a private network namespace, with a firewall between them. Needs root, nftables and iproute2."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path


def port(node: int) -> int:
    """Returns a node's peer port. The Redis and admin ports follow it."""
    return 7100 + 10 * node


def enter_namespace() -> None:
    """Runs the program again in a new network namespace, unless it is in one already."""
    namespace = os.readlink("/proc/self/ns/net")
    if os.environ.setdefault("OUTER_NAMESPACE", namespace) == namespace:
        os.execvp("unshare", ["unshare", "--net", "--", sys.executable, *sys.argv])
    assert namespace != os.readlink(f"/proc/{os.getppid()}/ns/net"), "the firewall is not this test's own"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


def cut(senders: Iterable[int], receivers: Iterable[int]) -> None:
    """Drops the packets from these nodes to those."""
    here, there = (", ".join(str(port(node)) for node in nodes) for nodes in (senders, receivers))
    rule = f"udp sport {{ {here} }} udp dport {{ {there} }} drop"
    table = f"table inet wall {{\nchain input {{\ntype filter hook input priority 0;\n{rule}\n}}\n}}\n"
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)


def mend() -> None:
    """Ends all cuts."""
    subprocess.run(["nft", "flush", "ruleset"], check=True)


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


@contextmanager
def running(binary: str, size: int, flags: Sequence[str] = (), settings: str = "") -> Iterator[Cluster]:
    """Runs a cluster in a new folder, which becomes the working directory. After a failure, the folder is kept for its logs."""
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
    shutil.rmtree(folder)
