"""The Python driver of ../drivers.py."""

import asyncio
import importlib
import inspect
import json
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from operations import OPERATIONS, AsyncCall, Backlog, Call, Spec

MODULES = ("of_package", "of_workers", "of_django", "of_rest")


def in_threads(call: Call, spec: Spec) -> Backlog:
    """The threads stay between runs, as those of a web server do."""
    pool = spec.cleanup.enter_context(ThreadPoolExecutor(spec.callers))

    def run(count: int) -> None:
        tickets, all_started = iter(range(count)), threading.Barrier(spec.callers)

        def work(caller: int) -> None:
            all_started.wait()
            for _ in tickets:
                call(caller)

        list(pool.map(work, range(spec.callers)))

    return Backlog(lambda count: None, run)


def in_tasks(call: AsyncCall, spec: Spec, loop: asyncio.AbstractEventLoop) -> Backlog:
    async def work(caller: int, tickets: Iterator[int]) -> None:
        for _ in tickets:
            await call(caller)

    async def run(count: int) -> None:
        tickets = iter(range(count))
        await asyncio.gather(*(work(caller, tickets) for caller in range(spec.callers)))

    return Backlog(lambda count: None, lambda count: loop.run_until_complete(run(count)))


def set_up(spec: Spec, loop: asyncio.AbstractEventLoop) -> Backlog:
    made = OPERATIONS[spec.op](spec)
    if inspect.isawaitable(made):
        return in_tasks(loop.run_until_complete(made), spec, loop)
    return made if isinstance(made, Backlog) else in_threads(made, spec)


def serve(operation: Backlog) -> None:
    """Obeys the lines up to `close`."""
    print("ready", flush=True)
    for line in sys.stdin:
        match line.split():
            case ["prepare", count]:
                operation.prepare(int(count))
                print("ready", flush=True)
            case ["run", count]:
                began = time.perf_counter()
                operation.run(int(count))
                print(time.perf_counter() - began, flush=True)
            case _:
                return


def main() -> None:
    for module in MODULES:
        importlib.import_module(module)
    loop = asyncio.new_event_loop()
    for line in sys.stdin:
        spec = Spec(**json.loads(line.removeprefix("open ")))
        with spec.cleanup:
            try:
                operation = set_up(spec, loop)
            except (ModuleNotFoundError, FileNotFoundError) as error:
                print(f"missing: {error}", flush=True)
                continue
            serve(operation)
        print("ready", flush=True)


if __name__ == "__main__":
    main()
