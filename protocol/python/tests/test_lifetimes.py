"""Times to live, watches, ephemeral keys and the minimum hold time, on real nodes."""

import asyncio
import math

from trine import errors

from .cluster import OnNodes, needs_nodes


@needs_nodes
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
        with self.assertRaises(errors.TooLarge):
            await self.t.cache.ephemeral(f"{self.tag}large", bytes(2**20 + 1), lease=60).acquire()
        async with self.t.lock(f"{self.tag}large", wait=0) as held:
            self.assertFalse(held.previous)

    async def test_a_short_job_keeps_its_lock_for_the_least_time(self) -> None:
        lock = self.t.lock(f"{self.tag}nightly", wait=0, at_least=600)
        await (await lock.acquire()).release()
        with self.assertRaisesRegex(errors.LockHeld, "least holding time"):
            await lock.acquire()
