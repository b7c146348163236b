"""What the cache backend has from django-redis, and how caches are kept apart."""

from __future__ import annotations

import secrets
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from trine import errors, wire
from trine.django import TrineCache
from trine.django.lock import LockError, LockNotOwnedError

from ..cluster import ADDRESSES, OnNodes, needs_nodes


def project(**settings: Any) -> Any:
    return patch("trine.django.settings.settings", SimpleNamespace(configured=True, **settings))


class WithCache(OnNodes):
    def backend(self, **params: Any) -> TrineCache:
        return TrineCache(ADDRESSES, {"OPTIONS": {"prefix": self.tag.strip("{}")}, **params})

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.cache = self.backend()

    def assert_hours_left(self, key: str, hours: int) -> None:
        self.assertAlmostEqual(self.cache.ttl(key) or 0, hours * 3600, delta=300)


@needs_nodes
class Extensions(WithCache):
    def test_conditions_and_counts(self) -> None:
        cache = self.cache
        self.assertEqual([cache.set("a", 1, xx=True), cache.set("a", 2, nx=True), cache.set("a", 3, nx=True), cache.get("a")], [False, True, False, 2])
        self.assertEqual([cache.set("a", 4, xx=True), cache.get("a")], [True, 4])
        self.assertEqual([cache.incr("n", 5, ignore_key_check=True) for _ in range(2)], [5, 10])
        self.assertEqual([cache.delete_many("anx"), cache.delete_many("anx"), cache.delete_many([])], [2, 0, None])

    def test_an_expiry_is_read_changed_and_removed(self) -> None:
        cache = self.cache
        self.assertEqual([cache.ttl("a"), cache.expire("a", 9), cache.persist("a")], [0, False, False])
        cache.set("a", "value", 3600)
        self.assert_hours_left("a", 1)
        changes: list[tuple[Any, Any]] = [
            (cache.expire, 2 * 3600),
            (cache.expire, timedelta(hours=3)),
            (cache.pexpire, 4 * 3_600_000),
            (cache.expire_at, datetime.now(timezone.utc) + timedelta(hours=5)),
            (cache.pexpire_at, (time.time() + 6 * 3600) * 1000),
        ]
        for hours, (change, argument) in enumerate(changes, 2):
            self.assertTrue(change("a", argument))
            self.assert_hours_left("a", hours)
        self.assertEqual([cache.persist("a"), cache.persist("a"), cache.ttl("a"), cache.get("a")], [True, False, None, "value"])
        self.assertEqual([cache.expire_at("a", 1), cache.get("a")], [True, None])

    def test_patterns_are_those_of_redis_within_one_version_and_key_prefix(self) -> None:
        cache, neighbour = self.backend(KEY_PREFIX="s*"), self.backend(KEY_PREFIX="site")
        cache.set_many(dict.fromkeys(["a1", "a2", "a*", "a[", "b:1"], 1))
        cache.set("a1", 2, version=2)
        neighbour.set("a1", 3)
        matches = {"*1": "a1 b:1", "a?": "a* a1 a2 a[", "a[1-9]": "a1 a2", "a[^1*]": "a2 a[", "a[!1]": "a1", r"a\*": "a*", "a[": "a[", "a": "", "a.": ""}
        self.assertEqual({pattern: " ".join(sorted(cache.keys(pattern))) for pattern in matches}, matches)
        self.assertEqual([cache.delete_pattern("*1"), cache.get("a1"), cache.get("a1", version=2), neighbour.get("a1")], [2, None, 2, 3])
        self.assertEqual([cache.delete_pattern("*", version=2), cache.delete_pattern("*", prefix="site")], [1, 1])
        with self.assertRaisesRegex(ImproperlyConfigured, "KEY_FUNCTION"):
            self.backend(KEY_FUNCTION=lambda *parts: str(hash(parts))).delete_pattern("*")

    def test_a_pattern_deletes_many_pages_and_leaves_no_long_key(self) -> None:
        self.cache.set_many({f"{{page}}{number}": number for number in range(1100)})
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            self.cache.set("{page}" * 200, "stale")
            self.assertEqual([self.cache.delete_pattern("{page}*"), self.cache.keys("*"), self.cache.get("{page}" * 200)], [1100, [], None])

    def test_a_new_version_keeps_the_expiry(self) -> None:
        self.cache.set("a", 1, None)
        self.cache.set("b", 2, 3600, version=2)
        self.assertEqual([self.cache.incr_version("a"), self.cache.decr_version("b", version=2)], [2, 1])
        self.assertEqual([self.cache.ttl("a", version=2), self.cache.get("a"), self.cache.get("b")], [None, None, 2])
        self.assert_hours_left("b", 1)

    def test_the_global_setting_of_django_redis_hides_no_error(self) -> None:
        with project(DJANGO_REDIS_IGNORE_EXCEPTIONS=True):
            cache = self.backend()
        with patch.object(cache._t.caller, "call", side_effect=errors.NoLeader("no majority")):
            self.assertRaises(errors.NoLeader, cache.delete, "session")

    def test_ignored_exceptions_cover_all_but_the_lock(self) -> None:
        cache = self.backend(OPTIONS={"IGNORE_EXCEPTIONS": True})
        with patch.object(cache._t.caller, "call", side_effect=errors.NoLeader("no majority")), self.assertLogs("trine.cache"):
            self.assertEqual([cache.ttl("a"), cache.keys("*"), cache.delete_pattern("*"), cache.delete_many("a")], [0, [], 0, 0])
            self.assertEqual([cache.expire("a", 1), cache.persist("a"), cache.set("a", 1, nx=True), cache.set("a", 1, xx=True)], [False] * 4)
            self.assertRaises(errors.NoLeader, cache.lock("a").acquire)

    async def test_a_number_keeps_a_cache_apart_and_no_number_keeps_the_stored_keys(self) -> None:
        number = 1 + secrets.randbelow(10**7)
        caches = [TrineCache(ADDRESSES + end, {}) for end in (f"/{number}", f"/{number}0", "", "/0")]
        for index, cache in enumerate(caches):
            cache.set(self.tag, index)
        caches[0].clear()
        self.assertEqual([cache.get(self.tag) for cache in caches], [None, 1, 3, 3])
        self.assertIsNotNone(await self.t.cache.get(f"django::1:{self.tag}"))

    def test_caches_that_clear_each_other_by_accident_get_a_warning(self) -> None:
        def warned(*changes: dict[str, Any]) -> int:
            caches = {alias: {"BACKEND": "trine.django.TrineCache", **change} for alias, change in zip("ab", changes)}
            with project(CACHES=caches), patch("trine.django.settings.LOG") as log:
                self.backend(OPTIONS={"name": secrets.token_hex(8)})
            return int(log.warning.call_count)

        self.assertEqual([warned({}, {"KEY_PREFIX": "b"}), warned({}, {"OPTIONS": {"prefix": "django:b:"}})], [2, 1])
        self.assertEqual([warned({}, {"LOCATION": "/1"}), warned({"LOCATION": "/1"}, {"LOCATION": "/1"})], [0, 0])

    def test_a_wrong_location_gets_the_right_form(self) -> None:
        for location in ("redis://:secret@redis:6379/1", ["redis://a"], "trine://:secret@a,b", "a;b", "a/1,b/1"):
            with self.assertRaisesRegex(ImproperlyConfigured, '^(?!.*secret).*"LOCATION": "node1:4101,'):
                TrineCache(location, {})
        with self.assertRaisesRegex(ImproperlyConfigured, "leave one"):
            TrineCache("a/1", {"OPTIONS": {"prefix": "p"}})


