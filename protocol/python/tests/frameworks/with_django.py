"""The cache backend of Django, above all where several processes meet, which Django's own suite does not try."""

from __future__ import annotations

import asyncio
import pickle
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from typing import Any
from unittest.mock import patch

from django.core.cache import CacheHandler  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]
from django.utils.functional import SimpleLazyObject  # type: ignore[import-untyped]

from trine import errors, wire
from trine.django import COUNTER_MAX, TrineCache

from ..cluster import ADDRESSES, OnNodes, needs_nodes, until


@needs_nodes
class Django(OnNodes):
    def backend(self, location: str | list[str] = ADDRESSES, **options: Any) -> TrineCache:
        settings = {"BACKEND": "trine.django.TrineCache", "LOCATION": location, "OPTIONS": {"prefix": self.tag, **options}}
        backend: TrineCache = CacheHandler({"default": settings})["default"]
        return backend

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.cache, self.other = self.backend(), self.backend(ADDRESSES.split(",")[::-1])

    async def test_values_keep_their_types(self) -> None:
        values = dict(zip("abcdefghij", [None, True, 0, -COUNTER_MAX, 2**70, 1.5, "7", b"7", "", {"due": date(2026, 1, 2)}]))
        await self.cache.aset_many(values)
        self.assertEqual(repr(await self.other.aget_many([*values, "absent"])), repr(values))
        await self.other.adelete_many("abc")
        self.assertEqual([self.cache.delete(key) for key in "cdd"], [False, True, False])

    async def test_backends_share_their_copies_which_are_never_stale(self) -> None:
        stats = self.cache._t.near
        for number in range(3):
            self.other.set("a", number)
            self.assertEqual(self.cache.get("a"), number)
        hits = stats.stats.hits
        await until(lambda: self.backend().get("a") == 2 and stats.stats.hits > hits)

    def test_one_adds_and_each_increment_counts(self) -> None:
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(sum(pool.map(lambda cache: cache.add("n", 0), [self.cache, self.other] * 4)), 1)
            totals = pool.map(lambda cache: asyncio.run(cache.aincr("n")), [self.cache, self.other] * 8)
            self.assertEqual(sorted(totals), list(range(1, 17)))
            totals = pool.map(lambda cache: cache.decr("n"), [self.cache, self.other] * 10)
            self.assertEqual(sorted(totals), list(range(-4, 16)))
        self.assertEqual([self.cache.incr("n", by) for by in (2**64, -(2**64), 0.5)], [2**64 - 4, -4, -3.5])

    async def test_a_counter_keeps_its_expiry_and_touch_changes_it(self) -> None:
        self.cache.set_many({"touched": 1, "counter": 1, "now": 1}, timeout=1.5)
        self.assertTrue(self.cache.touch("touched", None))
        self.assertEqual(self.cache.incr("counter"), 2)
        self.cache.set("now", 2, timeout=0)
        self.assertFalse(self.cache.touch("now"))
        await until(lambda: "counter" not in self.other)
        self.assertEqual(self.other.get("touched"), 1)

    async def test_an_increment_does_not_revive_a_key_that_has_just_gone(self) -> None:
        self.cache.set("n", 0)
        name, call = f"{self.tag}:1:n", self.cache._t.call

        async def too_late(request: Any) -> Any:
            if isinstance(request, wire.Add):
                await call(wire.Delete(name))
            return await call(request)

        with patch.object(self.cache._t, "call", too_late), self.assertRaises(ValueError):
            self.cache.incr("n")
        self.assertIsNone(await self.t.cache.get(name))
        await self.t.cache.add(name)  # what a process leaves that dies before it has cleaned up
        self.assertEqual((self.cache.get("n"), self.cache.add("n", 5), self.cache.get("n")), (None, True, 5))

    async def test_clear_takes_long_keys_and_leaves_those_of_others(self) -> None:
        await self.t.cache.set(f"other{self.tag}", "x")
        values = {"k" * 2000 + end: end for end in "ab"}
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            self.cache.set_many(values)
            self.assertEqual(self.other.get_many(values), values)
            self.other.clear()
            self.assertEqual(self.cache.get_many(values), {})
        self.assertEqual(await self.t.cache.get(f"other{self.tag}"), b"x")

    async def test_a_failed_write_leaves_no_old_value(self) -> None:
        self.cache.set_many(dict.fromkeys("abcdef", "old"))
        large = bytes(wire.VALUE_BYTES_MAX)
        with self.assertLogs("trine.cache", "WARNING"):
            self.cache.set("a", large)
            self.assertEqual((self.cache.set_many({"b": large, "c": "new"}), self.cache.get_or_set("a", large) is large), (["b"], True))
        with self.assertRaises(TypeError):
            self.cache.set_many({"d": threading.Lock(), "e": "new"})
        call = self.cache._t.caller.call

        async def full(request: Any, **kwargs: Any) -> Any:
            if "Put" in request.writes[0]:
                raise errors.Overloaded("short of room")
            return await call(request, **kwargs)

        with patch.object(self.cache._t.caller, "call", full), self.assertRaises(errors.Overloaded):
            self.cache.set("f", "new")
        self.assertEqual(self.other.get_many("abcdef"), {"c": "new", "e": "new"})

    def test_values_are_evictable_and_counters_are_not(self) -> None:
        with patch.object(self.cache._t.caller, "call", wraps=self.cache._t.caller.call) as call:
            self.cache.set_many({"page": "a", "n": 1, "share": 0.5})
            self.cache.add("other", "b")
            for key in ("page", "n"):
                self.cache.touch(key)
            self.cache.incr("share")
        batches = [made.args[0] for made in call.call_args_list if isinstance(made.args[0], wire.WriteKeys)]
        self.assertEqual([(len(batch.writes), batch.evictable) for batch in batches], [(3, True), (1, True), (1, True), (1, False), (1, False)])

    async def test_a_value_that_cannot_be_loaded_is_a_miss(self) -> None:
        for stored in (pickle.dumps(date.min).replace(b"datetime", b"gone_for"), pickle.dumps("cut")[:-3], b"foreign"):
            await self.t.cache.set(f"{self.tag}:1:a", stored)
            self.assertEqual((self.cache.get("a", 7), self.cache.get_many("a"), self.cache.get_or_set("a", 8), self.other.get("a")), (7, {}, 8, 8))

    def test_a_write_that_is_cut_off_is_repeated_if_that_is_harmless(self) -> None:
        call, cuts = self.cache._t.caller.call, list[Exception]()

        async def cut_off(request: Any, *args: Any, **kwargs: Any) -> Any:
            if cuts and not isinstance(request, wire.Get):
                raise cuts.pop()
            return await call(request, *args, **kwargs)

        with patch.object(self.cache._t.caller, "call", cut_off):
            for write, found in ((lambda: self.cache.set_many({"a": 1, "b": 2}), {"a": 1, "b": 2}), (lambda: self.cache.delete("a"), {"b": 2})):
                cuts.append(errors.OutcomeUnknown("the node is silent"))
                write()
                self.assertEqual(self.other.get_many("ab"), found)
            cuts += [errors.DeadlineExceeded("many keys"), errors.OutcomeUnknown("the node is silent")]
            self.cache.clear()
            self.assertEqual(self.other.get_many("ab"), {})
            cuts.append(errors.OutcomeUnknown("the node is silent"))
            with self.assertRaises(errors.OutcomeUnknown):
                self.cache.add("a", 1)

    def test_a_row_in_the_key_of_a_cached_function_is_known_by_its_primary_key(self) -> None:
        class Row:
            def __init__(self, pk: int, logins: int = 0) -> None:
                self._meta, self.pk, self.logins = object(), pk, logins

            def __str__(self) -> str:
                return "Ann"

        @self.t.cached("inbox:{user}")
        def inbox(user: object) -> None: ...

        self.assertNotEqual(inbox.key(Row(1)), inbox.key(Row(2)))
        self.assertEqual(inbox.key(Row(1)), inbox.key(SimpleLazyObject(lambda: Row(1, logins=5))))

    def test_errors_say_what_is_wrong(self) -> None:
        for option in ("prefix", "MAX_ENTRIES"):
            with self.assertRaisesRegex(ImproperlyConfigured, option):
                self.backend(**{option: ""})
