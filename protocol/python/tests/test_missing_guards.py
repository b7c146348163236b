"""A condition that is named, but has no value, never makes a write unconditional."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import trine.sync

from .cluster import OnNodes, taken

MISSING: Any = None


def note(text: str) -> None:
    pass


class MissingGuards(OnNodes):
    async def refuses(self, name: str, value: object, writes: list[Callable[..., Awaitable[object]]]) -> None:
        for index, write in enumerate(writes):
            with self.subTest(name=name, value=value, write=index), self.assertRaisesRegex(ValueError, f"`{name}` is .*leave it out"):
                await write(**{name: value})

    def sends(self) -> list[Callable[..., Awaitable[object]]]:
        queue, task = self.t.queue("q"), self.t.task(queue="q")(note)
        return [
            lambda **guard: queue.send("x", **guard),
            lambda **guard: queue.send_many(["x"], **guard),
            lambda **guard: queue.join("x", [queue.prepare("y")], **guard),
            lambda **guard: task.options(**guard).send("x"),
        ]

    async def test_a_lock_that_was_not_free_guards_no_write(self) -> None:
        cache, topic = self.t.cache, self.t.topic("t")
        writes: list[Callable[..., Awaitable[object]]] = [
            lambda **guard: cache.set("k", "v", **guard),
            lambda **guard: cache.update("k", lambda _: "v", **guard),
            lambda **guard: cache.add("k", **guard),
            lambda **guard: cache.delete("k", **guard),
            lambda **guard: topic.publish("x", **guard),
            lambda **guard: topic.publish_many(["x"], **guard),
            *self.sends(),
        ]
        for name in ("if_token", "if_delivery"):
            await self.refuses(name, None, writes)
        await self.refuses("ends_with", None, writes[:1])
        await self.refuses("if_delivery", None, [lambda **guard: self.t.fence("r", 1, **guard)])
        self.assertEqual((await cache.get("k"), await self.t.queue("q").size()), (None, 0))

    async def test_a_change_of_the_time_to_live_needs_its_conditions(self) -> None:
        cache = self.t.cache
        for name in ("only_if", "if_token"):
            await self.refuses(name, None, [lambda **guard: cache.expire("k", 5, **guard), lambda **guard: cache.persist("k", **guard)])

    async def test_a_job_does_not_end_without_its_guard(self) -> None:
        queue = self.t.queue("q")
        await queue.send("x")
        async with await taken(queue) as job:
            for name in ("if_token", "if_delivery", "release"):
                await self.refuses(name, None, [job.ack, lambda **guard: job.hand_off("q", "y", **guard)])

    async def test_a_key_against_duplicates_is_a_text(self) -> None:
        sends = self.sends()
        for name in ("unique", "dedup_id"):
            for value in (None, ""):
                await self.refuses(name, value, sends)
        await self.refuses("dedup_id", "", [lambda **guard: self.t.topic("t").publish_many(["x"], **guard)])

    async def test_only_an_empty_text_clears_the_key_of_a_task(self) -> None:
        task = self.t.task(queue="q", unique="note:{text}")(note)
        with self.assertRaisesRegex(ValueError, "`unique` is None"):
            task.options(unique=MISSING)
        sent = [await task.options(unique="").send("x") for _ in range(2)]
        self.assertEqual([one.duplicate for one in sent], [False, False])

    async def test_an_empty_argument_does_not_clear_the_key_of_a_task(self) -> None:
        task = self.t.task(queue="q", unique="{text}")(note)
        self.assertEqual([(await task.send("")).duplicate for _ in range(2)], [False, True])

    def test_the_blocking_client_refuses_too(self) -> None:
        t = trine.sync.Trine(self.t)
        with self.assertRaisesRegex(ValueError, "`if_token` is None"):
            t.cache.update("k", lambda _: "v", if_token=MISSING)
