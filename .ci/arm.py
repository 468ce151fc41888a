"""Compares an ARM binary with an x86-64 one. `.ci/arm` runs it. Usage: arm.py snapshots|cluster ARM X86"""

import contextlib
import json
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from nodes import HOST, TIMEOUT_S, free_ports

STORED = Path(__file__).resolve().parent.parent / "node/tests/files/snapshots"
DATABASES = 16
PORTS = free_ports()

# The command that reads a whole key of each type.
READS = {
    "string": "GET {}",
    "hash": "HGETALL {}",
    "set": "SMEMBERS {}",
    "zset": "ZRANGE {} 0 -1 WITHSCORES",
    "list": "LRANGE {} 0 -1",
    "stream": "XRANGE {} - +",
}

SCRIPT = (
    "local item = cjson.decode(cmsgpack.unpack(cmsgpack.pack(ARGV[1]))) "
    # Luau raises errors as C++ exceptions.
    "assert(not pcall(error, 'raised')) "
    "return redis.call('HSET', KEYS[1], item.by, item.price * 3)"
)
# A write, a read, and the reply once both nodes have written. NAME is the writer, and NUMBER is 1 or 2.
CASES: tuple[tuple[str, str, Any], ...] = (
    ("SET text NAME", "GET text", "x86"),
    (r'APPEND bytes "\xff\x80NAME"', "BITCOUNT bytes", 41),
    ("SETRANGE large NUMBER00000 NAME", "STRLEN large", 200_003),
    ("SET expiring NAME PXAT 410244480000NUMBER", "PEXPIRETIME expiring", 4_102_444_800_002),
    ("INCRBY counter -NUMBER000000000000", "GET counter", "-3000000000000"),
    ("INCRBYFLOAT float NUMBER.25", "GET float", "3.5"),
    ("SETBIT bitmap NUMBER000 1", "BITCOUNT bitmap", 2),
    ("PFADD visitors NAME both", "PFCOUNT visitors", 3),
    ("HSET hash NAME NUMBER", "HMGET hash arm x86", ["1", "2"]),
    ("HINCRBY hash count NUMBER", "HGET hash count", "3"),
    ("SADD set NAME", "SMISMEMBER set arm x86", [1, 1]),
    ("ZADD sorted NUMBER.5 NAME", "ZRANGE sorted 1.5 2.5 BYSCORE", ["arm", "x86"]),
    ("GEOADD places 13.NUMBER 52.5 NAME", "GEOSEARCH places FROMLONLAT 13 52.5 BYRADIUS 20 km ASC", ["arm", "x86"]),
    ("RPUSH list NAME", "LRANGE list 0 -1", ["arm", "x86"]),
    ("XADD stream NUMBER-1 by NAME", "XRANGE stream - +", [["1-1", ["by", "arm"]], ["2-1", ["by", "x86"]]]),
    (f"""EVAL "{SCRIPT}" 1 scripted '{{"by": "NAME", "price": NUMBER.5}}'""", "HMGET scripted arm x86", ["4.5", "7.5"]),
)


class CheckError(Exception):
    """A node has returned an error, or other data than expected."""


