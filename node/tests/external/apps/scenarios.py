"""The scenarios in Python. Each has three instances of an application, one at each node. `run.py` starts one at a time.

A scenario imports its libraries itself, because importing all of them takes seconds.
"""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from common import RUN, URLS, executed_jobs, report

ROUNDS = 200


def settle() -> None:
    """Pauses before another instance reads what one has written, if APPS_SETTLE_MS asks for that."""
    if pause := int(os.environ["APPS_SETTLE_MS"]):
        time.sleep(pause / 1000)


def same(what: str, got: object, want: object) -> None:
    assert got == want, f"{what}: got {got!r}, want {want!r}"


def together(instances: Sequence[Any], rounds: int, step: Callable[[Any, int], object]) -> list[tuple[object, ...]]:
    """Calls `step(instance, round)` for all instances at the same moment. Returns the results by round."""
    gate = threading.Barrier(len(instances))

    def go(instance: Any) -> list[object]:
        results = []
        try:
            for i in range(rounds):
                gate.wait()
                results.append(step(instance, i))
        except threading.BrokenBarrierError:
            pass
        except Exception:
            gate.abort()
            raise
        return results

    with ThreadPoolExecutor(len(instances)) as pool:
        return list(zip(*pool.map(go, instances), strict=False))


def one_winner(what: str, instances: Sequence[Any], step: Callable[[Any, int], object]) -> None:
    wrong = sum(sum(map(bool, results)) != 1 for results in together(instances, ROUNDS, step))
    assert not wrong, f"race: {what} did not have exactly one winner in {wrong} of {ROUNDS} rounds"


def clients() -> list[Any]:
    import redis

    return [redis.Redis.from_url(u) for u in URLS]


def django_with(backend: str) -> list[Any]:
    import django
    from django.conf import settings

    names = ["default", "b", "c"]
    settings.configure(
        SECRET_KEY=RUN,
        USE_TZ=True,
        CACHES={n: {"BACKEND": backend, "LOCATION": u, "KEY_PREFIX": RUN} for n, u in zip(names, URLS, strict=True)},
    )
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    a, b, c = instances = [caches[n] for n in names]

    a.set("page", {"title": "home"}, 60)
    a.set_many({"x": 1, "y": [2]}, 60)
    same("add of a new key", a.add("hits", 0, 60), True)
    settle()
    same("get", b.get("page"), {"title": "home"})
    same("get_many", c.get_many(["x", "y", "z"]), {"x": 1, "y": [2]})
    same("add of an existing key", b.add("hits", 9), False)
    same("incr", b.incr("hits", 5), 5)
    same("touch", c.touch("page", 90), True)
    c.delete_many(["x", "y"])
    settle()
    same("deleted", a.get("x"), None)
    together(instances, 30, lambda cache, _: cache.incr("hits"))
    settle()
    same("sum of increments", [cache.get("hits") for cache in instances], [95] * 3)

    def session(name: str, key: str | None = None) -> Any:
        settings.SESSION_CACHE_ALIAS = name
        return SessionStore(key)

    first = session("default")
    first["user"] = "ada"
    first.save()
    settle()
    second = session("b", first.session_key)
    same("session", second.get("user"), "ada")
    second.cycle_key()
    settle()
    same("session under its old key", session("c", first.session_key).get("user"), None)
    same("session under its new key", session("c", second.session_key).get("user"), "ada")
    return instances


def django_cache() -> None:
    instances = django_with("django.core.cache.backends.redis.RedisCache")
    one_winner("cache.add", instances, lambda cache, i: cache.add(f"once{i}", 1, 60))


def django_redis() -> None:
    a, b, c = instances = django_with("django_redis.cache.RedisCache")
    a.set_many({f"user:{i}": i for i in range(20)}, 60)
    settle()
    same("delete_pattern", b.delete_pattern("user:*"), 20)
    settle()
    same("keys after delete_pattern", c.keys("user:*"), [])
    with a.lock("report", timeout=30):
        settle()
        same("lock that is held", b.lock("report").acquire(blocking=False), False)
    settle()
    same("lock that was released", c.lock("report", timeout=30).acquire(blocking=False), True)
    one_winner("cache.add", instances, lambda cache, i: cache.add(f"once{i}", 1, 60))
    one_winner("cache.lock", instances, lambda cache, i: cache.lock(f"lock{i}", timeout=60).acquire(blocking=False))


def redis_py_lock() -> None:
    a, b, c = instances = clients()
    lock = a.lock(RUN, timeout=10)
    same("acquire", lock.acquire(blocking=False), True)
    settle()
    same("acquire of a held lock", b.lock(RUN).acquire(blocking=False), False)
    lock.extend(30)
    settle()
    same("extended", c.ttl(RUN) > 20, True)
    lock.reacquire()
    lock.release()
    settle()
    same("acquire after release", c.lock(RUN, timeout=10).acquire(blocking=False), True)
    one_winner("Lock.acquire", instances, lambda r, i: r.lock(f"{RUN}:{i}", timeout=60).acquire(blocking=False))


