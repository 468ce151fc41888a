"""Runs five full nodes under a paced mix of all types, and restarts or replaces one every few minutes.

Resident memory, idle CPU, and the CPU time and peer bytes of a request must be flat over the second half. The nodes must
stay full, settle after each change, and return no error except between a kill and the end of its recovery.
Needs root, nftables and iproute2. KEEP_LOGS=1 keeps the logs of a run that passes.
"""

import argparse
import itertools
import signal
import sys
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from statistics import mean, median

import flatness
import members
from cluster import Cluster, running
from network import enter_namespace
from nodes import TrainingError
from paced_load import PacedLoad

NODES = 5
# The first nodes are never restarted, so that their leaks add up.
PERMANENT_NODES = 2
FULL_SHARE = 0.9
# A pause first lets the work of the last requests end, and then measures the idle CPU.
DRAIN_S = 1
IDLE_S = 2
STOP_SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)

HEADER = """\
       requests |    resident MB     | least | idle, % |      for each request       |
 time     per s |    n0    n1 others |  full | of core | CPU us peer bytes client us | tombstones"""


@dataclass(frozen=True)
class Sample:
    """CPU times, bytes and tombstones are sums over all nodes."""

    at_s: float
    requests_per_s: float
    # One figure for each permanent node, and the mean of the others.
    resident_mb: tuple[float, ...]
    least_full_share: float
    idle_percent: float
    request_cpu_us: float
    request_bytes: float
    # This program's own work for a request is constant, so its CPU time shows the speed of the machine.
    client_cpu_us: float
    tombstones: float

    def row(self) -> str:
        resident = " ".join(f"{size:5.1f}" for size in self.resident_mb)
        return (
            f"{self.requests_per_s:9.0f} | {resident}  | {self.least_full_share:5.0%} | {self.idle_percent:7.2f} | "
            f"{self.request_cpu_us:6.0f} {self.request_bytes:10.0f} {self.client_cpu_us:9.1f} | {self.tombstones:10.0f}"
        )


