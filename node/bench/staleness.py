#!/usr/bin/env python3
"""Repeats a scenario file of the simulator with real processes, and prints the same figures.

    sudo python3 node/bench/staleness.py target/release/rumour sim/scenarios/staleness.toml

It uses the network namespaces and the switch of regions.py, so it supports only three nodes, one kind of link with delay and loss, and
one workload of strings at the level One, without faults.
"""

import argparse
import bisect
import random
import sys
import time
import tomllib
from dataclasses import dataclass
from typing import Any

from regions import REGIONS, Client, network, start_cluster


@dataclass
class Write:
    began: float
    ended: float


def amount(text: str) -> float:
    """Converts a time to seconds, or a percentage to a share."""
    unit, factor = next(pair for pair in [("ms", 0.001), ("s", 1), ("m", 60), ("%", 0.01)] if text.endswith(pair[0]))
    return float(text.removesuffix(unit)) * factor


def staleness(writes: list[Write], seen: int, began: float) -> float:
    """Returns the time since the first write that began after the seen one had ended, and that ended before the read began."""
    missed = bisect.bisect_right(writes, writes[seen].ended, key=lambda write: write.began)
    return max(0.0, began - writes[missed].ended) if missed < len(writes) else 0.0


def write(client: Client, key: int, writes: list[Write]) -> None:
    began = time.monotonic()
    client.call([[b"SET", b"key:%d" % key, len(writes).to_bytes(8, "little") + random.randbytes(92)]])
    writes.append(Write(began, time.monotonic()))


def drive(clients: list[Client], workload: dict[str, Any], logs: list[list[Write]], seconds: float) -> list[float]:
    """Sends requests at random times, and returns the staleness of each read. Requests at One are quick enough to send in turn."""
    ages: list[float] = []
    due = time.monotonic()
    end = due + seconds
    while (due := due + random.expovariate(workload["rate"])) < end:
        time.sleep(max(0.0, due - time.monotonic()))
        client, key = random.choice(clients), random.randrange(len(logs))
        if random.random() < amount(workload["writes"]):
            write(client, key, logs[key])
        else:
            began = time.monotonic()
            value = client.call([[b"GET", b"key:%d" % key]])[0] or sys.exit("a key is missing")
            ages.append(staleness(logs[key], int.from_bytes(value[:8], "little"), began))
    if time.monotonic() - end > seconds / 100:
        sys.exit("the requests fell behind their schedule: use an idle machine and an optimised build")
    return ages


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("binary", help="the rumour to measure")
    parser.add_argument("scenario", type=argparse.FileType("rb"), help="the scenario file")
    args = parser.parse_args()
    scenario = tomllib.load(args.scenario)
    (link, *more_links), (workload, *more_workloads) = scenario["links"], scenario["workloads"]
    is_plain = set(link) == {"delay", "loss"} and set(workload) == {"name", "keys", "rate", "writes"}
    if more_links or more_workloads or not is_plain or {"faults", "settings"} & set(scenario) or len(scenario["nodes"]) != len(REGIONS):
        sys.exit("this scenario is not supported: see the beginning of this script")

    with network(args.binary, amount(link["delay"]), amount(link["loss"])) as (regions, switch):
        clients = start_cluster(regions)
        logs: list[list[Write]] = [[] for _ in range(workload["keys"])]
        for key, writes in enumerate(logs):
            write(clients[0], key, writes)
        time.sleep(2)
        switch.bytes = switch.frames = 0
        ages = sorted(drive(clients, workload, logs, amount(scenario["duration"])))
        # The simulator does not count Ethernet headers.
        sent = switch.bytes - 14 * switch.frames
        conflicts = sum(region.status()["conflicts"] for region in regions)
    print(f"stale_reads {sum(age > 0 for age in ages) / len(ages):.1%}")
    for name, share in [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("max", 1)]:
        print(f"staleness_{name} {ages[round(share * (len(ages) - 1))] * 1000:.0f} ms")
    print(f"conflicts {conflicts}\nbytes_between_zones {sent / 1e6:.1f} MB")


if __name__ == "__main__":
    main()