def limits_with(strategy: str) -> None:
    import limits

    instances = [getattr(limits.strategies, strategy)(limits.storage.storage_from_string(u)) for u in URLS]
    five, seen = limits.parse("5/hour"), []
    for i in range(7):
        seen.append(instances[i % 3].hit(five, RUN))
        settle()
    same("hits in turn", seen, [True] * 5 + [False] * 2)
    same("remaining", instances[1].get_window_stats(five, RUN).remaining, 0)
    instances[2].clear(five, RUN)
    settle()
    same("hit after clear", instances[0].hit(five, RUN), True)
    one = limits.parse("1/hour")
    one_winner("a limit of 1", instances, lambda limiter, i: limiter.hit(one, RUN, str(i)))


def limits_fixed() -> None:
    limits_with("FixedWindowRateLimiter")


def limits_moving() -> None:
    limits_with("MovingWindowRateLimiter")


def limits_sliding() -> None:
    limits_with("SlidingWindowCounterRateLimiter")


def flask_caching() -> None:
    from flask import Flask
    from flask_caching import Cache

    calls: list[str] = []

    def instance(url: str) -> tuple[Any, Any, Any]:
        app = Flask("shop")
        cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url, "CACHE_KEY_PREFIX": RUN + ":"})

        @app.route("/page")
        @cache.cached(60)
        def page() -> str:
            calls.append("page")
            return f"page {len(calls)}"

        @cache.memoize(60)
        def price(n: int) -> int:
            calls.append("price")
            return n * 2

        return app.test_client(), cache, price

    instances = [instance(u) for u in URLS]
    for web, _, price in instances:
        same("cached view", web.get("/page").text, "page 1")
        same("memoized", price(4), 8)
        settle()
    same("computed", calls, ["page", "price"])
    instances[1][1].delete_memoized(instances[1][2])
    settle()
    instances[2][2](4)
    same("computed after delete_memoized", calls.count("price"), 2)
    backends = [cache.cache for _, cache, _ in instances]
    together(backends, 20, lambda cache, _: cache.inc("n"))
    settle()
    same("inc", backends[0].get("n"), 60)
    backends[1].clear()
    settle()
    same("after clear", backends[2].get("n"), None)
    one_winner("cache.add", backends, lambda cache, i: cache.add(f"once{i}", 1, 60))


def dogpile() -> None:
    from dogpile.cache import make_region

    a, b, c = instances = [
        make_region(key_mangler=lambda k: f"{RUN}:{k}").configure(
            "dogpile.cache.redis",
            expiration_time=60,
            arguments={
                "url": u,
                "distributed_lock": True,
                "thread_local_lock": False,
                "lock_timeout": 10,
                "lock_sleep": 0.005,
                "redis_expiration_time": 120,
            },
        )
        for u in URLS
    ]
    same("created", a.get_or_create("k", lambda: "first"), "first")
    settle()
    same("found", b.get_or_create("k", lambda: "second"), "first")
    b.delete("k")
    settle()
    same("created again", c.get_or_create("k", lambda: "third"), "third")
    computed = []

    def compute(i: int) -> int:
        computed.append(i)
        time.sleep(0.005)
        return i

    together(instances, 100, lambda region, i: region.get_or_create(f"r{i}", lambda: compute(i)))
    same("race: computations of 100 values", len(computed), 100)


def wait_for(what: str, done: Callable[[], bool], workers: Sequence[subprocess.Popen[bytes]], seconds: int = 45) -> None:
    end = time.monotonic() + seconds
    while not done():
        assert all(w.poll() is None for w in workers), f"{what}: a worker has exited"
        assert time.monotonic() < end, f"{what}: not within {seconds} s"
        time.sleep(0.1)


def each_ran_once(jobs: int) -> None:
    same("race: jobs that ran", executed_jobs(), list(range(jobs)))


def celery() -> None:
    from celery import chord
    from celery_app import app, square, total

    results = [square.delay(i) for i in range(10)]
    workers = [
        subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", "celery_app", "worker", "-P", "solo", "-n", f"{RUN}{i}@test"],
            env={**os.environ, "APPS_INSTANCE": str(i)},
        )
        for i in (1, 2)
    ]
    wait_for("first result", results[0].ready, workers)
    same("results", [r.get(timeout=20) for r in results], [i * i for i in range(10)])
    wait_for("ping of both workers", lambda: sum(RUN in str(r) for r in app.control.ping(timeout=0.5)) == 2, workers)
    same("chord", chord(square.s(i) for i in range(10, 40))(total.s()).get(timeout=20), sum(i * i for i in range(10, 40)))
    same("delayed task", square.apply_async([40], countdown=0.5).get(timeout=20), 1600)
    each_ran_once(41)


def rq() -> None:
    from common import square
    from rq import Queue, Worker

    queue = Queue(RUN, connection=clients()[0])
    jobs = [queue.enqueue(square, 0)]
    workers = [subprocess.Popen([sys.executable, "-m", "rq.cli", "worker", "--url", u, RUN, RUN + "-low"]) for u in URLS[1:]]
    wait_for("two workers", lambda: Worker.count(queue=queue) == 2, workers)
    jobs += [queue.enqueue(square, i) for i in range(1, 19)]
    jobs.append(queue.enqueue(square, 19, depends_on=jobs[-3:]))
    wait_for("all jobs", lambda: all(j.get_status() == "finished" for j in jobs), workers)
    settle()
    same("results", [j.return_value() for j in jobs], [i * i for i in range(20)])
    same("finished", queue.finished_job_registry.count, 20)
    each_ran_once(20)


if __name__ == "__main__":
    report(globals()[sys.argv[1].replace("-", "_")])
