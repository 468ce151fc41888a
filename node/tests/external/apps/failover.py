"""Runs four libraries, each in Sentinel mode and behind HAProxy, while nodes fail. `failover.sh` installs them and calls this.

Usage: failover.py SERVER LOG_FOLDER

Each client appends rising numbers to its own list, 20 times a second, and never repeats one itself. It prints a line for each:
the Unix time in seconds at which the outcome was known, the number, and `ok` or the error.
"""

import contextlib
import functools
import itertools
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from failover_servers import Rumour, Valkey, WithSentinels, ask, wait_for
from run import HERE, empty_folder
from servers import NODES, running

GAP_SECONDS_LIMIT = 4
LIBRARIES = {
    "redis-py": [sys.executable, str(HERE / "failover_client.py")],
    "ioredis": ["node", str(HERE / "failover_client.cjs"), "ioredis"],
    "node-redis": ["node", str(HERE / "failover_client.cjs"), "node-redis"],
    "redis-client": ["ruby", str(HERE / "failover_client.rb")],
}


@dataclass
class Outcome:
    time: float
    number: int
    error: str | None


@dataclass
class Client:
    name: str
    log: Path

    def outcomes(self) -> list[Outcome]:
        lines = re.findall(r"^([\d.]+) (\d+) (.*)\n", self.log.read_text(), re.MULTILINE)
        return [Outcome(float(at), int(number), None if text == "ok" else text) for at, number, text in lines]

    def has_written_since(self, since: float) -> bool:
        return any(outcome.time > since and not outcome.error for outcome in self.outcomes())


@contextlib.contextmanager
def start_clients(servers: WithSentinels) -> Iterator[list[Client]]:
    modes = {"sentinel": servers.sentinel_ports, "haproxy": [servers.start_haproxy()]}
    with contextlib.ExitStack() as stack:
        clients = []
        for (mode, ports), (library, program) in itertools.product(modes.items(), LIBRARIES.items()):
            client = Client(f"{library}/{mode}", servers.folder / f"{library}-{mode}.log")
            with client.log.open("w") as log:
                process = subprocess.Popen([*program, client.name, mode, *map(str, ports)], stdout=log, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)
            clients.append(client)
        yield clients


def wait_for_writes(clients: list[Client]) -> None:
    """Waits until every client has written again, and for another second."""
    since = time.time()
    for client in clients:
        wait_for(f"{client.name} writes (see {client.log})", functools.partial(client.has_written_since, since))
    time.sleep(1)


def cause_faults(servers: WithSentinels, settle: Callable[[], None]) -> list[tuple[str, float]]:
    """Returns the name and the starting time of each phase."""
    phases = []

    def restart(node: int, how: signal.Signals) -> None:
        status = servers.stop(node, how)
        assert how == signal.SIGKILL or status == 0, f"node {node} has stopped with status {status}"
        settle()
        servers.restart(node)
        settle()

    phases.append(("primary killed", time.time()))
    restart(servers.primary(), signal.SIGKILL)
    phases.append(("other killed", time.time()))
    restart((servers.primary() + 1) % NODES, signal.SIGKILL)
    phases.append(("rolling restart", time.time()))
    for node in range(NODES):
        servers.prepare_stop(node)
        restart(node, signal.SIGTERM)
    return phases


def judge(client: Client, phases: list[tuple[str, float]], stored: Counter[int]) -> bool:
    """Prints what a client has seen in each phase. Returns whether it lost no answered write and never waited too long."""
    outcomes, passed = client.outcomes(), True
    answered = [outcome for outcome in outcomes if not outcome.error]
    gaps = [(later.time, later.time - earlier.time) for earlier, later in itertools.pairwise(answered)]
    for (phase, start), (_, end) in itertools.pairwise([*phases, ("end", float("inf"))]):
        within = [outcome for outcome in outcomes if start <= outcome.time < end]
        gap = max(gap for at, gap in gaps if start <= at < end)
        lost = sum(not outcome.error and not stored[outcome.number] for outcome in within)
        repeated = sum(stored[outcome.number] > 1 for outcome in within)
        errors = Counter(re.sub(r"\d{4,}", "N", outcome.error) for outcome in within if outcome.error)
        print(f"{client.name:22} {phase:16} gap {gap:5.2f} s, {lost} lost, {repeated} repeated, {errors.total()} errors")
        for error, count in errors.items():
            print(f"    {count} x {error[:200]}")
        passed &= gap <= GAP_SECONDS_LIMIT and lost == 0
    return passed


def main(server: str, logs: Path) -> bool:
    servers = Valkey(empty_folder(logs)) if server == "valkey" else Rumour(server, empty_folder(logs))
    with running(servers):
        with start_clients(servers) as clients:
            wait_for_writes(clients)
            phases = cause_faults(servers, lambda: wait_for_writes(clients))
        port = servers.ports[servers.primary()]
        passed = sum(judge(client, phases, Counter(map(int, ask(port, "LRANGE", client.name, "0", "-1")))) for client in clients)
    print(f"{passed} of {len(clients)} clients lost no answered write and waited at most {GAP_SECONDS_LIMIT} s; the logs are in {logs}")
    # Valkey runs only for comparison.
    return passed == len(clients) or server == "valkey"


if __name__ == "__main__":
    # The servers and clients are stopped by `finally` blocks, which the default handler would skip.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(0 if main(sys.argv[1], Path(sys.argv[2]).resolve()) else 1)
