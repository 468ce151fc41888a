#!/usr/bin/env python3
"""Has each given server save the same keys, to a file beside this one that is named after its version.

    micromamba create -y -p servers/7.4 -c conda-forge redis-server=7.4     # or valkey-server
    ./make.py servers/7.4/bin/redis-server ...

Needs the package `redis`. What the files must hold is in `src/rdb/tests/files.rs`.
"""

import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis

LATE_MS = 4_102_444_800_000  # the first moment of 2100
# One or two of each width that numbers are stored in.
NUMBERS = [0, 12, -1, 127, -4096, 4095, -30_000, 8_000_000, -8_000_000, 2 * 10**9, -2 * 10**9, 2**63 - 1, -(2**63)]


def fill(client):
    def say(words, *more):
        return client.execute_command(*words.split(), *more)

    def knows(command):
        try:
            say(command)
        except redis.ResponseError as error:
            return "unknown command" not in str(error)

    say("MSET text hello", "", "", b"\0\xff\r\n", b"\xfe\r\n", "compressed", "abc" * 100)
    say("SET expiring soon")
    say("PEXPIREAT expiring", LATE_MS)
    say("SET expired gone EX 5")
    say("SADD set:16 1 -2")
    say("SADD set:32 1 -70000")
    say("SADD set:64 1 -5000000000")
    # With its head the second value has 16383 bytes, where a listpack takes one byte more to say so.
    say("CONFIG SET hash-max-ziplist-value 20000")
    say("HSET long a", "x" * 300, "b", "y" * 16_378, "c", "end")

    for form in ["packed", "plain"]:
        if form == "plain":
            for setting in client.config_get("*-max-*-entries"):
                if "ziplist" in setting or "listpack" in setting:
                    client.config_set(setting, 0)
        for number in NUMBERS:
            say(f"HSET hash:{form} {number} v")
        say(f"SADD set:{form} a b 7")
        say(f"PEXPIREAT set:{form} {LATE_MS}")
        say(f"ZADD zset:{form} -inf a 0.1 b 3 c 1e300 d inf e")
        if knows("HPEXPIREAT"):
            say(f"HSET fields:{form} a 1 b 2 c 3")
            say(f"HPEXPIREAT fields:{form} {LATE_MS} FIELDS 1 a")
            say(f"HPEXPIREAT fields:{form} {LATE_MS + 5} FIELDS 1 b")

    say("RPUSH list a 1 b")
    for number in [1, 2, 3]:
        say(f"XADD stream {number}-1 field value")
    say("XGROUP CREATE stream group 0")
    say("XREADGROUP GROUP group consumer COUNT 2 STREAMS stream >")
    if knows("XCFGSET"):
        say("XADD stream IDMP producer first * field value")
    if knows("XNACK"):
        say("XNACK stream group FAIL IDS 1 1-1")
    if knows("ARINSERT"):
        say("ARINSERT array 1 1.5 short longer-than-a-pointer")
    if knows("VADD"):
        say("VADD vectors VALUES 2 1 2 point")
    if knows("FUNCTION"):
        say("FUNCTION LOAD", "#!lua name=library\nredis.register_function('one', function() return 1 end)")
    for database, text in [(15, "fifteen"), (16, "sixteen")]:
        say(f"SELECT {database}")
        say(f"SET text {text}")


def make(program, directory):
    socket = directory / "socket"
    command = [program, "--port", "0", "--unixsocket", socket, "--dir", directory, "--databases", "17"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            while not socket.exists() and server.poll() is None:
                time.sleep(0.1)
            client = redis.Redis(unix_socket_path=str(socket), single_connection_client=True, protocol=2)
            info = client.info("server")
            name = "valkey" if "valkey_version" in info else "redis"
            # Each of the two puts a record of its own before every key.
            client.config_set("maxmemory-policy", "allkeys-lfu" if name == "valkey" else "allkeys-lru")
            fill(client)
            client.save()
            shutil.copy(directory / "dump.rdb", Path(__file__).with_name(f"{name}-{info[name + '_version']}.rdb"))
        finally:
            server.kill()


if __name__ == "__main__":
    for program in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as directory:
            make(program, Path(directory))