def run(binary: Path, *arguments: str, lines: str = "") -> str:
    # The caller's settings could name real nodes, so the environment is empty.
    result = subprocess.run([binary, *arguments], input=lines, env={}, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    if result.returncode:
        raise CheckError(f"{binary} {' '.join(arguments)} has exited with {result.returncode}: {result.stdout[-2000:]}{result.stderr}")
    return result.stdout


def eventually(check: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(CheckError):
            check()
            return
        time.sleep(0.2)
    check()


def require_equal(what: str, found: list[Any], expected: list[Any]) -> None:
    for one, other in zip([*found, "no more"], [*expected, "no more"], strict=False):
        if one != other:
            raise CheckError(f"{what}: found {one!r:.500}, expected {other!r:.500}")


@dataclass(frozen=True)
class Node:
    """A running node, which is asked through the client of its own binary."""

    binary: Path
    port: int

    def call(self, *commands: str, database: int = 0) -> list[Any]:
        output = run(self.binary, "cli", "--json", f"--port={self.port}", f"--database={database}", lines="\n".join([*commands, ""]))
        return [json.loads(line) for line in output.splitlines()]

    def contents(self, databases: int = 1) -> list[Any]:
        """Returns the type, expiry time and value of every key, in the order of the keys."""
        rows = []
        for database in range(databases):
            keys = sorted(json.dumps(key) for key in self.call("KEYS *", database=database)[0])
            if not keys:
                continue
            kinds = self.call(*(f"TYPE {key}" for key in keys), database=database)
            expiries = self.call(*(f"PEXPIRETIME {key}" for key in keys), database=database)
            values = self.call(*(READS[kind].format(key) for key, kind in zip(keys, kinds, strict=True)), database=database)
            for key, kind, expiry, value in zip(keys, kinds, expiries, values, strict=True):
                rows.append((database, key, kind, expiry, in_order(kind, value)))
        return rows


def in_order(kind: str, value: Any) -> Any:
    """Sorts the collections whose order is unspecified."""
    if kind == "set":
        return sorted(value, key=repr)
    if kind == "hash" and isinstance(value, list):
        return sorted(zip(value[::2], value[1::2], strict=True), key=repr)
    return value


@contextlib.contextmanager
def running_node(binary: Path, folder: Path, name: str, *flags: str) -> Iterator[Node]:
    """Runs a node with the folder's cluster key, and requires that it stops cleanly."""
    node = Node(binary, next(PORTS))
    key = folder / "cluster.key"
    if not key.exists():
        run(binary, "keygen", f"--out={key}")
    command = [str(binary), "run", f"--name={name}", f"--key-file={key}", f"--listen={HOST}:{node.port}", f"--redis={HOST}:{node.port}"]
    command += ["--admin=off", "--sentinel=off", "--handover-timeout=1s", *flags]
    log = folder / f"{name}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(command, cwd=folder, env={}, stdout=output, stderr=output)
    try:
        eventually(lambda: process.poll() is not None or node.call("GET ready"))
        yield node
        process.terminate()
        require_equal(f"the exit code of {name}", [process.wait(TIMEOUT_S)], [0])
    except BaseException:
        print(f"the log of {binary} ends with:", *log.read_text(errors="replace").splitlines()[-20:], sep="\n", file=sys.stderr)
        raise
    finally:
        process.kill()
        process.wait()


def load(binary: Path, snapshots: Path, copy: Path) -> list[Any]:
    """Verifies a copy of the snapshots, and returns what a node loads from it. The node then adds a snapshot to the copy."""
    shutil.copytree(snapshots, copy)
    flags = [f"--snapshots={copy}", f"--snapshot-key-file={STORED / 'test.key'}"]
    run(binary, "snapshot", "check", *flags)
    with TemporaryDirectory() as folder, running_node(binary, Path(folder), "a", *flags) as node:
        contents = node.contents(DATABASES)
        require_equal("SAVE", node.call("SAVE"), ["OK"])
        return contents


def check_snapshots(arm: Path, x86: Path, work: Path) -> None:
    for stored in sorted(path for path in STORED.iterdir() if path.is_dir()):
        copies = work / stored.name
        expected = load(x86, stored, copies / "x86")
        if not expected:
            raise CheckError(f"{stored.name} has no keys")
        require_equal(f"{stored.name} on ARM", load(arm, stored, copies / "arm"), expected)
        require_equal(f"{stored.name} as ARM has saved it", load(x86, copies / "arm", copies / "back"), expected)
        print(f"{stored.name}: both load the same {len(expected)} keys, and x86-64 loads what ARM has saved", flush=True)


def replicate(writer: Node, reader: Node, name: str, number: int) -> None:
    writer.call(*(write.replace("NAME", name).replace("NUMBER", str(number)) for write, _, _ in CASES))
    written = writer.contents()
    eventually(lambda: require_equal(f"the writes of {name}", reader.contents(), written))
    print(f"the {len(written)} keys that {name} has written are the same on both nodes", flush=True)


def require_both_writes(node: Node) -> None:
    require_equal(f"the replies of {node.binary}", node.call(*(read for _, read, _ in CASES)), [reply for _, _, reply in CASES])


def check_cluster(arm: Path, x86: Path, work: Path) -> None:
    with running_node(arm, work, "arm") as arm_node:
        with running_node(x86, work, "x86", f"--seed={HOST}:{arm_node.port}") as x86_node:
            replicate(arm_node, x86_node, "arm", 1)
            replicate(x86_node, arm_node, "x86", 2)
            require_both_writes(x86_node)
        # Without its peer, the ARM node can answer only from its own copies.
        require_both_writes(arm_node)


def main() -> None:
    checks = {"snapshots": check_snapshots, "cluster": check_cluster}
    if len(sys.argv) != 4 or sys.argv[1] not in checks:
        sys.exit("usage: arm.py snapshots|cluster ARM X86")
    arm, x86 = (Path(name).resolve(strict=True) for name in sys.argv[2:])
    # The default action would leave the nodes running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with TemporaryDirectory(prefix="rumour-arm-") as work:
        checks[sys.argv[1]](arm, x86, Path(work))


if __name__ == "__main__":
    main()
