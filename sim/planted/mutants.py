#!/usr/bin/env python3
"""Measures how many random mutants the unit tests and the swarm find.

Draws a sample from the mutants that cargo-mutants lists, and compiles all of them into one build of the unit tests and the simulator.
Both then run with one mutant switched on at a time. Missed mutants do not fail the script, because some cannot change behaviour.
"""

import argparse
import json
import random
import re
import subprocess
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

from runs import PROCESSORS, REPOSITORY, Run, check_out, output, run, simulate

CARGO_MUTANTS_VERSION = "27.1.0"
# The code that is mutated. Results are comparable only while this list stays the same.
FILES = {
    "replication": ["node/src/protocols/replication/**", "node/src/replica/outbox/**", "node/src/replica/state/acknowledgements.rs"],
    "sync": [
        "node/src/protocols/anti_entropy/**",
        "node/src/runtime/sync.rs",
        "node/src/replica/progress/watermarks/**",
        "crdt/src/{merkle,reconcile}/**",
    ],
    "quorums": [
        "node/src/protocols/reads/read_repair/**",
        "node/src/protocols/reads/{holders,respond,outcome}.rs",
        "node/src/engine/{write/blind,remote/consistency_levels}.rs",
    ],
    "eviction": [
        "node/src/protocols/{eviction,progress}/**",
        "node/src/replica/state/{eviction,removal/owners}.rs",
        "node/src/replica/progress/{confirmations,evictions}/**",
        "node/src/protocols/reads/{evicted,fetch}.rs",
        "node/src/replica/store/eviction/{mod,last_resort}.rs",
        "node/src/replica/store/coherence/**",
    ],
    "invalidation": [
        "node/src/{replica/state/invalidation,engine/invalidation/mod,replica/store/invalidation}.rs",
        "node/src/replica/store/invalidations/**",
        "node/src/protocols/invalidation/**",
    ],
    "membership": ["node/src/cluster/{gossip,configuration,agreement}/**", "node/src/runtime/{members.rs,configuration/**}"],
    "routing": ["node/src/protocols/routing/{primaries,receipts}/**"],
}
TEST_FILES = ["**/*tests.rs", "**/tests/**", "**/testing.rs", "**/fuzzing.rs"]
# The libraries whose unit tests run.
LIBRARIES = ["rumour_crdt", "rumour"]
# Optimising the node's unit tests too would use up the mutants' share of a soak on two cores.
BUILDS = [
    ["test", "--no-run", "--lib", "-p", "rumour-crdt", "-p", "rumour", "--config=profile.quick.package.rumour.opt-level=0"],
    ["build", "-p", "rumour-sim"],
]
SWITCH = "RUMOUR_MUTANT"
# A run that needs more than this has an endless loop: the longest seeds need less than half of it.
HANG_CPU_S = 90


@dataclass(frozen=True)
class Mutant:
    """One change to the body of a function. Offsets count characters in the unchanged file."""

    name: str
    file: str
    body: range
    changed: range
    replacement: str


@dataclass(frozen=True)
class Region:
    """The lines of a planted file in which a compiler error is the fault of `mutants`."""

    file: str
    lines: range
    mutants: list[Mutant]


@dataclass(frozen=True)
class Programs:
    """The built simulator, and each program of unit tests with the folder of its crate."""

    simulator: Path
    tests: dict[Path, Path]


@dataclass(frozen=True)
class Test:
    """One unit test, with the folder of its crate."""

    program: Path
    folder: Path
    name: str

    def run(self, mutant: str, cpu_s_limit: float) -> Run:
        # Cargo would set the last two. Without a fixed seed, a property test could find a mutant in one run and miss it in the next.
        variables = {SWITCH: mutant, "CARGO_MANIFEST_DIR": str(self.folder), "PROPTEST_RNG_SEED": "1"}
        return run([str(self.program), "--exact", self.name], variables, cpu_s_limit, self.folder)


def parse_mutant(listed: dict[str, Any], copy: Path) -> Mutant:
    lines = (copy / listed["file"]).read_text().splitlines(keepends=True)

    def offset(line: int, column: int) -> int:
        return sum(map(len, lines[: line - 1])) + column - 1

    # rustfmt ends a signature with a brace, on a line that is indented like the closing brace.
    start, end = (listed["function"]["span"][edge] for edge in ("start", "end"))
    opening = re.compile(" " * (end["column"] - 2) + r"(?![ /]).*\{\n")
    line = next(line for line in range(start["line"], end["line"]) if opening.fullmatch(lines[line - 1]))
    body = range(offset(line + 1, 1), offset(**end) - 1)
    changed = range(offset(**listed["span"]["start"]), offset(**listed["span"]["end"]))
    return Mutant(listed["name"], listed["file"], body, changed, listed["replacement"])