@needs_nodes
class Locks(WithCache):
    def test_one_thread_at_a_time_holds_it(self) -> None:
        lock = self.cache.lock("lock")

        def count(_: int) -> None:
            with lock:
                self.cache.set("n", self.cache.get("n", 0) + 1)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(count, range(12)))
        self.assertEqual([self.cache.get("n"), lock.locked()], [12, False])

    def test_it_expires_and_its_late_owner_cannot_touch_the_next_one(self) -> None:
        late, following = self.cache.lock("lock", timeout=0.05), self.cache.lock("lock", timeout=3600, blocking_timeout=30)
        self.assertEqual([late.acquire(), following.acquire(), late.owned(), following.owned()], [True, True, False, True])
        self.assertRaises(LockNotOwnedError, late.reacquire)
        self.assertRaises(LockNotOwnedError, late.release)
        self.assertRaisesRegex(LockError, "not acquired", late.release)
        self.assertFalse(late.acquire(blocking=False))
        self.assertRaises(LockError, self.cache.lock("lock", blocking_timeout=0.01).__enter__)
        following.extend(3600)
        self.assert_hours_left("lock", 2)
        following.reacquire()
        self.assert_hours_left("lock", 1)

    def test_it_is_a_key_that_others_can_release(self) -> None:
        lock = self.cache.lock("lock", thread_local=False)
        with ThreadPoolExecutor(1) as pool:
            for release in (lock.release, lambda: self.cache.delete("lock"), lambda: self.cache.lock("lock").do_release("token")):
                self.assertEqual([lock.acquire(token="token"), "lock" in self.cache, self.cache.add("lock", 1)], [True, True, False])
                pool.submit(release).result()
                self.assertNotIn("lock", self.cache)

    def test_a_failed_acquire_or_exit_does_not_leave_it_locked(self) -> None:
        lock = self.cache.lock("lock", blocking_timeout=30)
        take = lock._take

        async def unanswered(stored: bytes) -> bool:
            await take(stored)
            raise errors.DeadlineExceeded("no answer")

        with patch.object(lock, "_take", unanswered):
            self.assertRaises(errors.DeadlineExceeded, lock.acquire)
        with patch.object(lock, "do_release", side_effect=errors.NoLeader("no majority")), self.assertRaises(errors.NoLeader), lock:
            self.assertTrue(lock.owned())
        self.assertTrue(lock.acquire())

    async def test_its_key_stays_marked_as_a_lock_and_reads_like_any_other(self) -> None:
        lock = self.cache.lock("lock", timeout=60)
        for write in (partial(lock.acquire, token="mine"), partial(lock.extend, 1), partial(self.cache.touch, "lock", 90)):
            self.assertTrue(write())
            self.assertEqual((await self.t.cache.read(lock.name)).content_type, "application/x-trine-lock")
            self.assertEqual(self.cache.get("lock"), b"mine")
        lock.release()

    def test_it_is_not_evictable_and_outlasts_lost_answers(self) -> None:
        call, writes = self.cache._t.caller.call, list[wire.WriteKeys]()

        async def lossy(request: Any, *args: Any, **kwargs: Any) -> Any:
            answer = await call(request, *args, **kwargs)
            if isinstance(request, wire.WriteKeys) and request not in writes:
                writes.append(request)
                raise errors.OutcomeUnknown("the node has died")
            return answer

        with patch.object(self.cache._t.caller, "call", lossy), self.cache.lock("lock", blocking=False) as lock:
            self.assertTrue(lock.owned())
        self.assertEqual([lock.locked(), *(write.evictable for write in writes)], [False] * 3)
