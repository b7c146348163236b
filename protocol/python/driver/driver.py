"""The driver of protocol/conformance/README.md. Its worker is `trine-worker`, which imports this module."""

from __future__ import annotations

import asyncio
import enum
import functools
import json
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

import trine
import trine.worker
from trine import wire
from trine.jobs.partitions import sent_to

HOUR = 3600
Fields = dict[str, Any]

t = trine.connect(credentials=os.environ.get("TRINE_TOKEN", ""), deadline=int(os.environ.get("DRIVER_DEADLINE_MS", "60000")) / 1000)


@dataclass
class Card:
    brand: str


@dataclass
class Payment:
    id: int
    rate: float
    cards: list[Card]


async def charge(arg: Any = None) -> Payment:
    return Payment(2**63 - 1, 0.9856906946328695, [])


def say(**fields: object) -> None:
    os.write(1, json.dumps(fields).encode() + b"\n")


async def opened(gate: str) -> None:
    while not os.path.exists(gate):
        await asyncio.sleep(0.01)


async def empty(arg: Any) -> None:
    pass


async def echo(arg: Any) -> Any:
    return arg


async def play(job: trine.Job, arg: Fields) -> list[Any]:
    tell = announce(job, arg["label"])
    return await perform_all(job, arg["acts"], tell)


async def labelled(job: trine.Job, label: str) -> str:
    announce(job, label)
    return label


class Colour(enum.Enum):
    RED = "red"


async def paint(colour: Colour) -> None:
    pass


def announce(job: trine.Job, label: str) -> Callable[..., None]:
    """Writes the event `started`, and returns the function that writes further events of the job."""
    tell = functools.partial(say, label=label, attempt=job.attempt, token=str(job.token))
    tell(event="started", traceparent=job.headers.get("traceparent"))
    return tell


@functools.cache
def tasks(queue: str) -> dict[str, trine.Task[Any, Any, Any]]:
    """The tasks of a queue. A `Trine` takes each task name once, so any other queue gets a `Trine` that shares the connections."""
    program = t if queue == os.environ.get("DRIVER_QUEUE") else trine.Trine(t.caller)
    program.task(queue=queue, name="empty")(empty)
    program.task(queue=queue, name="echo", keep=HOUR)(echo)
    program.task(queue=queue, name="play", keep=HOUR)(play)
    program.task(queue=queue, name="brief", max_deliveries=2, back_off=0.1)(play)
    program.task(queue=queue, name="timed", keep=HOUR, timeout=1, max_attempts=2, back_off=0.1)(play)
    program.task(queue=queue, name="strict", keep=HOUR, max_attempts=1)(labelled)
    program.task(queue=queue, name="lenient", keep=HOUR, max_attempts=1, ignore_unknown_fields=True)(labelled)
    program.task(queue=queue, name="paint")(paint)
    if os.environ.get("DRIVER_RELEASE") == "2":
        program.task(queue=queue, name="added", keep=HOUR, max_attempts=1)(echo)
    return program.tasks


async def perform_all(job: trine.Job, acts: list[Fields], tell: Callable[..., None]) -> list[Any]:
    return [await perform(job, act, tell) for act in acts]


async def perform(job: trine.Job, act: Fields, tell: Callable[..., None]) -> Any:
    match act["do"]:
        case "pause":
            await asyncio.sleep(act["ms"] / 1000)
        case "gate":
            try:
                await opened(act["gate"])
            except asyncio.CancelledError:
                tell(event="stopped")
                raise
        case "block":
            while not os.path.exists(act["gate"]):
                pass
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "hang":
            while True:
                with suppress(asyncio.CancelledError):
                    await asyncio.Event().wait()
        case "fail" if job.attempt < act.get("until", sys.maxsize):
            # `cut` adds half a surrogate pair, which UTF-8 cannot encode.
            raise RuntimeError(act["text"] + ("\ud83d" if act.get("cut") else ""))
        case "reject":
            raise trine.Reject(act["text"])
        case "add":
            tell(event="added", sum=await t.cache.add(act["key"], if_delivery=job))
        case "send":
            await tasks(act["queue"])[act["task"]].send(act["arg"])
        case "lock":
            async with t.lock(act["lock"]):
                pass
        case "snooze":
            raise trine.Snooze(act["ms"] / 1000)
        case _:
            return await take_steps(job, act, tell)


