"""The program's code runs in the thread that has called `trine.sync`, and the package leaves asyncio's default pool alone."""

from __future__ import annotations

import re
import threading
import unittest
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import trine.sync

from .cluster import ADDRESSES, needs_nodes

A = TypeVar("A")

THREADS: list[threading.Thread] = []
# More than the default pool has on any machine.
PAGES = 33


def noted(value: A) -> A:
    THREADS.append(threading.current_thread())
    return value


def lazily(value: A) -> Iterator[A]:
    yield noted(value)


@dataclass
class User:
    number: int

    def __getattribute__(self, name: str) -> object:
        """Like a deferred field of an ORM."""
        return noted(super().__getattribute__(name))

    def __post_init__(self) -> None:
        noted(None)


@needs_nodes
class CallersThread(unittest.TestCase):
    def setUp(self) -> None:
        self.tag = f"{{py-{uuid.uuid4().hex[:12]}}}"
        self.t = trine.sync.connect(ADDRESSES, deadline=30)
        self.addCleanup(self.t.close)

    def test_functions_generators_and_attributes_run_there(self) -> None:
        t, tag, user = self.t, self.tag, User(1)

        @t.cached("{tag}{user.number}")
        def profile(tag: str, user: User) -> int:
            return 1

        @t.task(queue=f"{tag}tasks", keep=60)
        def greet(user: User) -> User:
            return user

        sent = greet.send(user)
        (t.queue(f"{tag}tasks").get(wait=30) or self.fail("no job")).ack(result={"number": 1})
        calls: dict[str, Callable[[], object]] = {
            "get_or_fill": lambda: t.cache.get_or_fill(tag, lambda: noted(1)),
            "update": lambda: t.cache.update(tag, noted),
            "get_many": lambda: t.cache.get_many(lazily(tag)),
            "set": lambda: t.cache.set(tag, user),
            "set_many": lambda: t.cache.set_many({tag: user}),
            "delete_many": lambda: t.cache.delete_many(lazily(tag)),
            "invalidate": lambda: profile.invalidate(tag, user),
            "send_many": lambda: t.queue(tag).send_many(lazily(user)),
            "join": lambda: t.queue(tag).join(user, lazily(t.queue(tag).prepare("member"))),
            "send_many of a task": lambda: greet.send_many(lazily((user,))),
            "send of a follow-up": lambda: greet.after([greet.prepare(user)]).send(user),
            "result": lambda: greet.result(sent),
        }
        for name, call in calls.items():
            with self.subTest(name):
                THREADS.clear()
                call()
                self.assertEqual(set(THREADS), {threading.current_thread()})

    def test_many_fills_at_once_each_have_a_fill_inside(self) -> None:
        all_inside = threading.Barrier(PAGES, timeout=30)

        def build() -> bytes:
            all_inside.wait()
            return self.t.cache.get_or_fill(f"{self.tag}fragment", lambda: "text")

        with ThreadPoolExecutor(PAGES) as threads:
            pages = threads.map(lambda number: self.t.cache.get_or_fill(f"{self.tag}{number}", build), range(PAGES))
            self.assertEqual(list(pages), [b"text"] * PAGES)

    def test_any_exception_of_a_fill_reaches_its_caller_and_passes_the_lease_on(self) -> None:
        for kind in (StopIteration, SystemExit, KeyboardInterrupt):

            def fill(kind: type[BaseException] = kind) -> None:
                raise kind

            self.assertRaises(kind, self.t.cache.get_or_fill, self.tag, fill, lease=60)
        self.assertEqual(self.t.cache.get_or_fill(self.tag, lambda: 1, lease=1), b"1")


class DefaultPool(unittest.TestCase):
    def test_the_package_submits_nothing_to_it(self) -> None:
        use = re.compile(r"\.(to_thread\(|run_in_executor\(None)|loop(\(\))?\.getaddrinfo\(")
        files = [path.name for path in Path(trine.__file__).parent.rglob("*.py") if use.search(path.read_text(encoding="utf-8"))]
        self.assertEqual(files, [])
