"""Redis clients that record what they send and what they get. They time out and reconnect, but never send a request again."""

import asyncio
import hashlib
import itertools
import math
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from network import HOST, port

Command = Sequence[str]
LOCK_MS = 6000
# Longer than any pause of a node.
REPLY_TIMEOUT_S = 30
# Each step of a workload draws one of these.
TIMEOUTS_S = [1, 2, 5, REPLY_TIMEOUT_S, REPLY_TIMEOUT_S]
# Shorter than a failover, so that marks are abandoned while nodes hold them.
MARK_TIMEOUT_S = 0.7
# How long a client uses another node after a timeout.
AWAY_S = 4
# A reply within this time has not waited for a slow node.
QUICK_S = 0.25
# These errors promise that the request was not executed.
REFUSALS = ("TRYAGAIN", "LOADING", "EXECABORT")
RECORD = "redis.call('rpush', KEYS[1], ARGV[1]) redis.call('sadd', KEYS[2], ARGV[1]) return redis.call('hincrby', KEYS[3], ARGV[1], 1)"
RELEASE = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])"
STARTED = time.monotonic()


def now() -> float:
    return time.monotonic() - STARTED


class ErrorReply(str):
    pass


@dataclass
class Operation:
    """One command or transaction. `value` identifies an element or the owner of a lock."""

    action: str
    key: str
    value: str = ""
    node: int = 0
    start: float = 0
    end: float = math.inf
    # When either side closed the connection without a reply.
    closed: float = math.inf
    outcome: Literal["answered", "refused", "in doubt"] = "in doubt"
    reply: Any = None

    def __str__(self) -> str:
        result = f"no reply, closed at {self.closed:.3f}" if self.end == math.inf else repr(self.reply)[:200]
        return f"{self.start:8.3f} to {self.end:8.3f}  n{self.node} {self.action} {self.key} {self.value}: {result}"


@dataclass
class History:
    operations: list[Operation] = field(default_factory=list)
    # Each fault and repair, with its time.
    events: list[tuple[float, str]] = field(default_factory=list)
    # Clients do not pause until then, so that a fault meets requests in flight.
    rush_until: float = 0
    has_ended: bool = False

    def note(self, event: str) -> None:
        self.events.append((now(), event))
        print(f"{now():8.3f}  {event}", flush=True)


async def read_reply(reader: asyncio.StreamReader) -> Any:
    line = (await reader.readuntil(b"\r\n")).decode()
    kind, text = line[0], line[1:-2]
    if kind in "+-":
        return ErrorReply(text) if kind == "-" else text
    number = int(text)
    if kind == ":":
        return number
    if number < 0:
        return None
    if kind == "$":
        return (await reader.readexactly(number + 2))[:-2].decode()
    return [await read_reply(reader) for _ in range(number)]


def encode(command: Command) -> bytes:
    return (f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)).encode()


def transaction(*commands: Command) -> list[Command]:
    return [["MULTI"], *commands, ["EXEC"]]


