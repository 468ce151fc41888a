"""Submits Celery tasks through a load balancer while nodes restart or crash, and counts the tasks that are lost.

Usage: celery_faults.py celery-restart|celery-crash SERVER. The workers import this file as their application.
"""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import common
from balancer import Balancer
from celery import Celery
from servers import NODES, Servers, start_servers

WORKERS = 2
VISIBILITY_SECONDS = 5
PROGRESS_TASKS, PROGRESS_SECONDS_LIMIT = 50, 60
# The producer waits for workers that fall this far behind, so that a slow machine does not fail the check.
BACKLOG_TASKS_LIMIT = 50

app = Celery("celery_faults")
# These are Celery's settings for at-least-once delivery. With the defaults, a worker that loses its connection drops tasks itself.
app.conf.update(
    task_acks_late=True,
    task_ignore_result=True,
    broker_transport_options={"visibility_timeout": VISIBILITY_SECONDS},
    broker_channel_error_retry=True,
    broker_connection_max_retries=None,
)
square = app.task(name="square")(common.square)


class Workload:
    """A producer that submits tasks continuously, and the workers that execute them."""

    def __init__(self) -> None:
        self.acknowledged: list[int] = []
        self.refused = 0
        self.workers: list[subprocess.Popen[bytes]] = []
        self.stopping = threading.Event()
        self.producer = threading.Thread(target=self.produce, daemon=True)
        for _ in range(WORKERS):
            self.add_worker()
        self.producer.start()

    def add_worker(self) -> None:
        name = f"worker{len(self.workers)}"
        command = [sys.executable, "-m", "celery", "-A", "celery_faults", "worker", "-P", "solo", "-n", f"{name}@test"]
        with open(f"{name}.log", "w") as log:
            self.workers.append(subprocess.Popen(command, stdout=log, stderr=log))

    def produce(self) -> None:
        while not self.stopping.wait(0.01):
            if len(self.acknowledged) - len(common.executed_jobs()) >= BACKLOG_TASKS_LIMIT:
                continue
            number = len(self.acknowledged) + self.refused
            try:
                square.delay(number)
                self.acknowledged.append(number)
            except Exception as error:  # noqa: BLE001
                print(f"task {number} was not acknowledged: {error!r}", flush=True)
                self.refused += 1

    def wait_for_progress(self, when: str) -> None:
        """Waits until the workers have executed tasks that are submitted from now on."""
        earlier, deadline = len(self.acknowledged), time.monotonic() + PROGRESS_SECONDS_LIMIT
        while len(set(self.acknowledged[earlier:]) & set(common.executed_jobs())) < PROGRESS_TASKS:
            assert all(worker.poll() is None for worker in self.workers), f"a worker has exited {when}"
            assert time.monotonic() < deadline, f"the tasks make no progress {when}"
            time.sleep(0.2)

    def missing_tasks(self) -> list[int]:
        """Returns the acknowledged tasks that have not run, once no more of them arrive."""
        missing, changed_at = set(self.acknowledged), time.monotonic()
        while missing and time.monotonic() < changed_at + 4 * VISIBILITY_SECONDS:
            time.sleep(0.2)
            if executed := missing.intersection(common.executed_jobs()):
                missing, changed_at = missing - executed, time.monotonic()
        return sorted(missing)

    def finish(self) -> list[int]:
        """Stops the producer, and returns the tasks that are lost."""
        self.stopping.set()
        self.producer.join()
        if not self.missing_tasks():
            return []
        # A running worker looks for unacknowledged deliveries only every 100 s, but a new one does so immediately.
        self.add_worker()
        return self.missing_tasks()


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


def check(server: str, fault: Callable[[Servers, Balancer, Workload], None], lost_limit: int) -> str:
    with start_servers(server, Path.cwd()) as servers:
        balancer = Balancer(servers.ports)
        os.environ["CELERY_BROKER_URL"] = f"redis://127.0.0.1:{balancer.port}/0"
        workload = Workload()
        workload.wait_for_progress("at the start")
        fault(servers, balancer, workload)
        lost = workload.finish()
    executed = common.executed_jobs()
    repeated = len(executed) - len(set(executed))
    counts = f"tasks acknowledged {len(workload.acknowledged)}, refused {workload.refused}, repeated {repeated}, lost {len(lost)}"
    assert len(lost) <= lost_limit, f"{counts} (at most {lost_limit} may be): {lost[:10]}"
    return counts


if __name__ == "__main__":
    # Each worker has at most one pop in flight when the primary crashes.
    scenarios = {"celery-restart": (rolling_restart, 0), "celery-crash": (crash, WORKERS)}
    common.report(lambda: check(sys.argv[2], *scenarios[sys.argv[1]]))
