#!/usr/bin/env python3
"""Checks that the simulator finds known bugs.

`bugs.patch` plants the bugs in a copy of the latest commit, and RUMOUR_PLANTED switches one of them on. The file `scenarios` pins a run
for each bug, which must break a rule with the bug and pass without it. RUMOUR_SIM names a simulator that is built with the patch already.
"""

import argparse
import os
import re
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

from runs import PROCESSORS, REPOSITORY, Run, check_out, output, simulate

PATCH = REPOSITORY / "sim/planted/bugs.patch"
SCENARIOS = REPOSITORY / "sim/planted/scenarios"
SWITCH = "RUMOUR_PLANTED"
# A longer run is too slow to be pinned.
RUN_CPU_S_LIMIT = 120


@dataclass(frozen=True)
class Pin:
    scenario: str
    seed: int


@dataclass
class Bug:
    name: str
    scenarios: list[str]
    pin: Pin | None

    @staticmethod
    def parse(line: str) -> "Bug":
        if not re.fullmatch(r"[a-z0-9-]+( [a-z0-9-]+(:[0-9]+)?)+", line) or line.count(":") > 1:
            raise SystemExit(f"{SCENARIOS}: expected a bug and its scenarios, at most one of them with :SEED, but found: {line}")
        name, *words = line.split()
        parts = [word.partition(":") for word in words]
        pin = next((Pin(scenario, int(seed)) for scenario, _, seed in parts if seed), None)
        return Bug(name, [scenario for scenario, _, _ in parts], pin)

    def format(self) -> str:
        pinned = {self.pin.scenario: f":{self.pin.seed}"} if self.pin else {}
        return " ".join([self.name, *(scenario + pinned.get(scenario, "") for scenario in self.scenarios)])

    def save(self) -> None:
        """Rewrites only this bug's line, so that the file may be edited during a search."""
        SCENARIOS.write_text(re.sub(rf"^{self.name} .*", self.format(), SCENARIOS.read_text(), flags=re.MULTILINE))


def read_bugs() -> dict[str, Bug]:
    lines = [line for line in SCENARIOS.read_text().splitlines() if line and not line.startswith("#")]
    bugs = {bug.name: bug for bug in map(Bug.parse, lines)}
    added = "".join(line for line in PATCH.read_text().splitlines() if line.startswith("+"))
    if unmatched := set(re.findall(r'planted\("([a-z0-9-]+)"', added)) ^ bugs.keys():
        raise SystemExit(f"not both in bugs.patch and in scenarios: {' '.join(sorted(unmatched))}")
    return bugs


def build_simulator() -> Path:
    if built := os.environ.get("RUMOUR_SIM"):
        return Path(built).resolve()
    copy = REPOSITORY / "target/planted"
    if not (copy / ".git").exists():
        check_out("HEAD", copy)
    # The bugs are planted in an index first. Only files that differ are then written, so only their crates are compiled again.
    with tempfile.TemporaryDirectory() as folder:
        git = ("env", f"GIT_INDEX_FILE={folder}/index", "git")
        output(*git, "read-tree", "HEAD", cwd=REPOSITORY)
        output(*git, "apply", "--cached", str(PATCH), cwd=REPOSITORY)
        tree = output(*git, "write-tree", cwd=REPOSITORY).strip()
    output("git", "read-tree", "--reset", "-u", tree, cwd=copy)
    output("cargo", "build", "--profile", "quick", "--locked", "-p", "rumour-sim", "--target-dir=target", cwd=copy)
    return copy / "target/quick/rumour-sim"