class Client:
    """A connection that is opened again when it has closed. After a timeout, the client uses one of `fallbacks` for a while."""

    values = itertools.count()

    def __init__(self, node: int, history: History, seed: str = "", fallbacks: Sequence[int] = ()) -> None:
        self.node = node
        self.home = node
        self.fallbacks = fallbacks
        self.away_until = 0.0
        self.timeout_s: float = REPLY_TIMEOUT_S
        self.history = history
        self.random = random.Random(seed)
        self.streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self.has_sent_script = False
        self.answered_at = -math.inf

    def new_value(self) -> str:
        return f"v{next(self.values)}"

    async def pipeline(self, requests: Sequence[tuple[Operation, Sequence[Command]]]) -> None:
        """Sends the commands of all operations at once. An operation's reply is that of its last command."""
        try:
            if self.streams is None or self.streams[0].at_eof():
                self.disconnect()
                self.streams = await asyncio.wait_for(asyncio.open_connection(HOST, port(self.node) + 1), self.timeout_s)
            reader, writer = self.streams
            for operation, _ in requests:
                operation.node, operation.start = self.node, now()
                self.history.operations.append(operation)
            writer.write(b"".join(encode(command) for _, commands in requests for command in commands))
            async with asyncio.timeout(self.timeout_s):
                for operation, commands in requests:
                    reply = [await read_reply(reader) for _ in commands][-1]
                    operation.end, operation.reply = now(), reply
                    if not isinstance(reply, ErrorReply):
                        operation.outcome, self.answered_at = "answered", operation.start
                    elif reply.startswith(REFUSALS):
                        operation.outcome = "refused"
        except (OSError, asyncio.IncompleteReadError) as error:
            self.disconnect()
            for operation, _ in requests:
                if operation.end == math.inf:
                    operation.closed = now()
            if isinstance(error, TimeoutError) and self.fallbacks:
                self.node = self.random.choice(self.fallbacks)
                self.away_until = now() + AWAY_S
            await asyncio.sleep(0.2)

    def disconnect(self) -> None:
        if self.streams:
            self.streams[1].close()
        self.streams, self.has_sent_script = None, False

    async def call(self, operation: Operation, *commands: Command) -> Any:
        """Returns the reply, or `None` after an error or without one."""
        await self.pipeline([(operation, commands)])
        return operation.reply if operation.outcome == "answered" else None

    async def run(self, step: "Workload") -> None:
        while not self.history.has_ended:
            if self.node != self.home and now() > self.away_until:
                self.disconnect()
                self.node = self.home
            self.timeout_s = self.random.choice(TIMEOUTS_S)
            await step(self)
            pause_until = now() + self.random.uniform(0.1, 0.3)
            while self.history.rush_until < now() < pause_until:
                await asyncio.sleep(0.1)
        self.disconnect()

    async def mark(self) -> None:
        """Adds a value that nobody removes, so that the final set shows which abandoned commands have run."""
        self.timeout_s = MARK_TIMEOUT_S
        value = self.new_value()
        await self.call(Operation("SADD", "marks", value), ["SADD", "marks", value])

    async def use_queue(self) -> None:
        if self.random.random() < 0.45:
            value = self.new_value()
            await self.call(Operation("RPUSH", "queue", value), ["RPUSH", "queue", value])
        else:
            pop = self.random.choice([["LPOP", "queue"], ["BLPOP", "queue", "0.1"]])
            await self.call(Operation(pop[0], "queue"), pop)

    async def move(self) -> None:
        """Uses a reliable queue, whose jobs stay in a second list until they are done."""
        if self.random.random() < 0.45:
            value = self.new_value()
            await self.call(Operation("RPUSH", "waiting", value), ["RPUSH", "waiting", value])
        elif value := await self.call(Operation("LMOVE", "waiting"), ["LMOVE", "waiting", "active", "LEFT", "RIGHT"]):
            await self.call(Operation("LREM", "active", value), ["LREM", "active", "1", value])

    async def count(self) -> None:
        keys = self.random.choices(["counter", f"counter:{self.node}"], k=self.random.randint(1, 4))
        actions = self.random.choices(["INCR", "INCR", "GET"], k=len(keys))
        await self.pipeline([(Operation(action, key), [[action, key]]) for action, key in zip(actions, keys, strict=True)])

    async def lock(self) -> None:
        key, owner = f"lock:{self.random.randrange(4)}", self.new_value()
        if await self.call(Operation("SET NX", key, owner), ["SET", key, owner, "NX", "PX", str(LOCK_MS)]) and self.random.random() < 0.8:
            await asyncio.sleep(self.random.uniform(0, 0.3))
            await self.call(Operation("release", key, owner), ["EVAL", RELEASE, "1", key, owner])

    async def record(self) -> None:
        """Adds a value to three keys at once, or reads their sizes."""
        value, keys, choice = self.new_value(), ["list", "set", "hash"], self.random.random()
        if choice < 0.2:
            await self.call(Operation("sizes", "record"), *transaction(["LLEN", "list"], ["SCARD", "set"], ["HLEN", "hash"]))
        elif choice < 0.6:
            commands = transaction(["RPUSH", "list", value], ["SADD", "set", value], ["HINCRBY", "hash", value, "1"])
            await self.call(Operation("MULTI", "record", value), *commands)
        elif self.has_sent_script and self.streams and not self.streams[0].at_eof():
            sha = hashlib.sha1(RECORD.encode()).hexdigest()
            await self.call(Operation("EVALSHA", "record", value), ["EVALSHA", sha, "3", *keys, value])
        else:
            self.has_sent_script = bool(await self.call(Operation("EVAL", "record", value), ["EVAL", RECORD, "3", *keys, value]))

    async def flush(self) -> None:
        """Fills, reads and empties a database that no other workload uses."""
        value = self.new_value()
        commands = [["SADD", "flushed", value], ["SMEMBERS", "flushed"], ["FLUSHDB"]]
        [command] = self.random.choices(commands, weights=[60, 38, 2])
        await self.call(Operation(command[0], "flushed", value), ["SELECT", "1"], command)


Workload = Callable[[Client], Awaitable[None]]
WORKLOADS: list[Workload] = [Client.use_queue, Client.move, Client.count, Client.lock, Client.record, Client.flush]
