"""Starts the servers and runs each scenario in its own process. `run.sh` installs the libraries and calls this.

Usage: run.py SERVER LOG_FOLDER [SCENARIO...]
"""

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import uuid
from pathlib import Path

from servers import Servers, start_servers

HERE = Path(__file__).resolve().parent
PYTHON = [
    "django-cache",
    "django-redis",
    "redis-py-lock",
    "limits-fixed",
    "limits-moving",
    "limits-sliding",
    "flask-caching",
    "dogpile",
    "celery",
    "rq",
]
JAVASCRIPT = ["express-session", "rate-limiter-flexible", "rate-limit-redis", "redlock", "cache-manager", "socket.io", "bullmq"]
# These stop servers, so each starts its own.
FAULTS = {
    **dict.fromkeys(["celery-restart", "celery-crash"], "celery_faults.py"),
    **dict.fromkeys(["taskiq", "docket", "streaq", "faststream"], "stream_jobs.py"),
}
SCENARIOS = PYTHON + JAVASCRIPT + list(FAULTS)
INSTANCES = 3
SCENARIO_SECONDS_LIMIT, FAULT_SECONDS_LIMIT = 120, 400


def run(name: str, command: list[str], ports: list[int], logs: Path) -> bool:
    """Runs a scenario, prints its result, and ends every process that it started. Returns whether it passed."""
    folder = empty_folder(logs / name)
    env = {"APPS_SETTLE_MS": "0", **os.environ, "APPS_PORTS": " ".join(map(str, ports)), "APPS_RUN": "a" + uuid.uuid4().hex[:8]}
    seconds = FAULT_SECONDS_LIMIT if name in FAULTS else SCENARIO_SECONDS_LIMIT
    log = folder / "scenario.log"
    with log.open("w") as out:
        child = subprocess.Popen(command, env=env, cwd=folder, stdin=subprocess.DEVNULL, stdout=out, stderr=out, start_new_session=True)
    try:
        fallback = f"FAILED with exit status {child.wait(seconds)}"
    except subprocess.TimeoutExpired:
        fallback = f"FAILED without a result after {seconds} s"
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.wait()
    lines = log.read_text(errors="replace").splitlines()
    result = next((line for line in lines if line.startswith(("PASSED", "FAILED"))), fallback)
    passed = result.startswith("PASSED")
    print(f"{name:22} {result[:300]}{'' if passed else f' (see {log})'}", flush=True)
    return passed


def empty_folder(path: Path) -> Path:
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir(parents=True)
    return path


def run_against(servers: Servers, name: str, logs: Path) -> bool:
    program = [sys.executable, str(HERE / "scenarios.py")] if name in PYTHON else ["node", str(HERE / "scenarios.cjs")]
    return run(name, [*program, name], servers.ports[-INSTANCES:], logs)


def main(server: str, logs: Path, names: list[str]) -> bool:
    if unknown := [name for name in names if name not in SCENARIOS]:
        sys.exit(f"unknown scenario {unknown[0]}; the scenarios are: {' '.join(SCENARIOS)}")
    passed = 0
    if healthy := [name for name in names if name not in FAULTS]:
        with start_servers(server, empty_folder(logs / "servers")) as servers:
            passed += sum(run_against(servers, name, logs) for name in healthy)
    for name in names:
        if name in FAULTS:
            passed += run(name, [sys.executable, str(HERE / FAULTS[name]), name, server], [], logs)
    print(f"{passed} of {len(names)} scenarios passed")
    return passed == len(names)


if __name__ == "__main__":
    # The servers and scenarios are stopped by `finally` blocks, which the default handler would skip.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.exit(0 if main(sys.argv[1], Path(sys.argv[2]).resolve(), sys.argv[3:] or SCENARIOS) else 1)
