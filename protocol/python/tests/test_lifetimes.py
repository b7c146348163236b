"""Times to live, watches, ephemeral keys and the minimum hold time, on real nodes."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from unittest.mock import patch

import trine
import trine.sync
from trine import errors, wire
from trine.cache import Cache

from .cluster import ADDRESSES, OnNodes, taken
from .node import Asked, Cut
from .test_routes import WithNodes


class Lifetimes(OnNodes):
    async def test_a_time_to_live_changes_without_the_value(self) -> None:
        cache, key = self.t.cache, f"{self.tag}session"
        self.assertEqual([await cache.ttl(key), await cache.expire(key, 60), await cache.persist(key)], [None, False, False])
        version = await cache.set(key, "v", evictable=True)
        self.assertTrue(await cache.expire(key, 3600, only_if=version))
        self.assertAlmostEqual(await cache.ttl(key) or 0, 3600, delta=300)
        with self.assertRaises(errors.ConditionFailed):
            await cache.persist(key, only_if=version)
        with self.assertRaisesRegex(ValueError, "use `delete`"):
            await cache.expire(key, 0)
        self.assertEqual([await cache.persist(key), await cache.ttl(key), await cache.get(key)], [True, math.inf, b"v"])

    async def test_a_watcher_sees_an_ephemeral_key_come_and_go(self) -> None:
        cache = self.t.cache
        for key in (f"{self.tag}host", f"hosts/{self.tag.strip('{}')}"):
            states = cache.watch(key)
            absent = await anext(states)
            self.assertEqual([absent.value, await cache.changed(key, absent, wait=0.01)], [None, None])
            async with cache.ephemeral(key, "10.0.0.1", lease=60):
                self.assertEqual((await anext(states)).value, b"10.0.0.1")
                with self.assertRaises(errors.LockHeld):
                    await asyncio.create_task(cache.ephemeral(key, "other", wait=0).acquire())
            self.assertIsNone((await anext(states)).value)

    async def test_a_lock_is_free_again_if_its_key_cannot_be_written(self) -> None:
        with self.assertRaises(errors.TooLarge), patch("trine._cache.parts.Parts._put", side_effect=errors.TooLarge("the cache is full")):
            await self.t.cache.ephemeral(f"{self.tag}large", bytes(2**20 + 1), lease=60).acquire()
        async with self.t.lock(f"{self.tag}large", wait=0) as held:
            self.assertFalse(held.previous)

    async def test_a_short_job_keeps_its_lock_for_the_least_time(self) -> None:
        lock = self.t.lock(f"{self.tag}nightly", wait=0, at_least=600)
        await (await lock.acquire()).release()
        with self.assertRaisesRegex(errors.LockHeld, "least holding time"):
            await lock.acquire()

    async def test_try_lock_skips_while_another_has_the_lock_or_its_least_time(self) -> None:
        lock, ran = self.t.try_lock(f"{self.tag}nightly", at_least=600), list[int]()

        async def host() -> None:
            async with lock as held:
                if held:
                    ran.append(held.token)
                    await asyncio.create_task(host())

        await asyncio.gather(host(), host(), host())
        await host()
        self.assertEqual(len(ran), 1)

    def test_try_lock_releases_without_await(self) -> None:
        with trine.sync.connect(ADDRESSES) as t:
            for _ in range(2):
                with t.try_lock(self.tag) as held, t.try_lock(self.tag) as again:
                    self.assertEqual([held and held.is_lost, again], [False, None])

    async def test_a_prefix_with_a_star_that_deletes_nothing_warns(self) -> None:
        await self.t.cache.set_many({f"{self.tag}user:1": "a", f"{self.tag}star*": "b"})
        with self.assertLogs("trine.cache", "WARNING") as logs:
            self.assertEqual([await self.t.cache.delete_prefix(self.tag + prefix) for prefix in ("user:*", "star*", "none")], [0, 1, 0])
        self.assertEqual(len(logs.output), 1)
        self.assertIn("user:*", logs.output[0])

    async def test_a_watcher_of_a_prefix_sees_members_come_and_go(self) -> None:
        cache, prefix = self.t.cache, f"{self.tag.strip('{}')}/"
        members, keys = cache.watch_keys(prefix), [f"{prefix}{number}" for number in range(8)]
        self.assertEqual(await anext(members), [])
        await cache.set_many(dict.fromkeys(keys, "up"))
        self.assertEqual(await anext(members), keys)
        async with cache.ephemeral(f"{prefix}x", "up"):
            self.assertEqual(await anext(members), [*keys, f"{prefix}x"])
        self.assertEqual(await anext(members), keys)
        await cache.set_many({f"{prefix}{number}": "" for number in range(1000)})
        self.assertEqual(len(await anext(members)), 1000)
        await cache.set(f"{prefix}x", "")
        with self.assertRaisesRegex(errors.TooLarge, "more than 1,?000 keys"):
            await anext(members)
        await cache.delete_prefix(prefix)

    async def test_a_watcher_of_a_prefix_hears_of_a_replaced_member(self) -> None:
        cache, key = self.t.cache, f"{self.tag}hosts/a"
        members = cache.watch_keys(f"{self.tag}hosts/")
        for address in ("old", "new"):
            async with cache.ephemeral(key, address):
                self.assertEqual(await asyncio.wait_for(anext(members), 60), [key])


class Listings(WithNodes):
    async def test_a_watcher_of_a_prefix_outlasts_failures_and_yields_each_new_state(self) -> None:
        steps: list[int | Exception] = [1, errors.Internal("a bug"), Cut(), 1, 2, errors.Forbidden("no")]

        def answer(asked: Asked) -> wire.PrefixWatched:
            if isinstance(step := steps.pop(0), Exception):
                raise step
            return wire.PrefixWatched([] if step == asked.message.seen else ["a"], step)

        members = Cache(await self.client(await self.node("node1", 1, answer))).watch_keys("")
        with patch("trine.cache.LISTING_S", 0):
            self.assertEqual([await anext(members), await anext(members)], [["a"], ["a"]])
            with self.assertRaises(errors.Forbidden):
                await anext(members)


class EphemeralKeys(OnNodes):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.cache, self.key = self.t.cache, f"{self.tag}host"

    async def is_ephemeral(self) -> bool:
        return (await self.t.call(wire.GetTtl(self.key))).ephemeral

    async def test_a_write_of_the_holder_keeps_the_key_ephemeral(self) -> None:
        cache, key, queue = self.cache, self.key, self.t.queue(f"{self.tag}jobs")
        await queue.send_many(["first", "second"])
        job, second = await taken(queue), await taken(queue)
        async with self.t.lock(f"{self.tag}other") as other, cache.ephemeral(key, "starting") as held:
            writes: dict[str, Callable[[str], Awaitable[object]]] = {
                "set": lambda value: cache.set(key, value),
                "through": lambda value: cache.set(key, value, through=True),
                "evictable": lambda value: cache.set(key, value, evictable=True),
                "own token": lambda value: cache.set(key, value, if_token=held),
                "other token": lambda value: cache.set(key, value, if_token=other),
                "delivery": lambda value: cache.set(key, value, if_delivery=job),
                "many": lambda value: cache.set_many({key: value, f"{key}2": value}),
                "atomic": lambda value: cache.set_many({key: value, f"{key}2": value}, atomic=True),
                "update": lambda value: cache.update(key, lambda _: value),
                "ack": lambda value: job.ack(write=trine.Set(key, value)),
                "hand_off": lambda value: second.hand_off(queue.name, "next", write=trine.Set(key, value)),
            }
            for name, write in writes.items():
                with self.subTest(name):
                    await cache.set(key, "starting", ends_with=held)
                    await write(name)
                    self.assertEqual([await cache.get(key), await self.is_ephemeral()], [name.encode(), True])
            last = await cache.read(key)
        gone = await cache.changed(key, last, wait=30)
        self.assertTrue(gone and gone.value is None)
        self.assertEqual(await cache.get(f"{key}2"), b"atomic")
        await cache.set(key, "afterwards")
        self.assertFalse(await self.is_ephemeral())
        self.assertEqual(self.t.caller.ephemeral_keys, {})

    async def test_the_holder_hears_of_a_loss_and_can_put_the_key_back(self) -> None:
        other = self.new().cache
        async with self.cache.ephemeral(self.key, "up") as held:
            for lose in (lambda: other.delete_prefix(self.tag), lambda: other.set(self.key, "taken"), lambda: other.expire(self.key, 60)):
                with self.assertLogs("trine.cache", "WARNING"):
                    await lose()
                    self.assertTrue(await held.wait_key_lost(30))
                self.assertEqual([held.is_key_lost, held.is_lost], [True, False])
                await self.cache.set(self.key, "up")
                self.assertEqual([held.is_key_lost, await self.is_ephemeral()], [False, True])

    async def test_what_the_holder_does_on_purpose_is_no_loss(self) -> None:
        cache, key = self.cache, self.key
        changes: tuple[Callable[[str], Awaitable[object]], ...] = (
            lambda key: cache.delete(key),
            lambda key: cache.delete_many([key]),
            lambda key: cache.persist(key),
            lambda key: cache.expire(key, 60),
            lambda key: cache.set(key, "v", ttl=60),
            lambda key: cache.set_many({key: "v"}, ttl=60),
            lambda key: self.new().cache.add(key),
        )

        async def hold(number: int) -> bool:
            async with cache.ephemeral(f"{key}{number}", 1) as held:
                await changes[number](f"{key}{number}")
                return await held.wait_key_lost(2)

        with self.assertNoLogs("trine.cache"):
            self.assertEqual(await asyncio.gather(*map(hold, range(len(changes)))), [False] * len(changes))

    async def test_only_a_new_lifetime_detaches_the_key(self) -> None:
        async with self.cache.ephemeral(self.key, "up"):
            await self.cache.delete(self.key)
            with self.assertRaises(errors.ConditionFailed):
                await self.cache.persist(self.key, only_if=wire.Version(1, 1))
            self.assertFalse(await self.cache.persist(self.key))
            await self.cache.set(self.key, "again")
            self.assertTrue(await self.is_ephemeral())
            await self.cache.persist(self.key)
            await self.cache.set(self.key, "for ever")
        self.assertEqual([await self.cache.get(self.key), await self.is_ephemeral()], [b"for ever", False])

    async def test_no_other_task_makes_the_key_permanent_while_a_cancelled_body_cleans_up(self) -> None:
        is_cancelled = asyncio.Event()

        async def announce() -> None:
            await is_cancelled.wait()
            await self.cache.set(self.key, "ready")

        announcing = asyncio.create_task(announce())
        with self.assertRaises(errors.Lost):
            async with self.cache.ephemeral(self.key, "up", lease=6) as held:
                try:
                    # The cancellation may come before the answer.
                    await self.new().call(held.grant.release())
                    await asyncio.Event().wait()
                finally:
                    is_cancelled.set()
                    await asyncio.wait([announcing])
        self.assertIsInstance(announcing.exception(), errors.LockNotHeld)
        await self.cache.set(self.key, "plain")
        self.assertFalse(await self.is_ephemeral())

    async def test_a_wait_for_the_loss_ends_with_the_lock(self) -> None:
        held = await self.cache.ephemeral(self.key, "up").acquire()
        waiting = asyncio.create_task(held.wait_key_lost())
        await held.release()
        with self.assertRaises(errors.Lost):
            await waiting
        async with self.t.lock(self.key) as plain:
            with self.assertRaisesRegex(TypeError, "ephemeral"):
                await plain.wait_key_lost()

    def test_without_await(self) -> None:
        with trine.sync.connect(ADDRESSES) as t, t.cache.ephemeral(self.key, "starting") as held, self.assertLogs("trine.cache"):
            t.cache.set(self.key, "ready")
            self.assertTrue(t.call(wire.GetTtl(self.key)).ephemeral)
            for keys in t.cache.watch_keys(self.tag):
                if not keys:
                    break
                t.cache.delete_prefix(self.tag)
            self.assertTrue(held.wait_key_lost(30))