def list_mutants(copy: Path) -> list[dict[str, Any]]:
    """Returns the mutants inside functions. Those in constants cannot be switched at run time."""
    installed = subprocess.run(["cargo", "mutants", "--version"], check=False, capture_output=True, text=True)
    if CARGO_MUTANTS_VERSION not in installed.stdout:
        output("cargo", "install", "--quiet", "--locked", "--debug", "cargo-mutants", "--version", CARGO_MUTANTS_VERSION, cwd=copy)
    selection = [f"--file={glob}" for globs in FILES.values() for glob in globs] + [f"--exclude={glob}" for glob in TEST_FILES]
    listed = json.loads(output("cargo", "mutants", "--workspace", "--list", "--json", *selection, cwd=copy))
    return sorted((mutant for mutant in listed if mutant["function"]), key=lambda mutant: mutant["name"])


def without_position(name: str) -> str:
    """Returns the part of a mutant's name that survives edits elsewhere in its file."""
    return re.sub(r":\d+:\d+:", ":", name)


def plant(copy: Path, mutants: list[Mutant]) -> list[Region]:
    """Gives each mutated function one copy of its body for each mutant, and selects among them by the environment."""
    output("git", "checkout", "--quiet", "--force", "HEAD", cwd=copy)
    files: dict[str, dict[range, list[Mutant]]] = defaultdict(lambda: defaultdict(list))
    for mutant in sorted(mutants, key=lambda mutant: mutant.body.start):
        files[mutant.file][mutant.body].append(mutant)
    regions = []
    for file, functions in files.items():
        source, planted, copied = (copy / file).read_text(), "", 0
        for body, variants in functions.items():
            planted += source[copied : body.start]
            first = planted.count("\n")
            planted += "static MUTANT: std::sync::LazyLock<String> =\n"
            planted += f'std::sync::LazyLock::new(|| std::env::var("{SWITCH}").unwrap_or_default());\nmatch MUTANT.as_str() {{\n'
            for mutant in variants:
                changed = source[body.start : mutant.changed.start] + mutant.replacement + source[mutant.changed.stop : body.stop]
                arm = f"{json.dumps(mutant.name)} => {{\n{changed}}}\n"
                line = planted.count("\n") + 1
                regions.append(Region(file, range(line, line + arm.count("\n")), [mutant]))
                planted += arm
            planted += f"_ => {{\n{source[body.start : body.stop]}}}\n}}\n"
            regions.append(Region(file, range(first, planted.count("\n") + 2), variants))
            copied = body.stop
        (copy / file).write_text(planted + source[copied:])
    return regions


def spans_of(message: dict[str, Any]) -> list[tuple[str, int]]:
    """Returns the places that a compiler message refers to, the primary one first."""
    places = []
    for span in sorted(message["spans"], key=lambda span: not span["is_primary"]):
        site = span
        while site:
            places.append((site["file_name"], site["line_start"]))
            site = site["expansion"] and site["expansion"]["span"]
    return places + [place for child in message["children"] for place in spans_of(child)]


def build(copy: Path, regions: list[Region]) -> Programs | set[Mutant]:
    """Builds the programs, or returns the mutants that prevent that."""
    events: list[dict[str, Any]] = []
    for arguments in BUILDS:
        command = ["cargo", *arguments, "--profile=quick", "--locked", "--message-format=json", "--target-dir=target"]
        built = subprocess.run(command, cwd=copy, check=False, stdout=subprocess.PIPE, text=True)
        events.extend(map(json.loads, built.stdout.splitlines()))
        if built.returncode != 0:
            return blame(events, regions)
    programs = {(event["target"]["name"], event["profile"]["test"]): event for event in events if event.get("executable")}
    tests = [programs[library, True] for library in LIBRARIES]
    simulator = Path(programs["rumour-sim", False]["executable"])
    return Programs(simulator, {Path(test["executable"]): Path(test["manifest_path"]).parent for test in tests})


def blame(events: list[dict[str, Any]], regions: list[Region]) -> set[Mutant]:
    """Returns the mutants that caused the errors of a build."""
    errors = [event["message"] for event in events if "message" in event and event["message"]["level"] == "error"]
    broken: set[Mutant] = set()
    for error in errors:
        # The region of a single mutant precedes that of its function.
        blamed = (region.mutants for file, line in spans_of(error) for region in regions if region.file == file and line in region.lines)
        broken.update(next(blamed, []))
    if not broken:
        raise SystemExit("".join(error["rendered"] for error in errors) + "the build failed, and no mutant is the cause")
    return broken


def compile_sample(copy: Path, drawn: list[dict[str, Any]], size: int) -> tuple[list[Mutant], Programs]:
    """Returns the first `size` drawn mutants that compile. Spare ones are compiled too, which saves builds."""
    candidates = [parse_mutant(listed, copy) for listed in drawn[: 2 * size + 10]]
    while isinstance(built := build(copy, plant(copy, candidates)), set):
        candidates = [mutant for mutant in candidates if mutant not in built]
        print(*(f"does not compile: {name}" for name in sorted(mutant.name for mutant in built)), sep="\n", flush=True)
    return candidates[:size], built


