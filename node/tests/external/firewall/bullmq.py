"""Runs BullMQ in Sentinel mode while the current primary is paused or partitioned from the other nodes, for 12 s each time.

Every job must have its name and data, and every job that was acknowledged must run. A job may run twice, because the library
repeats commands. Needs root, nftables, iproute2, and the NODE_PATH that `../apps/libraries.sh` sets.
"""

import argparse
import asyncio
import json
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from clients import now
from cluster import PRESET, Cluster, running, sentinel_port, wait_until
from network import enter_namespace, mend, partition

NODES = 3
FAULT_S = 12
# The number of jobs that must run between two faults.
PROGRESS_JOBS = 60
APPLICATION = Path(__file__).resolve().parents[1] / "apps/bullmq_client.cjs"
# Relative to the cluster's folder.
EVENTS = Path("events.log")


def events(kind: str) -> list[Any]:
    # The last line may be incomplete.
    lines = EVENTS.read_text().split("\n")[:-1]
    return [event[kind] for event in map(json.loads, lines) if kind in event]


async def await_progress(cluster: Cluster) -> None:
    await cluster.await_ready()
    goal = len(events("ran")) + PROGRESS_JOBS
    await wait_until(lambda: len(events("ran")) >= goal, "no jobs run")


async def strike(cluster: Cluster, kind: str) -> None:
    primary = await cluster.primary()
    others = cluster.others(primary)
    if kind == "pause":
        cluster.pause(primary)
    else:
        partition([primary], others)
    before = len(events("ran"))
    await asyncio.sleep(FAULT_S)

    print(f"{now():8.3f}  the {kind} of n{primary} ends; {len(events('ran')) - before} jobs ran meanwhile", flush=True)
    assert cluster.primary_named_by(others[0]) in others, "no other node has taken over"
    if kind == "pause":
        cluster.resume(primary)
    else:
        mend()


@contextmanager
def running_application() -> Iterator[subprocess.Popen[bytes]]:
    command = ["node", str(APPLICATION), *(str(sentinel_port(node)) for node in range(NODES))]
    with EVENTS.open("w") as output, open("application.log", "w") as log:
        application = subprocess.Popen(command, stdout=output, stderr=log)
    try:
        yield application
    finally:
        application.kill()
        application.wait()


async def run(cluster: Cluster, rounds: int) -> None:
    await cluster.await_ready()
    with running_application() as application:
        await await_progress(cluster)
        for kind in ["partition", "pause"] * rounds:
            await strike(cluster, kind)
            await await_progress(cluster)
        application.terminate()
        await wait_until(lambda: application.poll() is not None, "the queue does not drain")
        assert application.returncode == 0, "the application has failed"


def is_intact(job: dict[str, Any]) -> bool:
    number = (job.get("data") or {}).get("number")
    return number is not None and job.get("name") == f"job-{number}"


def report() -> bool:
    """Prints the counts. Returns whether all jobs were intact, and none was lost."""
    added = events("added")
    jobs = events("ran")
    broken = [job for job in jobs if not is_intact(job)]
    runs = Counter(job["data"]["number"] for job in jobs if is_intact(job))
    lost = [number for number in added if not runs[number]]
    print(f"{len(added)} jobs acknowledged, {len(events('unconfirmed'))} unconfirmed, {runs.total() - len(runs)} repeated")
    print(f"{len(broken)} without their name or data: {broken[:5]}")
    print(f"{len(lost)} lost: {lost[:5]}")
    return not broken and not lost


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--rounds", type=int, default=5, help="the number of pauses, and of partitions (default: %(default)s)")
    arguments = parser.parse_args()
    enter_namespace()
    with running(arguments.binary, NODES, PRESET) as cluster:
        EVENTS.touch()
        try:
            asyncio.run(run(cluster, arguments.rounds))
        finally:
            has_passed = report()
        if not has_passed:
            sys.exit(1)


if __name__ == "__main__":
    main()
