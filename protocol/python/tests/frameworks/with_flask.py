"""The backends for cachelib and Flask-Caching, where they meet the cluster in ways that those libraries' own tests do not try."""

from __future__ import annotations

import asyncio
import math
import random
import subprocess
import sys
import unittest
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import date, timedelta
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

import flask
from cachelib.serializers import JSONSerializer
from celery import Celery  # type: ignore[import-untyped]
from flask_caching import Cache
from flask_session import Session  # type: ignore[import-untyped]

import trine.celery
import trine.sync
from trine import errors, wire
from trine._cache.backends import EVICT_LAST
from trine._leases.guards import Guard
from trine._runtime.portal import PORTAL
from trine.cachelib import TrineCache

from ..cluster import ADDRESSES, intercepted, needs_nodes
from ..test_routes import WithNodes
from .celery_project import until
from .with_greenlets import GEVENT

# It does not compress.
LARGE = random.Random(1).randbytes(3_000_000)


@needs_nodes
class WithUrl(unittest.TestCase):
    """`self.url` has a prefix that no other test has, and `self.t` sees the keys as the cluster has them."""

    def setUp(self) -> None:
        self.prefix = f"flask-{uuid.uuid4().hex[:8]}."
        self.url = f"trine://{ADDRESSES.replace(',', '/')}?prefix={self.prefix}"
        self.t = trine.sync.connect(ADDRESSES)
        self.addCleanup(self.t.close)
        self.addCleanup(self.t.cache.delete_prefix, self.prefix)