class UnitTests:
    """Runs each test in its own process, so that one that never ends is stopped soon. Those that fail without a mutant do not count."""

    def __init__(self, programs: Programs) -> None:
        tests = [
            Test(program, folder, name)
            for program, folder in programs.tests.items()
            for name in re.findall(r"^(\S+): test$", output(str(program), "--list", cwd=folder), re.MULTILINE)
        ]
        self.cpu_s: dict[Test, float] = {}
        with ThreadPoolExecutor(PROCESSORS) as pool:
            for test, control in pool.map(lambda test: (test, test.run("", HANG_CPU_S)), tests):
                if control.code == 0:
                    self.cpu_s[test] = control.cpu_s
                else:
                    print(f"{test.name} fails without a mutant, and does not count", flush=True)
        if not self.cpu_s:
            raise SystemExit("no unit test passes without a mutant")

    def hunt(self, mutant: Mutant) -> str | None:
        """Returns the test that fails, crashes or does not end. The cheap tests beside the mutant run first."""
        module = "::".join(Path(mutant.file).parts[2:-1])
        for test, cpu_s in sorted(self.cpu_s.items(), key=lambda item: (not item[0].name.startswith(module), item[1])):
            # A failure that does not repeat may be due to a busy machine.
            if all(test.run(mutant.name, 3 * cpu_s + 5).code != 0 for _ in range(2)):
                return f"found by {test.name}"
        return None


class Swarm:
    """Runs seeds from 0 until one finds a mutant or its time is used up."""

    def __init__(self, simulator: Path, cpu_s_limit: float) -> None:
        self.simulator = simulator
        self.cpu_s_limit = cpu_s_limit
        self.controls: dict[int, Run] = {}

    def run(self, mutant: str, seed: int, cpu_s_limit: float) -> Run:
        return simulate(self.simulator, "swarm", seed, {SWITCH: mutant}, cpu_s_limit)

    def hunt(self, mutant: Mutant) -> str | None:
        used_s = 0.0
        for seed in count():
            left_s = self.cpu_s_limit - used_s
            if left_s <= 0:
                break
            simulated = self.run(mutant.name, seed, min(left_s, HANG_CPU_S))
            used_s += simulated.cpu_s
            if simulated.is_cut_short and left_s < HANG_CPU_S:
                break
            if simulated.code != 0 and self.passes_without_mutant(seed):
                return f"found after {used_s:.0f} s by seed {seed}: {simulated.describe()}"
        return None

    def passes_without_mutant(self, seed: int) -> bool:
        if seed not in self.controls:
            self.controls[seed] = self.run("", seed, HANG_CPU_S)
            if self.controls[seed].code != 0:
                print(f"seed {seed} fails without a mutant, and does not count: {self.controls[seed].describe()}", flush=True)
        return self.controls[seed].code == 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("count", type=int, help="the number of mutants")
    parser.add_argument("--seconds", type=float, default=120, help="the swarm's CPU time for each mutant (default 120)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="repeats an earlier draw at the same commit")
    parser.add_argument("--exclude", type=Path, metavar="FILE", help="the output of an earlier run, whose mutants are not drawn again")
    parser.add_argument("--commit", default="HEAD", help="the commit to mutate (default HEAD)")
    parser.add_argument("--copy", type=Path, default=REPOSITORY / "target/mutants", help="the worktree to build in; it is overwritten")
    arguments = parser.parse_args()

    copy = arguments.copy.resolve()
    check_out(arguments.commit, copy)
    excluded = set(map(without_position, arguments.exclude.read_text().splitlines())) if arguments.exclude else set()
    drawn = [listed for listed in list_mutants(copy) if without_position(listed["name"]) not in excluded]
    random.Random(arguments.seed).shuffle(drawn)
    print(f"drawing {arguments.count} of {len(drawn)} mutants with --seed {arguments.seed}", flush=True)
    sample, programs = compile_sample(copy, drawn, arguments.count)
    tests, swarm = UnitTests(programs), Swarm(programs.simulator, arguments.seconds)

    found = by_tests = by_swarm = 0
    with ThreadPoolExecutor(PROCESSORS) as pool:
        for mutant, tested, simulated in pool.map(lambda mutant: (mutant, tests.hunt(mutant), swarm.hunt(mutant)), sample):
            lines = [f"unit tests: {tested or 'missed'}", f"swarm: {simulated or 'missed'}"] if tested or simulated else ["missed by both"]
            print(mutant.name, *lines, sep="\n    ", flush=True)
            found += bool(tested or simulated)
            by_tests += bool(tested)
            by_swarm += bool(simulated)
    print(f"{found} of {len(sample)} found: {by_tests} by the unit tests, and {by_swarm} by the swarm")


if __name__ == "__main__":
    main()
