#!/usr/bin/env python3
"""Has a real server save users whose rules name each of its commands and categories.

Usage: make.py SERVER OUT.acl, with redis-cli on the path.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path


def save_users(socket):
    def call(*words):
        return subprocess.check_output(["redis-cli", "-e", "-s", socket, *words], text=True).split()

    commands = sorted(call("COMMAND", "LIST"))
    users = {
        "app": ["-@dangerous", "&news:*", "(%R~shared:* +get)"],
        "commands": [f"-{name}" for name in commands if "|" not in name],
        "subcommands": [f"-{name}" for name in commands if "|" in name],
        "categories": [f"-@{name}" for name in call("ACL", "CAT")],
    }
    for name, rules in users.items():
        call("ACL", "SETUSER", name, "on", ">sesame", "~app:*", "+@all", *rules)
    call("ACL", "SAVE")


def main():
    out = Path(sys.argv[2]).resolve()
    out.write_text("")
    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder, "socket")
        options = ["--port", "0", "--unixsocket", socket, "--aclfile", out, "--save", ""]
        with subprocess.Popen([sys.argv[1], *options], stdout=subprocess.DEVNULL) as server:
            try:
                while not socket.exists() and server.poll() is None:
                    time.sleep(0.1)
                save_users(socket)
            finally:
                server.terminate()


if __name__ == "__main__":
    main()