class Cachelib(WithUrl):
    def setUp(self) -> None:
        super().setUp()
        self.cache, self.other = TrineCache(self.url), TrineCache(self.url)

    def ttl(self, key: str) -> float | None:
        return self.t.cache.ttl(f"{self.prefix}cachelib::{key}")

    def test_values_keep_their_types_and_their_order(self) -> None:
        values = dict(zip("abcdefghij", [None, True, 0, -7, 2**70, 1.5, "7", b"7", "", {"due": date(2026, 1, 2)}]))
        self.assertEqual(self.cache.set_many(values), list(values))
        self.assertEqual(repr(self.other.get_dict(*values, "absent")), repr({**values, "absent": None}))
        self.assertEqual(self.other.get_many("d", "absent", "d"), [-7, None, -7])
        self.assertEqual([self.other.has("a"), self.other.has("absent")], [True, False])
        self.assertEqual([self.other.delete_many("a", "absent"), self.other.unlink("b")], [["a", "absent"], ["b"]])
        self.assertEqual([self.cache.delete(key) for key in "abcc"], [False, False, True, False])
        self.assertEqual([self.cache.get_many(), self.cache.set_many({}), self.cache.delete_many()], [[], [], []])

    def test_reads_come_from_copies_which_are_never_stale(self) -> None:
        for number in range(3):
            self.other.set_many({"a": number, "b": -number})
            self.assertEqual([self.cache.get("a"), *self.cache.get_many("b", "a")], [number, -number, number])
            hits = self.cache._t.near.stats.hits
            until(lambda: self.cache.get_many("a", "b") and self.cache._t.near.stats.hits > hits)  # noqa: B023

    def test_a_value_of_3_mb_is_like_any_other_and_leaves_nothing_behind(self) -> None:
        self.assertTrue(self.cache.set("a", LARGE))
        self.assertEqual([self.cache.add("a", 1), self.cache.add("b", LARGE)], [False, True])
        self.assertEqual(self.cache.set_many({"c": LARGE, "d": 1}), ["c", "d"])
        self.assertTrue(self.other.get("a") == LARGE)
        self.assertTrue(self.other.get_many(*"abcd") == [LARGE, LARGE, LARGE, 1])
        self.assertEqual([self.other.delete("a"), self.cache.has("a"), self.cache.has("b")], [True, False, True])
        self.assertTrue(self.other.clear())
        self.assertEqual(self.cache.get_many(*"abcd"), [None] * 4)
        # Unlike a listing, this also counts the parts of values.
        self.assertEqual(self.t.cache.delete_prefix(self.prefix), 0)

    def test_any_text_is_a_key(self) -> None:
        keys = ["", " ", "view//a b\n\0", "{tag}*", "ü" * 2000, "ü" * 2000 + "a", "a" + "ü" * 2000]
        for number, key in enumerate(keys):
            self.cache.set(key, number)
        self.assertEqual(self.other.get_many(*keys), list(range(len(keys))))
        self.other.clear()
        self.assertEqual(self.cache.get_many(*keys), [None] * len(keys))

    def test_timeouts_mean_what_they_do_on_redis(self) -> None:
        def set_as_many(key: str, value: object, timeout: Any) -> object:
            return self.cache.set_many({key: value}, timeout)

        writes: list[Callable[..., object]] = [self.cache.set, self.cache.add, set_as_many]
        expected = {None: 300, 0: math.inf, -1: math.inf, 7200: 7200, timedelta(days=1): 86_400, 10**12: wire.TTL_MS_MAX / 1000}
        for number, write in enumerate(writes):
            for timeout, ttl_s in expected.items():
                with self.subTest(write=number, timeout=timeout):
                    self.assertTrue(write(f"{number}-{timeout}", 1, timeout))
                    self.assertAlmostEqual(self.ttl(f"{number}-{timeout}") or 0, ttl_s, delta=100)

    def test_a_value_that_has_expired_already_replaces_the_old_one(self) -> None:
        self.cache.set_many({"a": 1, "b": 1, "c": 1})
        self.cache.set("a", 2, -5)
        self.cache.set_many({"b": 2}, -5)
        self.assertEqual([self.cache.add("c", 2, -5), self.cache.add("d", 2, -5)], [False, True])
        self.assertEqual(self.other.get_many(*"abcd"), [None, None, 1, None])

    def test_one_adds_and_each_increment_counts(self) -> None:
        with ThreadPoolExecutor(8) as pool:
            self.assertEqual(sum(pool.map(lambda cache: cache.add("n", 0, 7200), [self.cache, self.other] * 4)), 1)
            self.assertEqual(sorted(pool.map(lambda cache: cache.inc("n"), [self.cache, self.other] * 8)), list(range(1, 17)))
        self.assertAlmostEqual(self.ttl("n") or 0, 7200, delta=100)
        self.assertEqual([self.cache.dec("new", 3), self.other.get("new"), self.ttl("new")], [-3, -3, math.inf])
        self.cache.set("text", "7")
        with self.assertRaises(errors.NotANumber):
            self.cache.inc("text")

    def test_a_function_chooses_the_prefix_of_each_call(self) -> None:
        tenant = Mock(return_value="ann:")
        cache = TrineCache(self.url, key_prefix=tenant)
        cache.set("a", 1)
        tenant.return_value = "bob:"
        self.assertEqual([cache.get("a"), cache.clear(), self.cache.clear()], [None, False, True])
        self.assertEqual(TrineCache(self.url, key_prefix="ann:").get("a"), 1)

    def test_a_number_in_the_url_keeps_caches_apart(self) -> None:
        second = TrineCache(self.url.replace("?", "/2?"))
        self.assertEqual([self.cache.add("a", 1), second.add("a", 2)], [True, True])
        self.cache.clear()
        self.assertEqual([self.cache.get("a"), second.get("a")], [None, 2])

    def test_a_write_that_is_cut_off_is_repeated_if_that_is_harmless(self) -> None:
        def cut_off(call: Callable[[], object]) -> None:
            cuts = [errors.OutcomeUnknown("the node is silent")]

            def cut_once(_: object) -> object:
                if cuts:
                    raise cuts.pop()
                return writes.return_value

            commands = wire.WriteKeys, wire.WriteKey, wire.Delete, wire.DeletePrefix, wire.Add
            with intercepted(self.cache._t, *commands, side_effect=cut_once) as writes:
                call()
            self.assertEqual(cuts, [])

        cut_off(lambda: self.cache.set("a", 1))
        cut_off(lambda: self.cache.set_many({"b": 2, "c": 3, "d": 4}))
        cut_off(lambda: self.cache.delete("b"))
        cut_off(lambda: self.cache.delete_many("c"))
        self.assertEqual(self.other.get_many(*"abcd"), [1, None, None, 4])
        cut_off(self.cache.clear)
        self.assertFalse(self.other.has("a"))
        for call in (lambda: self.cache.add("a", 1), lambda: self.cache.inc("a")):
            with self.assertRaises(errors.OutcomeUnknown):
                cut_off(call)

    def test_a_task_that_has_lost_its_job_still_deletes_its_key(self) -> None:
        self.cache.add("running", 1)
        guard = Guard(Mock(side_effect=errors.Lost("the job is lost")))
        self.addCleanup(guard.end)
        self.assertTrue(self.cache.delete("running"))

    def test_it_works_in_greenlets_and_after_a_fork(self) -> None:
        program = """if True:
            import os, sys
            from trine.cachelib import TrineCache
            cache = TrineCache(sys.argv[1], deadline=20)
            assert sorted(result() for result in [spawn(lambda: cache.inc("n")) for _ in range(4)]) == [1, 2, 3, 4]
            assert cache.get("n") == 4
            if not os.fork():
                os._exit(cache.inc("n") + cache.get("n"))
            print(os.waitstatus_to_exitcode(os.wait()[1]), cache.get("n"))
        """
        command = [sys.executable, "-B", "-W", "ignore", "-c", GEVENT + program, self.url]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        self.assertEqual(ended.stdout, "10 5\n", ended.stderr)


