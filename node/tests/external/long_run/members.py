"""Measures, restarts and replaces the nodes of the long run."""

import re
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster, ask_admin
from network import HOST, add_rules, port

WAIT_LIMIT_S = 180

# Spends about a second, usually on load.
Pause = Callable[[], object]


class RunError(Exception):
    """The run cannot go on."""


@dataclass(frozen=True)
class Change:
    name: str
    kills: bool
    replaces: bool


CHANGES = (
    Change("stop and restart", kills=False, replaces=False),
    Change("kill and replacement", kills=True, replaces=True),
    Change("kill and restart", kills=True, replaces=False),
    Change("leave and replacement", kills=False, replaces=True),
)


def count_peer_bytes() -> None:
    # Only peers use UDP, and no metric counts their bytes.
    add_rules("input", ["meta l4proto udp counter"])


def peer_bytes() -> int:
    rules = subprocess.check_output(["nft", "list", "ruleset"], text=True)
    return int(re.findall(r"bytes (\d+)", rules)[0])


def cpu_s(cluster: Cluster) -> float:
    """Reads the clocks that clock_getcpuclockid(3) names. The ticks in /proc are too coarse for a short pause."""
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in cluster.nodes.values())


def resident_mb(cluster: Cluster, node: int) -> float:
    """Omits the pages of the program's file. The kernel may drop them at any time, and their return would look like a leak."""
    status = Path(f"/proc/{cluster.nodes[node].pid}/status").read_text()
    return int(re.findall(r"RssAnon:\s+(\d+) kB", status)[0]) * 1024 / 1e6


def metrics(node: int) -> dict[str, float]:
    page = ask_admin(node, "/metrics")
    if page is None:
        raise RunError(f"n{node} does not serve its metrics")
    rows = [line.rsplit(" ", 1) for line in page.decode().splitlines() if line and not line.startswith("#")]
    return {name: float(value) for name, value in rows}


def check_running(cluster: Cluster) -> None:
    for node, process in cluster.nodes.items():
        if process.poll() is not None:
            raise RunError(f"n{node} has crashed with code {process.returncode}")


def await_none(obstacle: Callable[[], str | None], pause: Pause) -> None:
    deadline = time.monotonic() + WAIT_LIMIT_S
    while reason := obstacle():
        if time.monotonic() > deadline:
            raise RunError(f"after {WAIT_LIMIT_S} s, {reason}")
        pause()


def why_unsettled(cluster: Cluster) -> str | None:
    check_running(cluster)
    expected = {'rumour_members{state="healthy"}': cluster.size, "rumour_slots_moving": 0, "rumour_slots_short": 0}
    for node in cluster.nodes:
        if ask_admin(node, "/readyz?caught-up") is None:
            return f"n{node} is not ready"
        values = metrics(node)
        if not values["rumour_slots_owned"]:
            return f"n{node} owns no slots"
        for name, value in expected.items():
            if values[name] != value:
                return f"n{node} reports {name} {values[name]:.0f}"
    return None


def admin_command(cluster: Cluster, node: int, *words: str) -> list[str]:
    return [cluster.binary, *words, f"--admin={HOST}:{port(node) + 2}"]


def await_success(process: subprocess.Popen[bytes], name: str, pause: Pause) -> None:
    try:
        await_none(lambda: f"{name} has not exited" if process.poll() is None else None, pause)
    finally:
        process.kill()
    if process.returncode:
        raise RunError(f"{name} has exited with code {process.returncode}")


def try_forget(cluster: Cluster, node: int) -> str | None:
    """Returns the reason of a refusal. The cluster refuses until it has noticed that the node is down."""
    command = admin_command(cluster, min(cluster.nodes), "forget", f"n{node}")
    result = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_LIMIT_S, check=False)
    return f"n{node} cannot be forgotten: {result.stderr}" if result.returncode else None


def apply_change(cluster: Cluster, change: Change, node: int, pause: Pause) -> int:
    """Returns the node's successor once the cluster has settled. A replacement has a new name and address."""
    check_running(cluster)
    successor = max(cluster.nodes) + 1 if change.replaces else node
    if change.kills:
        cluster.kill(node)
    else:
        if change.replaces:
            leave = subprocess.Popen(admin_command(cluster, node, "leave"), stdout=subprocess.DEVNULL)
            await_success(leave, "`rumour leave`", pause)
        else:
            cluster.nodes[node].terminate()
        await_success(cluster.nodes[node], f"n{node}", pause)
    del cluster.nodes[node]

    pause()
    if change.kills and change.replaces:
        await_none(lambda: try_forget(cluster, node), pause)
    cluster.start(successor)
    await_none(lambda: why_unsettled(cluster), pause)
    return successor