async def take_steps(job: trine.Job, act: Fields, tell: Callable[..., None]) -> Any:
    """Performs the acts of workflows."""

    async def step(idempotency_key: str) -> Any:
        tell(event="step", name=act["name"], key=idempotency_key)
        await perform_all(job, act.get("acts", []), tell)
        return "x" * act["length"] if "length" in act else os.environ["DRIVER_NAME"]

    branches = {branch["label"]: functools.partial(perform_all, job, branch["acts"], tell) for branch in act.get("branches", [])}
    match act["do"]:
        case "step":
            value = await job.step(trine.Step(act["name"], attempts=act.get("attempts")), step)
            return len(value) if "length" in act else value
        case "emit":
            await job.emit("x" * act["length"] if "length" in act else act["value"])
        case "patched":
            return await job.patched(act["name"])
        case "charge":
            return asdict(await job.step(act["name"], charge))
        case "sleep":
            await job.sleep(act["name"], act["ms"] / 1000)
        case "wait":
            try:
                return await job.wait(act["name"], timeout=act["timeout_ms"] / 1000 if "timeout_ms" in act else None)
            except TimeoutError:
                return "timed out"
        case "call" if act.get("typed"):
            typed = trine.Trine(t.caller).task(queue=act["queue"], name=act["task"])(charge)
            return asdict(await job.call(act["name"], typed.prepare(act["arg"])))
        case "call":
            return await job.call(act["name"], tasks(act["queue"])[act["task"]].prepare(act["arg"]), detached=act.get("detached", False))
        case "map":
            task = tasks(act["queue"])[act["task"]]
            outcomes = await job.map(act["name"], task, act["args"], at_once=act.get("at_once"), detached=act.get("detached", False))
            return [{"error": str(outcome.error)} if outcome.error else {"value": outcome.value} for outcome in outcomes]
        case "bookmark":
            return await job.bookmark()
        case "save":
            await job.save(act["value"])
        case "is_last":
            is_last = job.is_last_attempt
            tell(event="asked", last=is_last)
            return is_last
        case "try":
            try:
                return await perform_all(job, act["acts"], tell)
            except Exception:
                values = await perform_all(job, act["catch"], tell)
                if act.get("rethrow"):
                    raise
                return values
        case "all":
            return await job.gather(*branches.values())
        case "first":
            return list(await job.first(act["name"], branches))


