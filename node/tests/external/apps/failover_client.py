"""The redis-py client of `failover.py`. Usage: failover_client.py KEY sentinel|haproxy PORT..."""

import itertools
import sys
import time

import redis

key, mode, *ports = sys.argv[1:]
addresses = [("127.0.0.1", int(port)) for port in ports]
if mode == "sentinel":
    client = redis.Sentinel(addresses, socket_timeout=5).master_for("mymaster")
else:
    client = redis.Redis(*addresses[0], socket_timeout=5)

for number in itertools.count():
    try:
        client.rpush(key, number)
        outcome = "ok"
    except redis.RedisError as error:
        outcome = f"{type(error).__name__}: {error}"
    print(f"{time.time():.3f} {number} {outcome}", flush=True)
    time.sleep(0.05)