class LongRun:
    def __init__(self, cluster: Cluster, load: PacedLoad) -> None:
        self.cluster = cluster
        self.load = load
        self.began = time.monotonic()
        self.changes = itertools.cycle(members.CHANGES)
        self.victims = deque(range(PERMANENT_NODES, NODES))
        self.samples: list[Sample] = []
        self.failures: list[str] = []

    def elapsed_s(self) -> float:
        return time.monotonic() - self.began

    def report(self, text: str) -> None:
        minutes, seconds = divmod(int(self.elapsed_s()), 60)
        print(f"{minutes:02}:{seconds:02} {text}")

    def report_errors(self, when: str, are_excused: bool = False) -> None:
        for error, count in self.load.take_errors().items():
            text = f"{count} times {when}: {error}"
            self.report(text)
            if not are_excused:
                self.failures.append(text)

    def fill(self) -> None:
        def why_not_full() -> str | None:
            return next((f"n{node} is not full" for node in self.cluster.nodes if not members.metrics(node)["rumour_evicted_total"]), None)

        members.await_none(lambda: members.why_unsettled(self.cluster), lambda: time.sleep(1))
        for node in self.cluster.nodes:
            self.load.connect(node)
        members.await_none(why_not_full, self.load.add_keys)
        self.report_errors("during the fill")

    def change_member(self) -> None:
        change = next(self.changes)
        node = self.victims.popleft()
        began_s = self.elapsed_s()
        self.report(f"{change.name} of n{node}")
        self.load.disconnect(node)
        successor = members.apply_change(self.cluster, change, node, lambda: self.load.run(1))
        self.load.connect(successor)
        self.victims.append(successor)
        self.report(f"settled with n{successor} after {self.elapsed_s() - began_s:.0f} s")
        self.report_errors(f"during the {change.name} of n{node}", are_excused=change.kills)

    def measure_idle_percent(self) -> float:
        began_s = self.elapsed_s()
        cpu_before_s = members.cpu_s(self.cluster)
        time.sleep(IDLE_S)
        return 100 * (members.cpu_s(self.cluster) - cpu_before_s) / (self.elapsed_s() - began_s)

    def take_sample(self, window_s: float) -> None:
        bytes_before = members.peer_bytes()
        cpu_before_s = members.cpu_s(self.cluster)
        client_before_s = time.process_time()
        began_s = self.elapsed_s()
        requests = self.load.run(window_s)
        load_s = self.elapsed_s() - began_s
        client_s = time.process_time() - client_before_s

        time.sleep(DRAIN_S)
        cpu_s = members.cpu_s(self.cluster) - cpu_before_s
        peer_bytes = members.peer_bytes() - bytes_before
        idle_percent = self.measure_idle_percent()

        nodes = [members.metrics(node) for node in sorted(self.cluster.nodes)]
        resident_mb = [members.resident_mb(self.cluster, node) for node in sorted(self.cluster.nodes)]
        sample = Sample(
            at_s=self.elapsed_s(),
            requests_per_s=requests / load_s,
            resident_mb=(*resident_mb[:PERMANENT_NODES], mean(resident_mb[PERMANENT_NODES:])),
            least_full_share=min(node["rumour_memory_used_bytes"] / node["rumour_memory_max_bytes"] for node in nodes),
            idle_percent=idle_percent,
            request_cpu_us=1e6 * cpu_s / requests,
            request_bytes=peer_bytes / requests,
            client_cpu_us=1e6 * client_s / requests,
            tombstones=sum(node["rumour_tombstones"] for node in nodes),
        )
        self.samples.append(sample)
        self.report(sample.row())
        self.report_errors("in a settled cluster")

    def run(self, duration_s: float, change_every_s: float, window_s: float) -> None:
        self.fill()
        print(HEADER)
        next_change_s = change_every_s / 2
        while self.elapsed_s() < duration_s:
            if self.elapsed_s() >= next_change_s:
                self.change_member()
                next_change_s += change_every_s
            self.take_sample(window_s)
        self.judge(duration_s)

    def judge(self, duration_s: float) -> None:
        def trend(figure: Callable[[Sample], float]) -> flatness.Trend:
            return flatness.trend([(sample.at_s, figure(sample)) for sample in self.samples], duration_s)

        client = trend(lambda sample: sample.client_cpu_us)
        print(f"\nThe second half, in which the client's CPU time changed by {client.growth:+.1%}; a rise is discounted from the nodes':")

        def check(name: str, figure: Callable[[Sample], float], limit: float, is_cpu: bool = False) -> None:
            found = trend(figure)
            growth = found.growth_beyond(client) if is_cpu else found.growth
            print(f"{name:28} {found.early:8.2f} to {found.late:8.2f} {growth:+7.1%}, at most {limit:+.0%}")
            if growth > limit:
                self.failures.append(f"not flat: {name}, {growth:+.1%}")

        check("resident MB of n0", lambda sample: sample.resident_mb[0], flatness.MEMORY_LIMIT)
        check("resident MB of n1", lambda sample: sample.resident_mb[1], flatness.MEMORY_LIMIT)
        check("resident MB of the others", lambda sample: sample.resident_mb[-1], flatness.RESTARTED_MEMORY_LIMIT)
        check("idle CPU, % of a core", lambda sample: sample.idle_percent, flatness.IDLE_CPU_LIMIT, is_cpu=True)
        check("CPU us for each request", lambda sample: sample.request_cpu_us, flatness.CPU_LIMIT, is_cpu=True)
        check("peer bytes for each request", lambda sample: sample.request_bytes, flatness.BYTES_LIMIT)

        # A node has room for a while after it has handed slots over.
        full_share = median(sample.least_full_share for sample in self.samples if sample.at_s >= duration_s / 2)
        if full_share < FULL_SHARE:
            self.failures.append(f"not full: the emptiest node typically used {full_share:.0%} of its limit")


def positive(text: str) -> float:
    number = float(text)
    if not number > 0:
        raise ValueError(text)
    return number


def exit_with_cleanup(received: int, _frame: object) -> None:
    """Exits by an exception, so that `running` kills the nodes."""
    # A signal to the process group is followed by one from .ci/soak, which would interrupt the cleanup.
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit(128 + received)


def main() -> None:
    parser = argparse.ArgumentParser(prog="run", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", help="an optimised build of rumour")
    parser.add_argument("--minutes", type=positive, default=60, help="length of the run")
    parser.add_argument("--rate", type=positive, default=300, help="requests per second, to all nodes together")
    parser.add_argument("--change-every", type=positive, default=150, help="seconds between restarts or replacements")
    parser.add_argument("--window", type=positive, default=12, help="seconds of load in each sample")
    parser.add_argument("--max-memory", default="4mb", help="limit of each node; the first half must replace the data several times")
    options = parser.parse_args()

    enter_namespace()
    members.count_peer_bytes()
    for number in STOP_SIGNALS:
        # `nohup` and background jobs ignore some signals on purpose.
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, exit_with_cleanup)
    with running(options.binary, NODES, ["--replicas=3", f"--max-memory={options.max_memory}"]) as cluster:
        run = LongRun(cluster, PacedLoad(options.rate))
        try:
            run.run(60 * options.minutes, options.change_every, options.window)
        except (OSError, TrainingError, members.RunError, flatness.TooFewSamples) as error:
            run.failures.append(str(error))
        run.failures += [f"n{node} has exited with code {process.returncode}" for node, process in cluster.nodes.items() if process.poll()]
        if run.failures:
            sys.exit("\n".join(f"failed: {failure}" for failure in run.failures))
    print("the long run passed")


if __name__ == "__main__":
    main()