class Flask(WithUrl):
    def application(self, **settings: Any) -> tuple[flask.Flask, Cache]:
        app = flask.Flask(__name__)
        # Otherwise the decorators of Flask-Caching log an error of the backend, and go on.
        app.debug = True
        app.config.update({"CACHE_TYPE": "trine.flask.TrineCache", "CACHE_TRINE_URL": self.url, **settings})
        return app, Cache(app)

    def with_sessions(self, **settings: Any) -> tuple[flask.Flask, Cache]:
        app, cache = self.application(**{"SESSION_TYPE": "cachelib", "SESSION_CACHELIB": TrineCache(self.url), **settings})
        Session(app)

        @app.get("/")
        def visit() -> str:
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            cache.set("page", "text")
            return str(flask.session["visits"])

        return app, cache

    def test_a_large_view_and_a_function_are_computed_once(self) -> None:
        (app, cache), runs = self.application(), list[object]()

        @app.get("/<path:page>")
        @cache.cached()
        def view(page: str) -> bytes:
            runs.append("view")
            return LARGE

        @cache.memoize(cache_none=True)
        def nothing(number: int) -> None:
            runs.append(number)

        for _ in range(2):
            self.assertTrue(app.test_client().get("/" + "long" * 500).data == LARGE)
            nothing(1)
            nothing(2)
        cache.delete_memoized(nothing, 1)
        nothing(1)
        nothing(2)
        cache.delete_memoized(nothing)
        nothing(2)
        self.assertEqual(runs, ["view", 1, 2, 1, 2])

    def test_clear_spares_the_other_users_of_the_url(self) -> None:
        results = Celery(broker=self.url, backend=self.url, set_as_current=False).backend
        results.store_result("task", 7, "SUCCESS")
        for settings in ({}, {"CACHE_KEY_PREFIX": ""}):
            with self.subTest(settings):
                app, cache = self.with_sessions(**settings)
                browser = app.test_client()
                self.assertEqual(browser.get("/").text, "1")
                cache.clear()
                self.assertEqual([cache.get("page"), browser.get("/").text], [None, "2"])
                app.config["SESSION_CACHELIB"].clear()
                self.assertEqual([cache.get("page"), browser.get("/").text], ["text", "1"])
        self.assertEqual(results.get_task_meta("task", cache=False)["result"], 7)

    def test_sessions_and_keys_from_add_are_evicted_last(self) -> None:
        app, cache = self.with_sessions(SESSION_KEY_PREFIX="login-")
        app.test_client().get("/")
        cache.add("lock", 1)
        start = f"{self.prefix}cachelib:"
        found = {name.removeprefix(start): self.t.cache.read(name).content_type for name in self.t.cache.keys(start)}
        self.assertEqual([found.pop("flask_cache_page"), found.pop("flask_cache_lock"), *found.values()], ["", EVICT_LAST, EVICT_LAST])

    def test_unlink_counts_the_keys_that_existed(self) -> None:
        _, cache = self.application()
        keys = [str(number) for number in range(wire.MULTI_MAX + 1)]
        cache.set_many(dict.fromkeys(keys, 1))
        self.assertEqual([cache.unlink(*keys, "absent", "0"), cache.unlink(), any(cache.get_many(*keys))], [len(keys), None, False])

    def test_settings_have_their_effect(self) -> None:
        settings = {"CACHE_KEY_PREFIX": "shop:", "CACHE_DEFAULT_TIMEOUT": 7200, "CACHE_SERIALIZER": JSONSerializer, "CACHE_REDIS_URL": None}
        _, cache = self.application(**settings, CACHE_OPTIONS={"check_connection": True, "deadline": 20})
        cache.set("a", [1])
        self.assertEqual(self.t.cache.get(f"{self.prefix}cachelib:shop:a"), b"[1]")
        self.assertAlmostEqual(self.t.cache.ttl(f"{self.prefix}cachelib:shop:a") or 0, 7200, delta=100)
        with self.assertNoLogs():
            self.assertIsNone(cache.get("absent"))
        with self.assertLogs(), self.assertRaisesRegex(TypeError, "JSONSerializer cannot serialize"):
            cache.set("a", b"bytes")

    def test_a_setting_without_effect_is_refused_or_warned_of(self) -> None:
        refused: list[tuple[dict[str, Any], str]] = [
            ({"CACHE_REDIS_URL": "redis://:secret@old"}, "CACHE_REDIS_URL: remove that.*CACHE_TRINE_URL"),
            ({"CACHE_REDIS_DB": 0, "CACHE_REDIS_PASSWORD": "secret"}, "CACHE_REDIS_DB, CACHE_REDIS_PASSWORD"),
            ({"CACHE_MEMCACHED_SERVERS": ["old"]}, "CACHE_MEMCACHED_SERVERS"),
            ({"CACHE_TRINE_HOST": "node1"}, "CACHE_TRINE_HOST"),
            ({"CACHE_TRINE_URL": "redis://:secret@old"}, "begin with trine://"),
            ({"CACHE_ARGS": ["old"]}, "remove it from CACHE_ARGS"),
            ({"CACHE_OPTIONS": {"socket_timeout": 1}}, "none of Redis.*socket_timeout"),
            ({"CACHE_TYPE": "trine.cachelib.TrineCache"}, "CACHE_TYPE is trine.flask.TrineCache"),
        ]
        for settings, message in refused:
            with self.subTest(settings):
                with self.assertRaisesRegex((TypeError, ValueError), message) as raised:
                    self.application(**settings)
                self.assertNotIn("secret", str(raised.exception))
        with self.assertWarnsRegex(UserWarning, "CACHE_THRESHOLD has no effect"):
            self.application(CACHE_THRESHOLD=10)