class Hunt:
    """Runs the simulator, and remembers the runs without a bug and the cost of each scenario."""

    def __init__(self, simulator: Path, jobs: int) -> None:
        self.simulator = simulator
        self.jobs = jobs
        self.controls: dict[Pin, Run] = {}
        self.cpu_s: dict[str, float] = defaultdict(float)

    def run(self, bug: str, pin: Pin) -> Run:
        run = simulate(self.simulator, pin.scenario, pin.seed, {SWITCH: bug}, RUN_CPU_S_LIMIT)
        self.cpu_s[pin.scenario] = run.cpu_s
        return run

    def finds(self, bug: Bug, pin: Pin) -> tuple[bool, float]:
        """Returns whether a run fails because of the bug, and its CPU time."""
        run = self.run(bug.name, pin)
        if run.code == 0:
            return False, run.cpu_s
        if run.violation and pin not in self.controls:
            self.controls[pin] = self.run("", pin)
        is_found = run.violation is not None and self.controls[pin].code == 0
        if is_found:
            result = run.describe()
        elif run.violation:
            result = f"FAILS WITHOUT THE BUG: {self.controls[pin].describe()}"
        else:
            result = f"BREAKS NO RULE: {run.describe()}"
        sys.stdout.write(f"{bug.name:<32} {pin.scenario}:{pin.seed}, {run.cpu_s:.0f} s: {result}\n")
        sys.stdout.flush()
        return is_found, run.cpu_s

    def replay(self, bugs: list[Bug]) -> list[Bug]:
        """Returns the bugs that have no pin, or a stale one."""
        with ThreadPoolExecutor(self.jobs) as pool:
            found = pool.map(lambda bug: bug.pin is not None and self.finds(bug, bug.pin)[0], bugs)
            return [bug for bug, is_found in zip(bugs, found, strict=True) if not is_found]

    def search(self, bugs: list[Bug], first_seed: int, minutes: float) -> None:
        """Pins the bugs until the time is up. All their scenarios get equal CPU time, so the cheapest runs come first."""
        deadline = time.monotonic() + 60 * minutes
        waiting = {bug.name: bug for bug in bugs}
        seeds: dict[tuple[str, str], int] = defaultdict(lambda: first_seed)
        spent_s: dict[tuple[str, str], float] = defaultdict(float)
        running: dict[Future[tuple[bool, float]], tuple[Bug, Pin]] = {}
        with ThreadPoolExecutor(self.jobs) as pool:
            while True:
                while waiting and len(running) < self.jobs and time.monotonic() < deadline:
                    pairs = [(bug.name, scenario) for bug in waiting.values() for scenario in bug.scenarios]
                    name, scenario = min(pairs, key=lambda pair: spent_s[pair] + self.cpu_s[pair[1]])
                    bug, pin = waiting.pop(name), Pin(scenario, seeds[name, scenario])
                    seeds[name, scenario] += 1
                    running[pool.submit(self.finds, bug, pin)] = bug, pin
                if not running:
                    break
                for future in wait(running, return_when=FIRST_COMPLETED).done:
                    bug, pin = running.pop(future)
                    is_found, cpu_s = future.result()
                    spent_s[bug.name, pin.scenario] += cpu_s
                    if is_found:
                        bug.pin = pin
                        bug.save()
                    else:
                        waiting[bug.name] = bug
        for name, bug in sorted(waiting.items()):
            print(f"{name:<32} missed by", ", ".join(f"{scenario} {first_seed}..{seeds[name, scenario]}" for scenario in bug.scenarios))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    replay = commands.add_parser("replay", help="replays the pinned runs")
    pin = commands.add_parser("pin", help="replays them, searches for the bugs whose pins are stale or missing, and rewrites `scenarios`")
    pin.add_argument("minutes", type=float, help="the time after the replay in which the search may start runs")
    pin.add_argument("--first-seed", type=int, default=0, help="continues an earlier search (default 0)")
    for command in (replay, pin):
        command.add_argument("bugs", nargs="*", metavar="BUG", help="default: all")
        command.add_argument("--jobs", type=int, choices=range(1, PROCESSORS + 1), default=PROCESSORS, metavar="N", help="parallel runs")
    return parser.parse_args()


def main() -> None:
    arguments, known = parse_arguments(), read_bugs()
    if unknown := set(arguments.bugs) - known.keys():
        raise SystemExit(f"no such bug in {SCENARIOS}: {' '.join(sorted(unknown))}")
    bugs = [bug for bug in known.values() if bug.name in arguments.bugs or not arguments.bugs]
    simulator = build_simulator()
    listed = {line.split()[0] for line in output(str(simulator), "list", cwd=REPOSITORY).splitlines()}
    if unknown := {scenario for bug in bugs for scenario in bug.scenarios} - listed:
        raise SystemExit(f"no such scenario in {simulator}: {' '.join(sorted(unknown))}")

    hunt = Hunt(simulator, arguments.jobs)
    missed = hunt.replay(bugs)
    if arguments.command == "pin":
        for bug in missed:
            bug.pin = None
            bug.save()
        hunt.search(missed, arguments.first_seed, arguments.minutes)
        missed = [bug for bug in missed if bug.pin is None]
    print(f"{len(bugs) - len(missed)} of {len(bugs)} bugs found")
    if missed:
        raise SystemExit(f"to search for the others: sim/planted/hunt.py pin 10 {' '.join(bug.name for bug in missed)}")


if __name__ == "__main__":
    main()
