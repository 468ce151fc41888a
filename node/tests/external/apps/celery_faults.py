"""Submits Celery tasks through a load balancer while nodes restart or crash, and counts the tasks that are lost.

Usage: celery_faults.py celery-restart|celery-crash SERVER. The workers import this file as their application.
"""

import os
import sys

import common
from celery import Celery
from workload import VISIBILITY_SECONDS, Workload, check, crash, rolling_restart

WORKERS = 2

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


class CeleryWorkload(Workload):
    def __init__(self, balanced_url: str, _: list[str]) -> None:
        os.environ["CELERY_BROKER_URL"] = balanced_url
        super().__init__(WORKERS)

    def worker_command(self, index: int) -> list[str]:
        return [sys.executable, "-m", "celery", "-A", "celery_faults", "worker", "-P", "solo", "-n", f"worker{index}@test"]

    def produce(self) -> None:
        for number in self.numbers():
            square.delay(number)


if __name__ == "__main__":
    # Each worker has at most one pop in flight when the primary crashes.
    scenarios = {"celery-restart": (rolling_restart, 0), "celery-crash": (crash, WORKERS)}
    common.report(lambda: check(sys.argv[2], CeleryWorkload, *scenarios[sys.argv[1]]))
