"""A send of the async client from synchronous code, which nobody awaits."""

from __future__ import annotations

import asyncio
import inspect
import unittest
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import mock

import trine

from .cluster import own_node


class Unawaited(unittest.TestCase):
    def setUp(self) -> None:
        own_node(self)
        self.t = trine.connect()
        self.task: Any = self.t.task(name="task")(lambda number=0: None)

    def refused(self) -> Any:
        return self.assertRaisesRegex(TypeError, r"nobody awaits .* `trine.sync.connect\(\)`")

    def test_a_send_whose_coroutine_is_discarded_is_refused(self) -> None:
        with self.refused():
            self.task.send(1)
        with self.refused():
            self.task.send(**{"number": 1})  # noqa: PIE804 - this is another instruction

    def test_so_is_one_in_a_callback_whose_result_is_discarded(self) -> None:
        delayed, queue, topic = self.task.options(delay=1), self.t.queue("q"), self.t.topic("t")
        hooks: list[Callable[[], object]] = [
            self.task.send,
            partial(self.task.send, 1),
            lambda: self.task.send(1),
            lambda: self.task.send_many([(1,)]),
            lambda: delayed.send(1),
            lambda: delayed.send_many([(1,)]),
            lambda: queue.send("body"),
            lambda: queue.send_many(["body"]),
            lambda: topic.publish("body"),
            lambda: topic.publish_many(["body"]),
        ]
        for number, hook in enumerate(hooks):
            with self.subTest(number), self.refused():
                hook()

    def test_a_coroutine_that_is_kept_can_be_awaited_later(self) -> None:
        def make() -> Any:
            return self.task.send(1)

        async def gather(*sends: Any) -> list[Any]:
            return await asyncio.gather(*sends)

        asyncio.run(self.task.send(1))
        sends = [make(), *(self.task.send(number) for number in range(2))]
        self.assertEqual(len({sent.id for sent in asyncio.run(gather(*sends))}), 3)

    def test_map_keeps_the_coroutines_although_its_statement_has_no_result(self) -> None:
        def make(number: int) -> Any:
            return self.task.send(number)

        sends: list[Any] = []
        sends.extend(map(self.task.send, [1]))
        sends.extend(map(make, [2]))
        self.assertEqual(len({asyncio.run(send).id for send in sends}), 2)

    def test_frameworks_and_mocks_still_see_a_coroutine_function(self) -> None:
        self.assertTrue(inspect.iscoroutinefunction(self.task.send))
        self.assertEqual(self.task.send.__name__, "send")
        self.assertEqual(self.task.send, self.task.send)
        for target in (self.task, trine.Task):
            for autospec in (None, True):
                with self.subTest(target=target, autospec=autospec), mock.patch.object(target, "send", autospec=autospec) as send:
                    asyncio.run(self.task.send(1))
                    send.assert_awaited_once()
