"""Checks the address that a node advertises on a host with two networks. Usage: addresses.py BINARY. Needs root and iproute2."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cluster import ask_admin, running, wait_until
from network import enter_namespace, port


def ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def advertised() -> str | None:
    status = json.loads(ask_admin(0, "/api/v1/status") or "{}")
    return str(status["members"][0]["addr"]).rpartition(":")[0] if status else None


@contextmanager
def node(binary: str, listen: str) -> Iterator[None]:
    """Runs a node whose seed is a name on the network of the peers."""
    with running(binary, 0) as cluster, open("0.log", "w") as log:
        Path("hosts").write_text("10.9.0.2 seed.test\n")
        with_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind hosts /etc/hosts && exec "$@"', "sh"]
        flags = [f"--listen={listen}:{port(0)}", f"--redis=127.0.0.1:{port(0) + 1}", f"--admin=127.0.0.1:{port(0) + 2}"]
        command = [cluster.binary, "run", "--name=n0", "--key-file=cluster.key", f"--seed=seed.test:{port(1)}", *flags]
        cluster.nodes[0] = subprocess.Popen([*with_hosts, *command], stdout=log, stderr=log)
        asyncio.run(wait_until(lambda: advertised() is not None, "the node has no status"))
        yield


def main() -> None:
    binary = str(Path(sys.argv[1]).resolve())
    enter_namespace()
    ip("link add name peers type veth peer name other", "link set peers up", "link set other up")
    ip("address add 10.9.0.1/24 dev peers", "address add 10.8.0.1/24 dev other")

    for default_route in ["unreachable default", "default via 10.8.0.254"]:
        ip(f"route replace {default_route}")
        for listen in ["0.0.0.0", "[::]"]:
            with node(binary, listen):
                assert advertised() == "10.9.0.1", f"{listen} with the route `{default_route}` advertises {advertised()}"

    with node(binary, "0.0.0.0"):
        ip("address del 10.9.0.1/24 dev peers", "address add 10.9.0.3/24 dev peers")
        asyncio.run(wait_until(lambda: advertised() == "10.9.0.3", "the node keeps its former address"))
    print("all addresses are right")


if __name__ == "__main__":
    main()
