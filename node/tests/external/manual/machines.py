"""Three network namespaces that stand for the manual's machines. Use them only inside `isolate`."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from pages import ROOT

COUNT = 3
# The manual shows replies as they appear at a terminal.
RUMOUR = """#!/bin/sh
case " $* " in " cli "*" --json "*) ;; " cli "*) shift; set -- cli --no-raw "$@" ;; esac
exec '{binary}' "$@"
"""
# The checkout's aliases use the binaries that are under test.
CARGO = """#!/bin/sh
case $1 in
    demo) exec rumour "$@" ;;
    rumour) shift; exec rumour "$@" ;;
    sim) shift; exec rumour-sim "$@" ;;
esac
exec '{cargo}' --offline "$@"
"""


def isolate(arguments: list[str]) -> int:
    """Runs this program with its own network, mounts and processes, all of which end with it. Returns its exit code."""
    unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return subprocess.call([*unshare, sys.executable, "-B", sys.argv[0], *arguments])


class Machines:
    """The machines 10.0.0.1 to 10.0.0.3, each with its own working folder."""

    def __init__(self, root: Path, binary: Path, simulator: Path) -> None:
        assert os.getpid() == 1, "the machines need namespaces of their own"
        self.root = root
        self.servers: list[subprocess.Popen[bytes]] = []
        self.environment = {**os.environ, "PATH": f"{root}/bin:{os.environ['PATH']}"}
        self.install(binary, simulator)
        self.connect()

    def install(self, binary: Path, simulator: Path) -> None:
        programs = self.root / "bin"
        programs.mkdir()
        (programs / "rumour-sim").symlink_to(simulator)
        for name, script in [("rumour", RUMOUR), ("cargo", CARGO)]:
            (programs / name).write_text(script.format(binary=binary, cargo=shutil.which("cargo")))
            (programs / name).chmod(0o755)

        (self.root / "rumour").symlink_to(ROOT)
        for machine in range(1, COUNT + 1):
            self.folder(machine).mkdir()
        (self.folder(1) / "sim").symlink_to(ROOT / "sim")
        shutil.copy(ROOT / "Cargo.lock", self.folder(1))

    def connect(self) -> None:
        (self.root / "hosts").write_text("127.0.0.1 localhost old-host\n")
        script = [f"mount --bind '{self.root}/hosts' /etc/hosts", "mount -t tmpfs none /run", "ip link add name hub up type bridge"]
        for machine in range(1, COUNT + 1):
            script += [
                f"ip netns add machine{machine}",
                f"ip link add name port{machine} master hub up type veth peer name eth0 netns machine{machine}",
                f"ip -n machine{machine} address add 10.0.0.{machine}/24 dev eth0",
                f"ip -n machine{machine} link set eth0 up",
                f"ip -n machine{machine} link set lo up",
            ]
        subprocess.run(["sh", "-ec", "\n".join(script)], check=True)

    def folder(self, machine: int) -> Path:
        return self.root / f"machine{machine}"

    def copy_files_to(self, machine: int) -> None:
        """Copies the first machine's files, as the guides tell the reader to."""
        if machine != 1:
            shutil.copytree(self.folder(1), self.folder(machine), ignore=shutil.ignore_patterns("sim", "saved"), dirs_exist_ok=True)

    def shell(self, script: str, machine: int) -> list[str]:
        enter = ["nsenter", f"--net=/run/netns/machine{machine}", f"--wd={self.folder(machine)}"]
        return [*enter, "bash", "-euo", "pipefail", "-c", script]

    def run(self, script: str, timeout_s: float, machine: int = 1) -> subprocess.CompletedProcess[str]:
        command = self.shell(script, machine)
        return subprocess.run(command, env=self.environment, input="", capture_output=True, text=True, timeout=timeout_s, check=False)

    def start(self, script: str, machine: int = 1) -> None:
        with (self.root / "servers.log").open("ab") as log:
            command = self.shell(script, machine)
            self.servers.append(subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def log(self) -> str:
        path = self.root / "servers.log"
        return path.read_text() if path.exists() else ""
