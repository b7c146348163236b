"""The cache backend of Django, above all where several processes meet, which Django's own suite does not try."""

from __future__ import annotations

import asyncio
import itertools
import os
import pickle
import subprocess
import sys
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from functools import partial
from typing import Any
from unittest.mock import patch

from django.contrib.sessions.backends.cache import SessionStore  # type: ignore[import-untyped]
from django.core.cache import CacheHandler  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]
from django.utils.functional import SimpleLazyObject  # type: ignore[import-untyped]

from trine import errors, wire
from trine._leases.guards import Guard
from trine._runtime.portal import PORTAL
from trine.django import COUNTER_MAX, TrineCache

from ..cluster import ADDRESSES, OnNodes, intercepted, until
from ..node import Asked, Node
from ..test_routes import WithNodes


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

    async def test_get_many_fetches_only_the_keys_without_a_copy_and_is_never_stale(self) -> None:
        def fetched(keys: str, expected: dict[str, int]) -> list[list[str]]:
            with intercepted(self.cache._t, wire.MultiGet, wire.Get) as reads:
                self.assertEqual(list(self.cache.get_many(keys).items()), list(expected.items()))
            return [[name[-1] for name in made.args[0].keys] for made in reads.call_args_list]

        self.other.set_many({"a": 1, "b": 2, "c": 3})
        self.assertEqual(fetched("bza", {"b": 2, "a": 1}), [["b", "z", "a"]])
        self.assertIsNone(self.cache._t.near.reader.hit(f"{self.tag}:1:a"))
        for number in range(3):
            self.other.set("a", number)
            await until(partial(lambda expected: fetched("bza", expected) == [], {"b": 2, "a": number}))
        new_keys = (chr(code) for code in itertools.count(0x4E00))
        await until(lambda: fetched((new := next(new_keys)) + "ab", {"a": 2, "b": 2}) == [[new]])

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

    async def test_any_other_number_keeps_its_expiry_too(self) -> None:
        for number in (1.5, 2**60):
            for timeout, ttls_ms in ((None, [0]), (86_400, range(86_000_000, 86_460_000))):
                self.cache.set("n", number, timeout)
                self.assertEqual(self.cache.incr("n"), number + 1)
                self.assertIn((await self.t.call(wire.GetTtl(f"{self.tag}:1:n"))).ttl_ms, ttls_ms)

    async def test_an_increment_takes_one_request_and_makes_no_key(self) -> None:
        self.cache.set("n", 0)
        with intercepted(self.cache._t, wire.Get, wire.WriteKey, wire.WriteKeys) as requests:
            self.assertEqual((self.cache.incr("n", 7), requests.call_count), (7, 1))
            with self.assertRaises(ValueError):
                self.cache.incr("missing")
        self.assertNotIn(wire.WriteKeys, [type(made.args[0]) for made in requests.call_args_list])
        self.assertIsNone(await self.t.cache.get(f"{self.tag}:1:missing"))

    async def test_an_orphan_of_an_earlier_version_counts_as_absent(self) -> None:
        for key in "abc":
            await self.t.cache.add(f"{self.tag}:1:{key}")
        self.assertEqual((self.cache.get("a"), self.cache.get_many("abc"), self.cache.add("a", 5), self.cache.get("a")), (None, {}, True, 5))
        with self.assertRaises(ValueError):
            self.cache.incr("b")
        self.assertEqual(self.cache.incr("c", 3, ignore_key_check=True), 3)
        self.assertEqual(self.other.get_many("abc"), {"a": 5, "c": 3})

    async def test_a_counter_that_leaves_its_range_becomes_a_pickle(self) -> None:
        for sign in (1, -1):
            self.cache.set("n", sign * COUNTER_MAX)
            self.assertEqual(self.cache.incr("n", sign), sign * (COUNTER_MAX + 1))
            self.assertEqual(pickle.loads(await self.t.cache.get(f"{self.tag}:1:n") or b""), sign * (COUNTER_MAX + 1))
            self.cache.set("n", 0)
            self.assertEqual([self.cache.incr("n", sign * COUNTER_MAX) for _ in range(9)][-1], sign * 9 * COUNTER_MAX)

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
        large = os.urandom(wire.VALUE_BYTES_MAX) * 65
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
        requests = [made.args[0] for made in call.call_args_list]
        batches = [request for request in requests if isinstance(request, wire.WriteKeys)]
        self.assertEqual([(len(batch.writes), batch.evictable) for batch in batches], [(3, True), (1, True), (1, False)])
        # An addition removes the mark.
        additions = [request.write for request in requests if isinstance(request, wire.WriteKey)]
        self.assertEqual(additions, [{"Add": wire.Add(f"{self.tag}:1:{key}", by, through=True)} for key, by in (("n", 0), ("share", 1))])
        self.assertEqual(self.other.get("n"), 1)

    async def test_sessions_and_added_keys_are_evicted_last(self) -> None:
        class OwnStore(SessionStore):  # type: ignore[misc]
            cache_key_prefix = "shop.logins."

        session, own_session = SessionStore.cache_key_prefix + "abc", OwnStore.cache_key_prefix + "abc"
        self.cache.add(session, {})
        self.cache.set(session, {"user": 1})
        self.cache.set_many({own_session: {}, "page": "", "django.contrib.sessions.cached_dbabc": {}})
        self.cache.set(own_session, {"user": 2}, xx=True)
        self.cache.add("lock", "held")
        self.cache.touch("lock", 60)
        self.cache.set("nx", "held", nx=True)
        await self.cache.aadd("async-lock", "held")
        self.assertEqual([self.cache.get_or_set("query", lambda: None), await self.cache.aget_or_set("async-query", lambda: 2)], [None, 2])
        self.assertEqual([self.cache.get_or_set("query", 3), await self.cache.aget_or_set("async-query", 4)], [None, 2])
        types = {key: (await self.t.cache.read(f"{self.tag}:1:{key}")).content_type for key in self.cache.keys("*")}
        last = {key for key, content_type in types.items() if content_type == "application/x-trine-evict-last"}
        self.assertEqual((last, len(types)), ({session, own_session, "lock", "nx", "async-lock"}, 9))

    def test_the_parts_of_an_added_value_are_evicted_last_too(self) -> None:
        with patch.object(self.cache._t.caller, "call", wraps=self.cache._t.caller.call) as call:
            self.cache.add("large", os.urandom(wire.VALUE_BYTES_MAX))
            self.cache.touch("large", 60)
        batches: list[Any] = [made.args[0] for made in call.call_args_list if isinstance(made.args[0], wire.WriteKeys)]
        content_types = {write["Put"].content_type for batch in batches for write in batch.writes}
        self.assertEqual(content_types, {"application/x-trine-evict-last"})

    def test_a_lost_job_or_lock_stops_no_operation(self) -> None:
        def lost() -> None:
            raise errors.Lost("the job is another's")

        self.addCleanup(Guard(lost).end)
        self.cache.set("n", 1)
        self.assertEqual(self.cache.set_many({"a": 0.5, "b": 2, "c": 3}), [])
        self.assertEqual([self.cache.add("d", 4), self.cache.get_or_set("e", 5), self.cache.touch("n")], [True, 5, True])
        self.assertEqual([self.cache.incr("n"), self.cache.decr("a"), self.cache.delete("b")], [2, -0.5, True])
        self.cache.delete_many("cd")
        self.assertEqual(self.other.get_many("abcden"), {"a": -0.5, "e": 5, "n": 2})
        self.cache.clear()
        self.assertEqual(self.other.get_many("aen"), {})

    async def test_touch_succeeds_although_the_key_changes_after_each_read(self) -> None:
        call, name = self.cache._t.caller.call, f"{self.tag}:1:a"

        async def overtaken(request: Any, *args: Any, **kwargs: Any) -> Any:
            answer = await call(request, *args, **kwargs)
            if isinstance(request, wire.Get):
                await call(wire.SetTtl(name, 60_000))
            return answer

        for value in ("text", 7):
            self.cache.set("a", value)
            with patch.object(self.cache._t.caller, "call", overtaken):
                self.assertTrue(self.cache.touch("a", 3600))
            self.assertAlmostEqual(await self.t.cache.ttl(name) or 0, 3600, delta=300)
            self.assertEqual(self.other.get("a"), value)
        self.assertEqual([self.cache.touch("a", 0), self.cache.touch("a"), self.other.get("a")], [True, False, None])

    def test_conflicts_that_outlast_the_deadline_are_no_error(self) -> None:
        call, conflicts = self.cache._t.caller.call, list[Exception]()

        async def contended(request: Any, *args: Any, **kwargs: Any) -> Any:
            if conflicts and isinstance(request, wire.WriteKeys):
                raise conflicts.pop()
            return await call(request, *args, **kwargs)

        cache = self.cache
        with patch.object(cache._t.caller, "call", contended), patch.object(cache._t.caller, "deadline_s", 0.01):
            for write, result in (
                (lambda: cache.add("a", 0.5), True),
                (lambda: cache.incr("a"), 1.5),
                (lambda: cache.decr("a"), 0.5),
                (lambda: cache.get_or_set("b", 2), 2),
            ):
                conflicts += [errors.ConditionFailed("somebody was faster")] * 4
                self.assertEqual(write(), result)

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


