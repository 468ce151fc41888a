"""Job queues that are built on consumer groups, with a worker at each node, through a rolling restart.

Usage: stream_jobs.py LIBRARY SERVER. A worker is started as: stream_jobs.py LIBRARY worker URL
"""

import asyncio
import contextlib
import logging
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta

import common
from redis import ResponseError
from workload import VISIBILITY_SECONDS, Workload, check, rolling_restart

Submit = Callable[[int], Awaitable[object]]
VISIBILITY_MS = 1000 * VISIBILITY_SECONDS


async def square(number: int) -> None:
    common.square(number)


# Each of these connects, and yields the function that submits a job. With `works`, it executes jobs instead and never yields.
@contextlib.asynccontextmanager
async def taskiq(url: str, works: bool) -> AsyncIterator[Submit]:
    from taskiq.api import run_receiver_task
    from taskiq_redis import RedisStreamBroker

    broker = RedisStreamBroker(url, idle_timeout=VISIBILITY_MS, unacknowledged_lock_timeout=VISIBILITY_SECONDS)
    task = broker.register_task(square, "square")
    # The broker ignores any error of XGROUP CREATE, and a group that is created later skips the earlier jobs.
    logging.basicConfig()
    logging.getLogger("taskiq.redis_broker").setLevel(logging.DEBUG)
    await broker.startup()
    logging.getLogger("taskiq.redis_broker").setLevel(logging.NOTSET)
    if works:
        await run_receiver_task(broker)
    yield task.kiq


@contextlib.asynccontextmanager
async def docket(url: str, works: bool) -> AsyncIterator[Submit]:
    from docket import Docket, Worker

    async with Docket(url=url) as queue:
        queue.register(square)
        if works:
            async with Worker(queue, redelivery_timeout=timedelta(seconds=VISIBILITY_SECONDS)) as worker:
                await worker.run_forever()
        # Each call of `add` draws the ID of one job.
        yield lambda number: queue.add(square)(number)  # noqa: PLW0108


@contextlib.asynccontextmanager
async def streaq(url: str, works: bool) -> AsyncIterator[Submit]:
    from streaq import Worker

    worker: Worker[None] = Worker(url, idle_timeout=VISIBILITY_SECONDS, handle_signals=False)
    task = worker.task(square)
    if works:
        await worker.run_async()
    async with worker:
        yield task.enqueue


@contextlib.asynccontextmanager
async def faststream(url: str, works: bool) -> AsyncIterator[Submit]:
    from faststream.redis import RedisBroker, StreamSub

    broker = RedisBroker(url, logger=None)
    if works:
        # One subscriber reads new jobs, and the other claims those that were never acknowledged.
        for idle_ms in None, VISIBILITY_MS:
            stream = StreamSub("jobs", group="workers", consumer=str(os.getpid()), min_idle_time=idle_ms)
            broker.subscriber(stream=stream)(square)
        await broker.start()
        await asyncio.Event().wait()
    async with broker:
        # A worker would create the group at the end of the stream, behind the first jobs.
        with contextlib.suppress(ResponseError):
            await (await broker.connect()).xgroup_create("jobs", "workers", mkstream=True)
        yield lambda number: broker.publish(number, stream="jobs")


class StreamWorkload(Workload):
    def __init__(self, balanced_url: str, urls: list[str]) -> None:
        self.balanced_url, self.urls = balanced_url, urls
        super().__init__(len(urls))

    def worker_command(self, index: int) -> list[str]:
        return [sys.executable, __file__, library, "worker", self.urls[index % len(self.urls)]]

    def check_workers(self, when: str) -> None:
        """Restarts workers, as a service manager would. Some libraries exit when their server goes away."""
        self.workers = [worker if worker.poll() is None else self.start_worker(index) for index, worker in enumerate(self.workers)]

    def produce(self) -> None:
        async def submit_all() -> None:
            async with connect(self.balanced_url, False) as submit:
                for number in self.numbers():
                    await submit(number)

        asyncio.run(submit_all())


async def work(url: str) -> None:
    async with connect(url, True):
        pass


library, server = sys.argv[1:3]
connect = {"taskiq": taskiq, "docket": docket, "streaq": streaq, "faststream": faststream}[library]
if server == "worker":
    asyncio.run(work(sys.argv[3]))
else:
    common.report(lambda: check(server, StreamWorkload, rolling_restart, 0))
