"""Submits tasks through a load balancer while nodes restart or crash, and counts the tasks that are lost."""

import signal
import subprocess
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from pathlib import Path

import common
from balancer import Balancer
from servers import NODES, Servers, start_servers

# How long a task that was delivered but not acknowledged stays with its worker.
VISIBILITY_SECONDS = 5
PROGRESS_TASKS, PROGRESS_SECONDS_LIMIT = 50, 60
# The producer waits for workers that fall this far behind, so that a slow machine does not fail the check.
BACKLOG_TASKS_LIMIT = 50


class Workload(ABC):
    """A producer that submits tasks continuously, and the workers that execute them."""

    def __init__(self, workers: int) -> None:
        self.acknowledged: list[int] = []
        self.refused = 0
        self.stopping = threading.Event()
        self.workers = [self.start_worker(index) for index in range(workers)]
        self.producer = threading.Thread(target=self.keep_producing, daemon=True)
        self.producer.start()

    @abstractmethod
    def worker_command(self, index: int) -> list[str]: ...

    @abstractmethod
    def produce(self) -> None:
        """Submits a task for each of `numbers`."""

    def start_worker(self, index: int) -> subprocess.Popen[bytes]:
        with open(f"worker{index}.log", "a") as log:
            return subprocess.Popen(self.worker_command(index), stdout=log, stderr=log)

    def check_workers(self, when: str) -> None:
        assert all(worker.poll() is None for worker in self.workers), f"a worker has exited {when}"

    def numbers(self) -> Iterator[int]:
        """Yields the numbers of new tasks. Asking for the next one acknowledges the one before."""
        while not self.stopping.wait(0.01):
            if len(self.acknowledged) - len(common.executed_jobs()) < BACKLOG_TASKS_LIMIT:
                number = len(self.acknowledged) + self.refused
                yield number
                self.acknowledged.append(number)

    def keep_producing(self) -> None:
        while not self.stopping.wait(0.01):
            try:
                self.produce()
            except Exception as error:  # noqa: BLE001
                print(f"task {len(self.acknowledged) + self.refused} was not acknowledged: {error!r}", flush=True)
                self.refused += 1

    def wait_for_progress(self, when: str) -> None:
        """Waits until the workers have executed tasks that are submitted from now on."""
        earlier, deadline = len(self.acknowledged), time.monotonic() + PROGRESS_SECONDS_LIMIT
        while len(set(self.acknowledged[earlier:]) & set(common.executed_jobs())) < PROGRESS_TASKS:
            self.check_workers(when)
            assert time.monotonic() < deadline, f"the tasks make no progress {when}, with {len(self.acknowledged)} acknowledged"
            time.sleep(0.2)

    def missing_tasks(self, missing: set[int]) -> set[int]:
        """Returns those of the tasks that have not run, once no more of them arrive."""
        changed_at = time.monotonic()
        while missing and time.monotonic() < changed_at + 4 * VISIBILITY_SECONDS:
            time.sleep(0.2)
            if executed := missing.intersection(common.executed_jobs()):
                missing, changed_at = missing - executed, time.monotonic()
        return missing

    def finish(self) -> list[int]:
        """Returns the tasks so far that are lost. The producer continues meanwhile, because taskiq reclaims only when busy."""
        if missing := self.missing_tasks(set(self.acknowledged)):
            # A running Celery worker looks for unacknowledged deliveries only every 100 s, but a new one does so immediately.
            self.workers.append(self.start_worker(len(self.workers)))
            missing = self.missing_tasks(missing)
        self.stopping.set()
        self.producer.join()
        return sorted(missing)


def rolling_restart(servers: Servers, balancer: Balancer, workload: Workload) -> None:
    for node in range(NODES):
        status = servers.stop(node, signal.SIGTERM)
        assert status == 0, f"node {node} exited with status {status}"
        balancer.unready_ports.add(servers.ports[node])
        servers.start(node)
        servers.wait_until_ready(node)
        balancer.unready_ports.clear()
        workload.wait_for_progress(f"after the restart of node {node}")


def crash(servers: Servers, _: Balancer, workload: Workload) -> None:
    servers.crash_primary()
    workload.wait_for_progress("after the crash")


def check(
    server: str, start: Callable[[str, list[str]], Workload], fault: Callable[[Servers, Balancer, Workload], None], lost_limit: int
) -> str:
    """Runs a workload through a fault. `start` gets the URL of the load balancer, and those of the nodes."""
    with start_servers(server, Path.cwd()) as servers:
        balancer = Balancer(servers.ports)
        balanced_url, *urls = (f"redis://127.0.0.1:{port}/0" for port in [balancer.port, *servers.ports])
        workload = start(balanced_url, urls)
        workload.wait_for_progress("at the start")
        fault(servers, balancer, workload)
        lost = workload.finish()
    executed = common.executed_jobs()
    repeated = len(executed) - len(set(executed))
    counts = f"tasks acknowledged {len(workload.acknowledged)}, refused {workload.refused}, repeated {repeated}, lost {len(lost)}"
    assert len(lost) <= lost_limit, f"{counts} (at most {lost_limit} may be): {lost[:10]}"
    return counts
