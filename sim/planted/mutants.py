#!/usr/bin/env python3
"""Measures how many random mutants the swarm finds.

Draws a sample from the mutants that cargo-mutants lists, compiles all of them into one simulator, and runs `swarm` with one mutant
switched on at a time. Missed mutants do not fail the script, because some of them cannot change behaviour.
"""

import argparse
import json
import os
import random
import re
import resource
import signal
import subprocess
from collections import defaultdict
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Any

CARGO_MUTANTS_VERSION = "27.1.0"
# The code that is mutated. Results are comparable only while this list stays the same.
FILES = {
    "replication": ["node/src/services/replication/**", "node/src/replica/outbox/**", "node/src/replica/acknowledgements.rs"],
    "sync": ["node/src/services/sync/**", "node/src/runtime/sync.rs", "node/src/replica/watermarks/**", "crdt/src/reconcile/**"],
    "quorums": ["node/src/services/reads/{quorum,respond,outcome}.rs", "node/src/engine/{blind_write,consistency_levels}.rs"],
    "eviction": [
        "node/src/{services,replica,runtime}/eviction.rs",
        "node/src/services/reads/{evicted,fetch}.rs",
        "node/src/store/eviction/{mod,last_resort}.rs",
        "node/src/store/coherence/**",
    ],
    "invalidation": [
        "node/src/{services,replica,engine,store}/invalidation.rs",
        "node/src/store/invalidations/**",
        "node/src/runtime/sweeper.rs",
    ],
    "membership": ["node/src/cluster/{membership,configuration,agreement}/**", "node/src/runtime/{members.rs,configuration/**}"],
}
TEST_FILES = ["**/tests.rs", "**/tests/**"]
SWITCH = "RUMOUR_MUTANT"
# A run that needs more than this has an endless loop: the longest seeds need less than half of it.
HANG_CPU_S = 90
MEMORY_BYTES_LIMIT = 6 << 30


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


def output(*command: str, cwd: Path) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def check_out(repository: Path, commit: str, copy: Path) -> None:
    commit = output("git", "rev-parse", commit, cwd=repository).strip()
    output("git", "worktree", "prune", cwd=repository)
    if not copy.is_dir():
        output("git", "worktree", "add", "--quiet", "--detach", str(copy), cwd=repository)
    output("git", "checkout", "--quiet", "--force", "--detach", commit, cwd=copy)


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


def build(copy: Path, regions: list[Region]) -> set[Mutant]:
    """Builds the simulator, and returns the mutants that prevent that."""
    command = ["cargo", "build", "--profile", "quick", "--locked", "-p", "rumour-sim", "--message-format=json", "--target-dir=target"]
    built = subprocess.run(command, cwd=copy, check=False, stdout=subprocess.PIPE, text=True)
    messages = [json.loads(line).get("message") for line in built.stdout.splitlines()]
    errors = [message for message in messages if message and message["level"] == "error"]
    broken: set[Mutant] = set()
    for error in errors:
        # The region of a single mutant precedes that of its function.
        blamed = (region.mutants for file, line in spans_of(error) for region in regions if region.file == file and line in region.lines)
        broken.update(next(blamed, []))
    if built.returncode != 0 and not broken:
        raise SystemExit("".join(error["rendered"] for error in errors) + "the build failed, and no mutant is the cause")
    return broken


def compile_sample(copy: Path, drawn: list[dict[str, Any]], size: int) -> list[Mutant]:
    """Returns the first `size` drawn mutants that compile. Spare ones are compiled too, which saves builds."""
    candidates = [parse_mutant(listed, copy) for listed in drawn[: 2 * size + 10]]
    while broken := build(copy, plant(copy, candidates)):
        candidates = [mutant for mutant in candidates if mutant not in broken]
        print(*(f"does not compile: {name}" for name in sorted(mutant.name for mutant in broken)), sep="\n", flush=True)
    return candidates[:size]


def run_seed(copy: Path, mutant: str, seed: int, cpu_s_limit: float) -> tuple[str | None, float]:
    """Runs one seed of the swarm. Returns its first violation, if any, and the CPU time that it used."""

    def set_limits() -> None:
        resource.setrlimit(resource.RLIMIT_CPU, (max(1, round(cpu_s_limit)), resource.RLIM_INFINITY))
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_LIMIT, MEMORY_BYTES_LIMIT))
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

    # Only CPU time counts, so that other load on the machine does not change the result.
    command = [str(copy / "target/quick/rumour-sim"), "run", "swarm", f"--seed={seed}", "--wall-budget-s=3600"]
    before = os.times()
    run = subprocess.run(command, env=os.environ | {SWITCH: mutant}, preexec_fn=set_limits, check=False, capture_output=True, text=True)
    after = os.times()
    cpu_s = after.children_user + after.children_system - before.children_user - before.children_system
    if run.returncode == 0:
        return None, cpu_s
    if run.returncode == -signal.SIGXCPU:
        return "the run does not end" if cpu_s_limit >= HANG_CPU_S else None, max(cpu_s, cpu_s_limit)
    violation = re.search(r"^violation: (.*)", run.stderr, re.MULTILINE)
    return violation[1] if violation else f"exit code {run.returncode}: {run.stderr.strip()}", cpu_s


def hunt(copy: Path, mutant: Mutant, cpu_s_limit: float, clean_seeds: set[int]) -> bool:
    """Runs seeds from 0 until one finds the mutant or the time is used up, and prints the result."""
    used_s = 0.0
    for seed in count():
        violation, cpu_s = run_seed(copy, mutant.name, seed, min(cpu_s_limit - used_s, HANG_CPU_S))
        used_s += cpu_s
        if violation or used_s >= cpu_s_limit:
            break
    if violation and seed not in clean_seeds:
        if false_alarm := run_seed(copy, "", seed, HANG_CPU_S)[0]:
            raise SystemExit(f"seed {seed} fails without a mutant: {false_alarm}")
        clean_seeds.add(seed)
    result = f"found after {used_s:.0f} s by seed {seed}: {violation[:200]}" if violation else f"missed in {seed} seeds"
    print(f"{mutant.name}\n    {result}", flush=True)
    return violation is not None


def main() -> None:
    repository = Path(__file__).resolve().parents[2]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("count", type=int, help="the number of mutants")
    parser.add_argument("--seconds", type=float, default=120, help="CPU time for each mutant (default 120)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="repeats an earlier draw at the same commit")
    parser.add_argument("--exclude", type=Path, metavar="FILE", help="the output of an earlier run, whose mutants are not drawn again")
    parser.add_argument("--commit", default="HEAD", help="the commit to mutate (default HEAD)")
    parser.add_argument("--copy", type=Path, default=repository / "target/mutants", help="the worktree to build in; it is overwritten")
    arguments = parser.parse_args()

    copy = arguments.copy.resolve()
    check_out(repository, arguments.commit, copy)
    excluded = set(map(without_position, arguments.exclude.read_text().splitlines())) if arguments.exclude else set()
    drawn = [listed for listed in list_mutants(copy) if without_position(listed["name"]) not in excluded]
    random.Random(arguments.seed).shuffle(drawn)
    print(f"drawing {arguments.count} of {len(drawn)} mutants with --seed {arguments.seed}", flush=True)
    sample = compile_sample(copy, drawn, arguments.count)
    clean_seeds: set[int] = set()
    found = sum(hunt(copy, mutant, arguments.seconds, clean_seeds) for mutant in sample)
    print(f"{found} of {len(sample)} found")


if __name__ == "__main__":
    main()
