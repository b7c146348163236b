"""Interrupts each kind of scope at its bytecodes, and checks that the cluster ends up holding nothing for it.

A trace function raises the exception, as a signal handler would. `TRINE_EVERY_BYTECODE=1` tries all bytecodes, and not only a sample that
`TRINE_SEED` chooses. The exceptions are kept, as by an error tracker, and the garbage collector is off.
"""

from __future__ import annotations

import gc
import os
import random
import sys
import time
import unittest
import uuid
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import FrameType
from typing import Any
from unittest.mock import patch

import trine.sync
from trine import listener, wire
from trine._runtime.clock import certain_until, lease_time
from trine._runtime.portal import PORTAL

from .cluster import ADDRESSES

SEED = int(os.environ.get("TRINE_SEED", "1"))
IS_EXHAUSTIVE = bool(os.environ.get("TRINE_EVERY_BYTECODE"))
SAMPLE = 6
LEASE_S = 1.0


class Interruption(BaseException):
    pass


def interrupt() -> None:
    raise Interruption


class Tracer:
    """Counts the bytecodes of this thread, and acts before one of them."""

    def __init__(self, at: int, is_traced: Callable[[FrameType], bool], act: Callable[[], object] = interrupt) -> None:
        self._at, self._is_traced, self._act = at, is_traced, act
        self.functions: list[str] = []
        self._began = lease_time()

    @property
    def has_outlasted_lease(self) -> bool:
        """Only then may the holder have lost its lock or its job."""
        return lease_time() >= certain_until(self._began, round(LEASE_S * 1000))

    def start(self) -> None:
        sys._getframe().f_trace_opcodes = True  # Python 3.12 reports bytecodes only if a frame has asked for them before.
        sys.settrace(self._on_call)

    def _on_call(self, frame: FrameType, *_: object) -> Any:
        if not self._is_traced(frame):
            return None
        frame.f_trace, frame.f_trace_opcodes = self._on_step, True
        return self._on_step

    def _on_step(self, frame: FrameType, event: str, _: object) -> Any:
        if event == "opcode":
            self.functions.append(frame.f_code.co_name)
            if len(self.functions) - 1 == self._at:
                self._act()
        return self._on_step

    def points(self) -> list[int]:
        """Where to interrupt what this has counted. A sample always has the edges of the block, which no `try` covers."""
        names, chance = self.functions, random.Random(SEED)
        chosen = chance.sample(range(len(names)), len(names) if IS_EXHAUSTIVE else SAMPLE)
        entry = [at for at, name in enumerate(names) if name in ("__enter__", "__aenter__")]
        end = [at for at, name in enumerate(names) if name in ("__exit__", "__aexit__")]
        return list(dict.fromkeys(chosen + entry[-1:] + end[:1]))


class Interrupting(unittest.TestCase):
    """`self.t` is interrupted, and `self.observer` looks at the cluster."""

    def setUp(self) -> None:
        self.tag = f"{{py-{uuid.uuid4().hex[:12]}}}"
        self.errors: list[BaseException] = []
        self.stack = stack = ExitStack()
        self.addCleanup(stack.close)
        self.t, self.observer = (stack.enter_context(trine.sync.connect(ADDRESSES, deadline=30)) for _ in range(2))
        self.observer.topic(f"{self.tag}topic").declare()
        stack.enter_context(patch.multiple(listener, LEASE_MS=round(LEASE_S * 1000), RENEW_S=LEASE_S / 5))
        stack.enter_context(warnings.catch_warnings())
        warnings.filterwarnings("ignore", "coroutine .* was never awaited|unclosed file")
        stack.callback(gc.collect)
        stack.callback(self.errors.clear)
        stack.callback(gc.enable)
        gc.disable()

    def is_traced(self, frame: FrameType) -> bool:
        return True

    def rounds(self, kind: str, act: Callable[[], object] = interrupt) -> Iterator[tuple[str, Tracer]]:
        """A name and a tracer for each run. The first run connects, and the second one counts."""
        for name in ("connect", "count"):
            yield f"{self.tag}{kind}-{name}", (counted := Tracer(-1, self.is_traced))
        before = len(self.errors)
        for at in counted.points():
            yield f"{self.tag}{kind}-{at}", Tracer(at, self.is_traced, act)
        self.assertGreater(len(self.errors), before, f"{kind} was never interrupted")
        if IS_EXHAUSTIVE:
            print(f"{kind}: {len(counted.functions)} bytecodes, {len(self.errors) - before} interruptions")

    def interrupt_each(self, kind: str, make: Callable[[str], Any], use: Callable[[Any], object]) -> None:
        for name, tracer in self.rounds(kind):
            subject = make(name)
            try:
                tracer.start()
                use(subject)
            except Interruption as error:
                self.errors.append(error)
            except (trine.Lost, trine.errors.LockNotHeld):
                if not tracer.has_outlasted_lease:
                    raise
            finally:
                sys.settrace(None)

    def job(self, name: str) -> trine.sync.Job:
        queue = self.t.queue(f"{self.tag}jobs")
        queue.send(name)
        return queue.get(wait=30, visibility=LEASE_S) or self.fail("no job")

    def held(self) -> list[object]:
        t = self.observer
        groups = PORTAL.wait(t._it.caller.groups())
        return [
            *(view.lock for group in range(groups) for view in t.call(wire.ListLocks(group, self.tag, "")).locks),
            *t.cache.keys(f"{self.tag}key"),
            *(message.body for message in t.queue(f"{self.tag}jobs").peek("InFlight")),
            *(line.queue for line in t.call(wire.ShowTopic(f"{self.tag}topic")).subscriptions),
        ]

    def assert_ends(self, held: Callable[[], list[Any]]) -> None:
        """What is still renewed never ends, so the limit can be generous."""
        until = time.monotonic() + 20
        while (left := held()) and time.monotonic() < until:
            time.sleep(0.05)
        self.assertEqual(left, [], f"with TRINE_SEED={SEED}")


def managers(t: Any, tag: str) -> dict[str, Callable[[str], Any]]:
    """For a client with or without `await`."""
    return {
        "lock": lambda name: t.lock(name, lease=LEASE_S),
        "try": lambda name: t.try_lock(name, lease=LEASE_S, at_least=0.001),
        "permit": lambda name: t.lock(name, lease=LEASE_S, permits=(1, 2)),
        "election": lambda name: t.election(name).lead(lease=LEASE_S),
        "key": lambda name: t.cache.ephemeral(name, "here", lease=LEASE_S),
        "listener": lambda _: t.topic(f"{tag}topic").listen(),
    }


def block(manager: Any) -> None:
    with manager:
        pass


def failing_block(manager: Any) -> None:
    try:
        with manager:
            raise LookupError
    except LookupError:
        pass


def stacked(manager: Any) -> None:
    with ExitStack() as stack:
        stack.enter_context(manager)


@contextmanager
def wrapped(manager: Any) -> Iterator[None]:
    with manager:
        yield