class Outages(WithNodes):
    """The backend waits in another thread, because the nodes run in the event loop of the test."""

    def backend(self, *nodes: Node, **options: Any) -> TrineCache:
        options = {"name": self.id()[-60:], "deadline": 3, "near_bytes": 0, **options}
        cache = TrineCache([node.address for node in nodes], {"OPTIONS": options})
        self.addAsyncCleanup(asyncio.to_thread, lambda: PORTAL.wait(cache._t.close()))
        return cache

    async def serving(self, name: str = "node1") -> Node:
        return await self.node(name, 1, lambda _: wire.Got(pickle.dumps("v"), wire.Version(1, 0), "S", "LocalCache"))

    async def test_calls_fail_at_once_until_a_node_is_back(self) -> None:
        node = await self.serving()
        cache = self.backend(node)
        self.assertEqual(await cache.aget("a"), "v")
        await node.stop()
        with self.assertRaises(errors.TrineError):
            await cache.aget("a")
        with patch.object(cache._t.caller, "call", side_effect=AssertionError("a request was made")):
            for operation in (cache.aget, cache.ahas_key, cache.aget_many, cache.atouch, cache.aincr, cache.adelete, cache.adelete_many):
                with self.assertRaisesRegex(errors.Unreachable, "the cluster is down"):
                    await operation("a")
            for write in (lambda: cache.aset("a", 1), lambda: cache.aadd("a", 1), lambda: cache.aset_many({"a": 1}), cache.aclear):
                with self.assertRaisesRegex(errors.Unreachable, "the cluster is down"):
                    await write()
        await node.start(again=True)
        ignoring, end = self.backend(node, IGNORE_EXCEPTIONS=True), time.monotonic() + 30
        with patch("trine.django.LOG"):
            while await ignoring.aget("a") != "v":
                self.assertLess(time.monotonic(), end)
        self.assertEqual(await cache.aget("a"), "v")

    async def test_an_election_after_the_death_of_one_node_is_no_outage(self) -> None:
        has_leader = False

        def answer(_: Asked) -> wire.Got:
            if not has_leader:
                raise errors.NoLeader("an election")
            return wire.Got(pickle.dumps("v"), wire.Version(1, 0), "S", "LocalCache")

        dead, *others = [await self.node(f"node{number}", number, answer) for number in (1, 2, 3)]
        await dead.stop()
        cache = self.backend(dead, *others)
        with self.assertRaises(errors.NotDone):
            await cache.aget("a")
        # The last attempt of a call may be the one at the dead node.
        with patch.object(cache._t.caller, "call", side_effect=errors.Unreachable("node1")), self.assertRaises(errors.Unreachable):
            await cache.aget("a")
        has_leader = True
        self.assertEqual(await cache.aget("a"), "v")

    async def test_a_child_does_not_wait_for_the_probe_of_its_parent(self) -> None:
        program = """if True:
            import contextlib, os, sys, trine.django
            cache = trine.django.TrineCache(sys.argv[1], {"OPTIONS": {"deadline": 3, "near_bytes": 0}})
            with contextlib.suppress(trine.NotDone):
                cache.get("a")
            if os.fork():
                os._exit(0)
            print("forked", flush=True)
            input()
            print(cache.get("a"))
        """
        node = await self.serving()
        await node.stop()
        command = [sys.executable, "-B", "-W", "ignore", "-c", program, node.address]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:  # noqa: ASYNC220
            assert parent.stdout
            self.assertEqual(await asyncio.to_thread(parent.stdout.readline), b"forked\n")
            await node.start(again=True)
            self.assertEqual((await asyncio.to_thread(parent.communicate, b"\n"))[0], b"v\n")

    async def test_ignored_exceptions_make_a_read_a_miss_and_drop_a_write(self) -> None:
        node = await self.serving()
        await node.stop()
        cache = self.backend(node, IGNORE_EXCEPTIONS=True)
        with self.assertLogs("trine.cache", "WARNING") as logs:
            self.assertEqual([await cache.aget("secret", 7), await cache.aget_many("a"), await cache.ahas_key("a")], [7, {}, False])
            self.assertEqual([await cache.aadd("a", 1), await cache.atouch("a"), await cache.adelete("a")], [False] * 3)
            self.assertEqual([await cache.aget_or_set("a", 8), await cache.aset_many({"a": 1}), await cache.aincr("a")], [8, ["a"], None])
            await cache.aset("a", 1)
            await cache.adelete_many("a")
            await cache.aclear()
        self.assertNotIn("secret", "".join(logs.output))

    async def test_a_refusal_is_not_ignored(self) -> None:
        node = await self.node("node1", 1, refuse=errors.Unauthenticated("a wrong token"))
        with self.assertRaises(errors.Unauthenticated):
            await self.backend(node, IGNORE_EXCEPTIONS=True).aget("a")
