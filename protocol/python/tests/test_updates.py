"""`Cache.update`, and the options of a write that need `WriteKey`."""

from __future__ import annotations

import asyncio
import math
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import trine.sync
from trine import errors, wire
from trine.cache import Cache

from .cluster import ADDRESSES, OnNodes, taken
from .node import Asked, Cut
from .test_routes import WRITTEN, WithNodes


def increment(value: bytes) -> int:
    return int(value) + 1


class Updates(OnNodes):
    async def test_all_contending_callers_finish_and_each_counts(self) -> None:
        caches = [self.t.cache, self.new().cache] * 20
        values = await asyncio.gather(*(cache.update(self.tag, increment, default=b"0") for cache in caches))
        self.assertEqual(sorted(map(int, values)), list(range(1, 41)))

    async def test_a_key_that_appears_meanwhile_is_not_overwritten(self) -> None:
        seen: list[bytes | None] = []

        async def append(value: bytes | None) -> bytes:
            seen.append(value)
            if value is None:
                await self.t.cache.set(self.tag, "a", content_type="text/plain")
            return (value or b"") + b"b"

        self.assertEqual([await self.t.cache.update(self.tag, append), seen], [b"ab", [None, b"a"]])
        self.assertEqual((await self.t.cache.read(self.tag)).content_type, "text/plain")

    async def test_an_error_of_the_function_ends_the_update(self) -> None:
        def fail(_: object) -> None:
            raise errors.ConditionFailed("of another key")

        with self.assertRaisesRegex(errors.ConditionFailed, "another key"):
            await self.t.cache.update(self.tag, fail)
        self.assertIsNone(await self.t.cache.get(self.tag))

    async def test_what_is_read_of_a_missing_key_makes_no_write_unconditional(self) -> None:
        version = (await self.t.cache.read(self.tag)).version
        with self.assertRaises(errors.ConditionFailed):
            await self.t.cache.set(self.tag, "v", only_if=version)
        with self.assertRaises(errors.Refused):
            await self.t.cache.set(self.tag, "v", only_if=None)  # type: ignore[arg-type]

    async def test_a_delivery_fences_a_write_with_options(self) -> None:
        cache, key, queue = self.t.cache, f"{self.tag}n", self.t.queue(f"{self.tag}jobs")
        await queue.send("job")
        job = await taken(queue)
        await cache.set(key, 1, keep_ttl=True, if_delivery=job)
        self.assertEqual([await cache.update(key, increment, if_delivery=job), await cache.add(key, write_back=True, if_delivery=job)], [b"2", 3])
        await job.ack()
        with self.assertRaises(errors.Refused):
            await cache.set(key, 7, keep_ttl=True, if_delivery=job)
        with self.assertRaises(errors.Refused):
            await cache.update(key, increment, if_delivery=job)
        self.assertEqual(await cache.get(key), b"3")

    async def test_write_back_gives_the_usual_results(self) -> None:
        cache = self.t.cache
        version = await cache.set(self.tag, 1, write_back=True)
        self.assertEqual([(await cache.read(self.tag)).version, await cache.add(self.tag, 2, write_back=True)], [version, 3])
        await cache.delete(self.tag, write_back=True)
        self.assertIsNone(await cache.get(self.tag))

    async def test_options_that_contradict_each_other_are_refused(self) -> None:
        contradictions: list[dict[str, Any]] = [
            {"through": True, "write_back": True},
            {"keep_ttl": True, "ttl": 5},
            {"keep_ttl": True, "evictable": True},
        ]
        for options in contradictions:
            with self.assertRaises(ValueError):
                await self.t.cache.set(self.tag, "v", **options)

    async def assert_ttl(self, seconds: float) -> None:
        self.assertAlmostEqual(await self.t.cache.ttl(self.tag) or 0, seconds, delta=300)

    async def test_the_time_to_live_stays_unless_another_is_given(self) -> None:
        cache = self.t.cache
        await cache.set(self.tag, 1, ttl=3600)
        await cache.set(self.tag, 2, keep_ttl=True)
        self.assertEqual(await cache.update(self.tag, increment), b"3")
        await self.assert_ttl(3600)
        await cache.update(self.tag, increment, ttl=7200)
        await self.assert_ttl(7200)
        await cache.update(self.tag, increment, ttl=0)
        await self.assert_ttl(math.inf)

    async def test_only_write_back_leaves_a_key_modified_at_its_node(self) -> None:
        cache, states = self.t.cache, []
        for write_back in (False, True):
            for number in range(5):
                await cache.set(self.tag, number, write_back=write_back)
                states.append((write_back, (await cache.read(self.tag)).state))
        self.assertEqual({write_back for write_back, state in states if state == "M"}, {True})

    def test_the_function_may_use_the_client_without_await(self) -> None:
        with trine.sync.connect(ADDRESSES) as t, ThreadPoolExecutor(8) as pool:
            t.cache.set(f"{self.tag}step", 2)

            def add_step(value: bytes) -> int:
                return int(value) + int(t.cache.get(f"{self.tag}step") or 0)

            values = pool.map(lambda _: t.cache.update(self.tag, add_step, default=b"0"), range(8))
            self.assertEqual(sorted(map(int, values)), list(range(2, 17, 2)))


class Requests(WithNodes):
    async def test_an_update_is_not_repeated_after_an_unknown_outcome(self) -> None:
        for error in (Cut(), errors.OutcomeUnknown("cut off"), errors.DeadlineExceeded("late")):

            def answer(asked: Asked, error: Exception = error) -> wire.Got:
                if isinstance(asked.message, wire.Get):
                    return wire.Got(b"1", wire.Version(1, 0), "S", "LocalCache")
                raise error

            node = await self.node("node1", 1, answer)
            with self.assertRaises(errors.Unknown):
                await Cache(await self.client(node)).update("n", increment)
            self.assertEqual([type(asked.message) for asked in node.asked], [wire.Get, wire.WriteKey])

    async def test_a_write_without_these_options_is_a_plain_command(self) -> None:
        node = await self.node("node1", 1, lambda asked: wire.Added(1, WRITTEN.version) if isinstance(asked.message, wire.Add) else WRITTEN)
        cache = Cache(await self.client(node))
        await cache.set("n", 0)
        await cache.add("n")
        await cache.delete("n")
        self.assertEqual([type(asked.message) for asked in node.asked], [wire.Put, wire.Add, wire.Delete])
