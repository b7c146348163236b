"""Values of Django's cache that are above the cluster's size limit."""

from __future__ import annotations

import pickle
import random
import unittest
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

import trine.sync
from tests.cluster import ADDRESSES, needs_nodes
from tests.test_large_values import stored_keys
from trine._cache.parts import BYTES_MAX, Parts
from trine.django import TrineCache
from trine.errors import Forbidden, TooLarge
from trine.wire import VALUE_BYTES_MAX

LARGE = random.Random(1).randbytes(VALUE_BYTES_MAX + 1)
KEYS_OF_ONE = 2


@needs_nodes
class LargeValuesOfDjango(unittest.TestCase):
    def setUp(self) -> None:
        self.prefix = f"large-{uuid.uuid4().hex[:8]}:"
        self.t = trine.sync.connect(ADDRESSES)
        self.addCleanup(self.t.close)
        self.cache = self.new_process()
        self.addCleanup(self.cache.clear)

    def new_process(self) -> TrineCache:
        """With this key function, a pattern could match the parts."""
        options = {"prefix": self.prefix, "name": uuid.uuid4().hex}
        cache = TrineCache(ADDRESSES, {"OPTIONS": options, "KEY_FUNCTION": lambda key, *_: key})
        self.addCleanup(trine.sync.Trine(cache._t).close)
        return cache

    def parts(self) -> list[str]:
        return [key for key in stored_keys(self.t, self.prefix) if " part " in key]

    def test_a_value_that_fits_or_compresses_is_a_plain_pickle(self) -> None:
        fitting, text = bytes(VALUE_BYTES_MAX - 100), "page" * VALUE_BYTES_MAX
        self.assertEqual(self.cache.set_many({"fitting": fitting, "text": text}), [])
        self.assertTrue(self.t.cache.get(f"{self.prefix}fitting") == pickle.dumps(fitting, pickle.HIGHEST_PROTOCOL))
        self.assertTrue(pickle.loads(self.t.cache.get(f"{self.prefix}text") or b"") == text)
        self.assertEqual(self.parts(), [])

    def test_parts_are_read_as_one_key(self) -> None:
        values, other = {"a": LARGE, "b": 1}, self.new_process()
        self.assertEqual(self.cache.set_many(values), [])
        self.assertEqual([other.add("a", LARGE), other.set("c", LARGE, xx=True), other.has_key("a")], [False, False, True])
        self.assertTrue(other.get_many("abc") == values)
        self.assertEqual((sorted(other.keys("*")), len(self.parts())), (["a", "b"], KEYS_OF_ONE))

    def test_no_end_of_a_value_leaves_parts(self) -> None:
        ends: list[Callable[[TrineCache], object]] = [
            lambda cache: cache.delete("a"),
            lambda cache: cache.delete_many("ab") == 1,
            lambda cache: cache.delete_pattern("*") == 1,
            lambda cache: cache.touch("a", 0),
            lambda cache: cache.set("a", 1),
            lambda cache: cache.set("a", 1, xx=True),
            lambda cache: cache.set("a", LARGE, 0),
        ]
        reader = self.new_process()
        for number, end in enumerate(ends):
            self.assertTrue(self.cache.set("a", LARGE, None) and reader.has_key("a"))
            self.assertTrue(end(reader if number % 2 else self.cache), number)
            self.assertEqual(self.parts(), [], number)

    def test_racing_writers_leave_one_value(self) -> None:
        with ThreadPoolExecutor(3) as pool:
            self.assertEqual(sum(pool.map(lambda number: self.new_process().add("a", (number, LARGE)), range(3))), 1)
            self.assertTrue(all(pool.map(lambda number: self.new_process().set("a", (number, LARGE)), range(3))))
        self.assertTrue(self.cache.get("a")[1] == LARGE)
        self.assertEqual(len(self.parts()), KEYS_OF_ONE)

    def test_parts_have_the_expiry_of_their_value(self) -> None:
        def hours() -> set[int]:
            return {round(min((self.t.cache.ttl(key) or 0) / 3600, 1000)) for key in stored_keys(self.t, self.prefix)}

        self.cache.set("a", LARGE, 7200)
        self.assertEqual(hours(), {2})
        self.assertEqual((self.cache.persist("a"), hours()), (True, {1000}))
        self.assertEqual((self.cache.touch("a", 3600), hours()), (True, {1}))

    def test_a_missing_part_is_a_miss(self) -> None:
        cache = self.cache
        cache.set("a", LARGE)
        self.t.cache.delete(self.parts()[1])
        self.assertEqual([cache.get("a", 7), cache.get_many("a"), cache.has_key("a"), cache.touch("a")], [7, {}, False, False])
        self.assertEqual((cache.get_or_set("a", "new"), cache.get("a"), self.parts()), ("new", "new", []))

    def test_a_value_is_skipped_if_the_permissions_do_not_cover_its_parts(self) -> None:
        self.cache.set("a", "old")
        with patch.object(Parts, "_put", side_effect=Forbidden("needs cache:write")), self.assertLogs("trine.cache") as logs:
            self.assertEqual([self.cache.set("a", LARGE), self.cache.get("a"), self.cache.add("a", LARGE)], [False, None, False])
        self.assertIn("cache:write", logs.output[0])

    def test_a_value_that_is_too_large_or_finds_no_room_leaves_nothing(self) -> None:
        put = Parts._put

        async def room_for_one_part(parts: Parts, key: str, *args: Any) -> None:
            if key.endswith(" 1"):
                raise TooLarge("the cache is full")
            await put(parts, key, *args)

        for value, reason in ((LARGE, "is full"), (LARGE * 64, f"{BYTES_MAX} are allowed")):
            self.cache.set_many({"a": "old", "b": "old"})
            with patch.object(Parts, "_put", room_for_one_part), self.assertLogs("trine.cache") as logs:
                self.assertEqual([self.cache.set("a", value), self.cache.set("b", value, xx=True), self.cache.add("c", value)], [False] * 3)
            self.assertIn(reason, logs.output[0])
            self.assertEqual(stored_keys(self.t, self.prefix), [])