class Outages(WithNodes):
    """The backend waits in another thread, because the node runs in the event loop of the test."""

    async def test_calls_fail_at_once_after_the_first_has_found_no_node(self) -> None:
        node = await self.node("node1", 1, lambda _: wire.Got(b"7", wire.Version(1, 0), "S", "LocalCache"))
        url = f"trine://{node.address}"
        await node.stop()
        with self.assertRaisesRegex(RuntimeError, "could not connect to Trine"):
            await asyncio.to_thread(TrineCache, url, check_connection=True, deadline=0.1)
        cache = TrineCache(url, deadline=1)
        self.addAsyncCleanup(asyncio.to_thread, lambda: PORTAL.wait(cache._t.close()))
        with self.assertRaises(errors.Unreachable):
            await asyncio.to_thread(cache.get, "a")
        methods: list[Callable[..., object]] = [cache.get, cache.has, cache.get_many, cache.inc, cache.delete, cache.delete_many]
        calls: list[Callable[[], object]] = [partial(method, "a") for method in methods]
        calls += [partial(cache.set, "a", 1), partial(cache.add, "a", 1), partial(cache.set_many, {"a": 1}), cache.clear]
        with patch.object(cache._t.caller, "call", side_effect=AssertionError("a request was made")):
            for call in calls:
                with self.assertRaisesRegex(errors.Unreachable, "the cluster is down"):
                    await asyncio.to_thread(call)