class Client:
    """A method for each verb."""

    def __init__(self) -> None:
        self._held: dict[str, tuple[trine.Held, asyncio.Event, asyncio.Task[None]]] = {}

    async def send(self, queue: str, task: str, arg: Any, delay_ms: int = 0, traceparent: str = "", **options: Any) -> Fields:
        options |= {"delay": delay_ms / 1000} if delay_ms else {}
        options |= {"headers": {"traceparent": traceparent}} if traceparent else {}
        sent = await tasks(queue)[task].options(**options).send(arg)
        _, _, partition = sent.queue.partition("#")
        return {"id": sent.id, "duplicate": sent.duplicate, "partition": int(partition) if partition else None}

    async def result(self, queue: str, job: Fields) -> Any:
        return await t.queue(queue).result(sent_of(queue, job), timeout=60)

    async def events(self, queue: str, job: Fields, after: int = 0) -> list[Fields]:
        events = t.queue(queue).events(sent_of(queue, job), after)
        return [asdict(event) | {"state": event.state and event.state.lower()} async for event in events]

    async def cancel(self, queue: str, job: Fields) -> None:
        await t.queue(queue).cancel(sent_of(queue, job))

    async def signal(self, queue: str, job: Fields, name: str, value: Any) -> None:
        await tasks(queue)["play"].signal(sent_of(queue, job), name, value)

    async def lock(self, lock: str, lease_ms: int) -> str:
        granted, unlocked = asyncio.Future[trine.Held](), asyncio.Event()

        async def hold() -> None:
            try:
                async with t.lock(lock, lease=lease_ms / 1000) as held:
                    granted.set_result(held)
                    await unlocked.wait()
            except trine.TrineError as error:
                if not granted.done():
                    granted.set_exception(error)
                elif unlocked.is_set():
                    raise
                elif isinstance(error, trine.Lost):
                    say(event="lost", lock=lock)

        holding = asyncio.create_task(hold())
        self._held[lock] = await granted, unlocked, holding
        return str(granted.result().token)

    async def unlock(self, lock: str) -> None:
        _, unlocked, holding = self._held[lock]
        unlocked.set()
        await holding

    async def get(self, key: str) -> Fields | None:
        return shown(await t.cache.read(key))

    async def near(self, key: str, times: int = 1) -> Fields | None:
        for _ in range(times - 1):
            await t.near.get(key)
        return shown(await t.near.read(key))

    async def poll(self, key: str, gate: str) -> Fields | None:
        hits, has_hit = t.near.stats.hits, False
        while not os.path.exists(gate):
            await t.near.get(key)
            if not has_hit and t.near.stats.hits > hits:
                has_hit = True
                say(event="hit")
            await asyncio.sleep(0.001)
        return shown(await t.near.read(key))

    async def put(self, key: str, value: Any, if_version: str = "", if_absent: bool = False, lock: str = "") -> str:
        only_if: Any = wire.Version(*map(int, if_version.split("."))) if if_version else "Absent" if if_absent else "Anything"
        guard: dict[str, Any] = {"if_token": self._held[lock][0]} if lock else {}
        version = await t.cache.set(key, json.dumps(value), only_if=only_if, **guard)
        return ".".join(map(str, version))

    async def fill(self, key: str, value: Any, gate: str) -> Any:
        async def make() -> str:
            say(event="filling")
            await opened(gate)
            return json.dumps(value)

        return json.loads(await t.cache.get_or_fill(key, make))


def shown(got: wire.Got) -> Fields | None:
    return None if got.value is None else {"value": json.loads(got.value), "version": ".".join(map(str, got.version))}


def sent_of(queue: str, job: Fields) -> trine.Sent:
    return sent_to(queue if job.get("partition") is None else f"{queue}#{job['partition']}", wire.Enqueued(job["id"]))


async def serve() -> None:
    client, running = Client(), set()

    async def answer(n: int, do: str, **fields: Any) -> None:
        try:
            say(n=n, ok=await getattr(client, do)(**fields))
        except Exception as error:  # noqa: BLE001 - The scenario judges the error.
            say(n=n, error=type(error).__name__, detail=str(error))

    async with t:
        while line := await asyncio.to_thread(sys.stdin.readline):
            running.add(task := asyncio.create_task(answer(**json.loads(line))))
            task.add_done_callback(running.discard)


if __name__ != "__main__":
    tasks(os.environ["DRIVER_QUEUE"])
elif sys.argv[1] == "client":
    asyncio.run(serve())
else:
    queue_names, concurrency, grace_ms = sys.argv[2:]
    queues = queue_names.split(",")
    # A worker finds a task by its name, whichever of its queues the job is in.
    os.environ["DRIVER_QUEUE"] = queues[0]
    flags = ["--log-level=warning", *(f"--queue={queue}" for queue in queues)]
    if int(concurrency):
        flags.append(f"--concurrency={concurrency}")
    if int(grace_ms):
        flags.append(f"--grace={int(grace_ms) / 1000}")
    sys.exit(trine.worker.main(["driver:t", *flags]))
