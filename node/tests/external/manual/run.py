"""Runs the examples of the README and the manual as a reader would. See README.md beside this file."""

import argparse
import os
import re
import shlex
import sys
import tempfile
import time
from pathlib import Path

from machines import Machines, isolate
from pages import ROOT, Block, blocks
from walks import DEMO, WALKS, Walk

PATIENCE_S = 120
# A block may compile a crate that depends on rumour.
BLOCK_TIMEOUT_S = 3600
SERVER = re.compile(r"(\w+=\S+ )*(rumour run|cargo run|cargo demo$)")
ON_MACHINE = re.compile(r"# on 10\.0\.0\.(\d)$")


class ExampleFailed(Exception):
    pass


def expect(machines: Machines, block: Block, script: str) -> None:
    """Runs the script, and checks its exit code and the block's output."""
    deadline = time.monotonic() + (PATIENCE_S if "eventually" in block.words else 0)
    while True:
        result = machines.run(script, BLOCK_TIMEOUT_S)
        if result.returncode == 0 and block.shows(result.stdout):
            return
        if time.monotonic() >= deadline:
            raise ExampleFailed(f"{block.place}: exit code {result.returncode}, and the output\n{result.stdout}{result.stderr}")
        time.sleep(1)


def wait_until(machines: Machines, script: str) -> None:
    expect(machines, Block(script, "sh", ["eventually"], script), script)


def start_server(machines: Machines, line: str) -> None:
    comment = ON_MACHINE.search(line)
    machine = int(comment[1]) if comment else 1
    machines.copy_files_to(machine)
    # The waits that follow allow no time for a build.
    if "cargo run" in line:
        build = machines.run("cargo build", BLOCK_TIMEOUT_S, machine)
        if build.returncode != 0:
            raise ExampleFailed(build.stderr)
    machines.start(line, machine)
    if line in (DEMO, "cargo demo"):
        wait_until(machines, "rumour demo status")


def check_settings(machines: Machines, block: Block, flags: str) -> None:
    """Checks a part of a node's settings, which the flags read from the file `fragment`."""
    (machines.folder(1) / "fragment").write_text(block.code)
    wait_until(machines, "[ -e fragment.key ] || rumour keygen --out fragment.key")
    expect(machines, block, f"rumour config check --name fragment --key-file fragment.key {flags}")


def run_block(machines: Machines, block: Block) -> None:
    if name := block.file_name():
        path = machines.folder(1) / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(block.code)
    elif block.language == "sh" and SERVER.match(block.code):
        for line in block.code.splitlines():
            start_server(machines, line)
    elif block.language == "sh":
        expect(machines, block, block.code)
    elif block.language == "python":
        expect(machines, block, f"python3 -c {shlex.quote(block.code)}")
    elif block.language == "toml":
        check_settings(machines, block, "--config fragment")
    elif block.language == "acl":
        check_settings(machines, block, "--redis-users-file fragment")
    elif block.language not in ("rust", "mermaid"):
        raise ExampleFailed(f"{block.place}: no check runs a block of this language")


def run_walk(machines: Machines, walk: Walk) -> None:
    for line in walk.servers:
        start_server(machines, line)
    wait_until(machines, walk.preparation)
    for block in (block for page in walk.pages for block in blocks(ROOT / page)):
        if need := block.value_of("needs"):
            print(f"  not run, because it needs {need}: {block.place}")
        elif not block.value_of("by"):
            run_block(machines, block)
    for server in machines.servers:
        if server.poll():
            raise ExampleFailed(f"a server has ended with exit code {server.returncode}: {server.args!r}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("simulator", type=Path)
    parser.add_argument("walks", nargs="*", help=f"some of: {', '.join(WALKS)}")
    arguments = parser.parse_args()
    if unknown := set(arguments.walks) - set(WALKS):
        parser.error(f"there is no walk {', '.join(unknown)}")

    # Only the first process of a new namespace has the number 1.
    if os.getpid() != 1:
        programs = [str(arguments.binary), str(arguments.simulator)]
        failed = [name for name in arguments.walks or WALKS if isolate([*programs, name]) != 0]
        print(f"failed: {' '.join(failed)}" if failed else "all examples passed")
        return 1 if failed else 0

    [name] = arguments.walks
    print(name, flush=True)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as root:
        machines = Machines(Path(root), arguments.binary.resolve(), arguments.simulator.resolve())
        try:
            run_walk(machines, WALKS[name])
        except ExampleFailed as failure:
            print(f"{machines.log()[-4000:]}\n{failure}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
