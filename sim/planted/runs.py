"""Builds and runs programs in a copy of the repository, for the scripts beside this file."""

import os
import re
import resource
import signal
import subprocess
import tempfile
import threading
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
PROCESSORS = len(os.sched_getaffinity(0))
MEMORY_BYTES_LIMIT = 6 << 30
# A deadlock uses no CPU time, so a run also ends after this multiple of its CPU limit in wall time.
WALL_FACTOR = 10


@dataclass(frozen=True)
class Run:
    """A program that has ended."""

    code: int
    printed: str
    cpu_s: float

    @property
    def is_cut_short(self) -> bool:
        return self.code in (-signal.SIGXCPU, -signal.SIGALRM)

    @property
    def violation(self) -> str | None:
        """The first rule that a simulation broke."""
        found = re.search(r"^violation: (.*)", self.printed, re.MULTILINE)
        return found[1][:200] if found else None

    def describe(self) -> str:
        if self.is_cut_short:
            return "the run does not end"
        return self.violation or f"exit code {self.code}: {' '.join(self.printed.split())[-200:]}"


def output(*command: str, cwd: Path) -> str:
    return subprocess.run(command, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def check_out(commit: str, copy: Path) -> None:
    commit = output("git", "rev-parse", commit, cwd=REPOSITORY).strip()
    output("git", "worktree", "prune", cwd=REPOSITORY)
    if not (copy / ".git").exists():
        output("git", "worktree", "add", "--quiet", "--detach", str(copy), cwd=REPOSITORY)
    output("git", "checkout", "--quiet", "--force", "--detach", commit, cwd=copy)


def run(command: list[str], variables: dict[str, str], cpu_s_limit: float, cwd: Path = REPOSITORY) -> Run:
    """Runs a program. Its CPU time is limited and measured, so that other load on the machine does not change the result."""
    seconds = max(1, round(cpu_s_limit))
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(command, cwd=cwd, env=os.environ | variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        resource.prlimit(process.pid, resource.RLIMIT_CPU, (seconds, seconds + 1))
        resource.prlimit(process.pid, resource.RLIMIT_AS, (MEMORY_BYTES_LIMIT, MEMORY_BYTES_LIMIT))
        resource.prlimit(process.pid, resource.RLIMIT_CORE, (0, 0))
        alarm = threading.Timer(WALL_FACTOR * seconds, os.kill, (process.pid, signal.SIGALRM))
        alarm.start()
        try:
            _, status, usage = os.wait4(process.pid, 0)
        finally:
            alarm.cancel()
        process.returncode = os.waitstatus_to_exitcode(status)
        log.seek(0)
        return Run(process.returncode, log.read().decode(errors="replace"), usage.ru_utime + usage.ru_stime)


def simulate(simulator: Path, scenario: str, seed: int, variables: dict[str, str], cpu_s_limit: float) -> Run:
    return run([str(simulator), "run", scenario, f"--seed={seed}", "--fail-fast", "--wall-budget-s=86400"], variables, cpu_s_limit)
