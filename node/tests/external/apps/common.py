"""Settings and helpers that the Python scenarios and their workers share."""

import os
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

URLS = [f"redis://127.0.0.1:{port}/0" for port in os.environ["APPS_PORTS"].split()]
# A name that is unique to this run of the scenario. It is part of every key, so scenarios can share servers.
RUN = os.environ["APPS_RUN"]
JOB_LOG = Path("jobs")


def square(n: int) -> int:
    """The job of the queues. It records each execution in a file, independently of the server."""
    with JOB_LOG.open("a") as log:
        log.write(f"{n}\n")
    return n * n


def executed_jobs() -> list[int]:
    return sorted(map(int, JOB_LOG.read_text().split())) if JOB_LOG.exists() else []


def report(scenario: Callable[[], str | None]) -> NoReturn:
    """Runs a scenario and prints the line that `run.py` looks for. Exits without waiting for the libraries' threads."""
    try:
        result = f"PASSED {scenario() or ''}"
    except Exception as error:  # noqa: BLE001
        traceback.print_exc()
        result = f"FAILED {error}" if isinstance(error, AssertionError) else f"FAILED {type(error).__name__}: {error}"
    sys.stdout.write(f"\n{' '.join(result.split())}\n")
    sys.stdout.flush()
    os._exit(0 if result.startswith("PASSED") else 1)
