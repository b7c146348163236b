"""Values of the cache that are above the cluster's size limit."""

from __future__ import annotations

import asyncio
import http.client
import json
import math
import os
import random
import subprocess
import unittest
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any
from unittest.mock import patch

import trine.sync
from tests.cluster import ADDRESSES, needs_nodes
from tests.guarded import GuardedNode
from trine import wire
from trine._cache.parts import BYTES_MAX
from trine._cache.reads import whole
from trine._cache.references import IN_PARTS, INDEX
from trine._client.client import PerLoop
from trine._runtime.portal import PORTAL
from trine.cache import Cache
from trine.errors import ConditionFailed, Forbidden, InvalidArgument, NoLeader, OutcomeUnknown, TooLarge

LARGE = random.Random(1).randbytes(wire.VALUE_BYTES_MAX + 1)
OTHER = LARGE[::-1]
# Two parts and their entry in the index.
KEYS_OF_ONE = 3


def stored_keys(t: trine.sync.Trine, prefix: str) -> list[str]:
    """Unlike `Cache.keys`, it hides nothing."""
    groups = PORTAL.wait(t._it.caller.groups())
    return sorted(key for group in range(groups) for key in t.call(wire.ListKeys(group, prefix)).keys)


@contextmanager
def requests(fails: Callable[[Any], bool] = lambda _: False) -> Iterator[list[str]]:
    """Records the names of the requests. Those that `fails` chooses meet an outage."""
    send, names = PerLoop._send, []

    async def record(caller: PerLoop, request: Any, *arguments: Any) -> Any:
        names.append(type(request).__name__)
        if fails(request):
            raise NoLeader("the group has no leader")
        return await send(caller, request, *arguments)

    with patch.object(PerLoop, "_send", record):
        yield names


@needs_nodes
class LargeValues(unittest.TestCase):
    def setUp(self) -> None:
        self.prefix = f"large-{uuid.uuid4().hex[:8]}:"
        self.key = f"{self.prefix}a"
        self.t = self.new_process()
        self.cache = self.t.cache
        self.addCleanup(self.cache.delete_prefix, self.prefix)

    def new_process(self) -> trine.sync.Trine:
        t = trine.sync.connect(ADDRESSES, deadline=30)
        self.addCleanup(t.close)
        return t

    def parts(self) -> list[str]:
        keys = stored_keys(self.t, self.prefix) + stored_keys(self.t, INDEX + self.prefix)
        return [key for key in keys if " part " in key]

    def tick(self, t: trine.sync.Trine) -> None:
        """Does now what the client's timer does when a sweep is due."""

        async def follow() -> None:
            caller: Any = t._it.caller
            caller.ledger._next_sweep = 0
            client = caller._current()
            client._follow()
            if client._sweeping:
                await client._sweeping

        PORTAL.wait(follow())

    def sweep(self, t: trine.sync.Trine) -> None:
        t.cache.delete(f"{self.prefix}anything")
        self.tick(t)

    def test_every_read_gives_the_whole_value(self) -> None:
        version = self.cache.set(self.key, LARGE, content_type="image/png")
        other = self.new_process()
        for got in (other.cache.read(self.key), other.near.read(self.key), other.cache.changed(self.key, None), next(other.cache.watch(self.key))):
            assert got
            self.assertEqual((got.value == LARGE, got.version, got.content_type), (True, version, "image/png"))
        self.assertTrue(other.cache.get_many([self.key, "none"]) == {self.key: LARGE})
        self.assertTrue(other.cache.get_or_fill(self.key, self.fail) == LARGE)
        self.assertEqual([list(other.cache.keys(self.prefix)), next(other.cache.watch_keys(self.prefix))], [[self.key]] * 2)
        self.assertEqual([key for key in other.cache.keys("#") if self.prefix in key], [])

    def test_every_write_takes_a_large_value(self) -> None:
        key, second = f"{self.prefix}{{t}}a", f"{self.prefix}{{t}}b"
        writes: list[Callable[[], object]] = [
            lambda: self.cache.set(key, LARGE, only_if="Absent", evictable=True),
            lambda: self.cache.set(key, LARGE, write_back=True),
            lambda: self.cache.set_many({key: LARGE, second: 1}),
            lambda: self.cache.set_many({key: LARGE, second: 1}, atomic=True),
            lambda: self.cache.update(key, lambda old: old + LARGE, default=b""),
            lambda: self.cache.get_or_fill(key, lambda: LARGE),
        ]
        for number, write in enumerate(writes):
            write()
            self.assertTrue(self.cache.get(key) == LARGE, number)
            self.cache.delete(key)
            self.assertEqual(self.parts(), [], number)
        with self.cache.ephemeral(key, LARGE):
            self.assertTrue(self.cache.get(key) == LARGE)
            self.assertTrue(self.cache.update(key, lambda old: old[::-1]) == self.cache.get(key) == OTHER)
            self.assertTrue(self.t.call(wire.GetTtl(key)).ephemeral)

    def test_the_longest_key_takes_one_and_a_wrong_request_stores_nothing(self) -> None:
        longest = self.prefix + "é" * ((wire.KEY_BYTES_MAX - len(self.prefix)) // 2)
        self.assertRaises(TooLarge, self.cache.set, longest + "aa", LARGE)
        self.assertRaises(InvalidArgument, self.cache.set, self.key, LARGE, ttl=wire.TTL_MS_MAX)
        self.assertRaises(ConditionFailed, self.cache.set, self.key, LARGE, only_if="Present")
        self.assertRaisesRegex(TooLarge, f"{BYTES_MAX} are allowed", self.cache.set, self.key, bytes(BYTES_MAX + 1))
        self.assertEqual(self.parts(), [])
        self.cache.set(longest, LARGE)
        self.assertTrue(self.cache.get(longest) == LARGE)

    def test_a_small_value_takes_one_request(self) -> None:
        with requests() as names:
            self.cache.set(self.key, bytes(wire.VALUE_BYTES_MAX))
            self.cache.get(self.key)
            self.cache.delete(self.key)
        self.assertEqual(names, ["Put", "Get", "Delete"])

    def test_a_value_that_looks_like_a_reference_stays_itself(self) -> None:
        self.cache.set(self.key, LARGE)
        reference = self.t.call(wire.Get(self.key)).value
        self.cache.set(f"{self.prefix}copy", reference)
        self.assertEqual(self.cache.get(f"{self.prefix}copy"), reference)
        for foreign in (IN_PARTS + json.dumps([self.key]).encode(), IN_PARTS + b"[1]", IN_PARTS + b"\xff"):
            self.t.call(wire.Put(f"{self.prefix}foreign", foreign))
            self.assertEqual(self.cache.get(f"{self.prefix}foreign"), foreign)

    def test_a_cached_function_runs_once_and_its_copy_is_never_stale(self) -> None:
        results = [OTHER, LARGE]

        @self.t.cached(self.key)
        def report() -> bytes:
            return results.pop()

        self.assertTrue(report() == report() == LARGE)
        with patch("trine.near.cache.lease_time", return_value=0), requests() as names:
            self.assertTrue(report() == LARGE)
        self.assertNotIn("Get", names)
        self.new_process().cache.delete(self.key)
        self.assertTrue(report() == OTHER)
        report.invalidate()
        self.assertEqual(self.parts(), [])

    def test_a_fill_that_was_invalidated_leaves_nothing(self) -> None:
        def fill() -> bytes:
            self.cache.delete(self.key)
            return LARGE

        self.assertTrue(self.cache.get_or_fill(self.key, fill) == LARGE)
        self.assertEqual((self.cache.get(self.key), self.parts()), (None, []))

    def test_a_reader_that_a_write_overtakes_gets_the_new_value(self) -> None:
        self.cache.set(self.key, LARGE)
        overtaken = self.t.call(wire.Get(self.key))
        version = self.new_process().cache.set(self.key, OTHER)
        got = PORTAL.wait(whole(self.t._it.caller, self.key, overtaken))
        self.assertEqual((got.value == OTHER, got.version), (True, version))

    def test_racing_writers_lose_no_update_and_leave_one_value(self) -> None:
        clients = [self.new_process() for _ in range(3)]
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda t: t.cache.set(self.key, LARGE), clients))
            list(pool.map(lambda t: t.cache.update(self.key, lambda old: old + b"!"), clients))
        self.assertTrue(self.cache.get(self.key) == LARGE + b"!!!")
        self.assertEqual(len(self.parts()), KEYS_OF_ONE)

    def test_a_value_that_has_lost_a_part_is_absent(self) -> None:
        reads: list[Callable[[], object]] = [
            lambda: self.cache.get(self.key) or self.cache.set(self.key, b"new", only_if="Absent"),
            lambda: self.cache.update(self.key, lambda old: old, default=b"new"),
            lambda: self.cache.get_or_fill(self.key, lambda: b"new"),
        ]
        for read in reads:
            self.cache.set(self.key, LARGE)
            self.t.call(wire.Delete(self.parts()[1]))
            read()
            self.assertEqual((self.cache.get(self.key), self.parts()), (b"new", []))

    def test_parts_follow_the_expiry_of_their_value(self) -> None:
        def minutes() -> set[float]:
            left = [self.cache.ttl(key) or 0 for key in stored_keys(self.t, self.prefix)]
            return {seconds if seconds == math.inf else round(seconds / 60) for seconds in left}

        self.cache.set(self.key, LARGE, ttl=600)
        self.assertEqual(minutes(), {10})
        self.assertEqual((self.new_process().cache.persist(self.key), minutes()), (True, {math.inf}))
        self.assertEqual((self.new_process().cache.expire(self.key, 1200), minutes()), (True, {20}))
        self.cache.set(self.key, OTHER, keep_ttl=True)
        self.assertEqual(minutes(), {20})

    def test_a_sweep_finds_what_nobody_has_deleted_and_spares_a_running_write(self) -> None:
        self.cache.set_many({f"{self.prefix}{name}": LARGE for name in ("kept", "evicted", "overwritten")})
        with patch.object(Cache, "_put_stored", side_effect=RuntimeError("dies")):
            self.assertRaises(RuntimeError, self.cache.set, f"{self.prefix}unfinished", LARGE)
        self.t.call(wire.Delete(f"{self.prefix}evicted"))
        self.t.call(wire.Put(f"{self.prefix}overwritten", b"small"))
        other = self.new_process()
        self.sweep(other)
        self.assertEqual(len(self.parts()), 2 * KEYS_OF_ONE)
        with patch("trine._cache.parts.WRITE_S_MAX", -60):
            self.sweep(other)
        self.assertEqual(len(self.parts()), KEYS_OF_ONE)
        self.assertTrue(self.cache.get(f"{self.prefix}kept") == LARGE)

    def test_the_writer_of_a_large_value_goes_on_sweeping_and_no_other_client_does(self) -> None:
        other = self.new_process()
        self.cache.set(self.key, LARGE)
        self.tick(self.t)
        self.sweep(other)
        other.call(wire.Delete(self.key))
        self.tick(other)
        self.assertEqual(len(self.parts()), KEYS_OF_ONE)
        self.tick(self.t)
        self.assertEqual(self.parts(), [])

    def test_close_cancels_a_sweep(self) -> None:
        async def close_during_sweep() -> None:
            begun = asyncio.Event()

            async def stuck(_: object) -> None:
                begun.set()
                await asyncio.Event().wait()

            caller: Any = trine.connect(ADDRESSES).caller
            caller.ledger.sweep = stuck
            caller._current()._follow()
            await begun.wait()
            with patch("asyncio.wait", side_effect=AssertionError("close waits for the sweep")):
                await caller.close()
            self.assertEqual(asyncio.all_tasks(), {asyncio.current_task()})

        asyncio.run(close_during_sweep())

    def test_a_prefix_that_is_longer_than_its_key_spares_a_value(self) -> None:
        self.cache.set(self.key, LARGE)
        self.assertEqual([self.cache.delete_prefix(self.key + separator) for separator in " :/.#-_|~"], [0] * 9)
        self.assertTrue(self.cache.get(self.key) == LARGE)

    def test_a_large_write_waits_for_an_outage_only_once(self) -> None:
        self.cache.set(self.key, LARGE)
        with requests(fails=lambda _: True) as names:
            self.assertRaises(NoLeader, self.cache.set, self.key, OTHER)
        self.assertEqual(names, ["Get"])

    def test_a_new_expiry_that_fails_says_whether_the_key_has_it(self) -> None:
        self.cache.set(self.key, b"small", ttl=600)
        with requests(fails=lambda request: isinstance(request, wire.Get)):
            self.assertRaises(NoLeader, self.cache.persist, self.key)
        self.assertLess(self.cache.ttl(self.key) or math.inf, math.inf)
        self.cache.set(self.key, LARGE, ttl=600)
        with requests(fails=lambda request: request.key != self.key):
            self.assertRaises(OutcomeUnknown, self.cache.persist, self.key)


@needs_nodes
class WithPermissions(unittest.TestCase):
    def test_a_role_covers_the_parts_and_a_client_that_may_not_list_stores_only_values_that_end(self) -> None:
        identities = {"web": ["producer shop.*"], "reader": ["cache:read shop.a*"], "blind": ["cache:read,write blind.*"]}
        identities["writer"] = ["cache:write writer.*"]
        with GuardedNode(identities) as node:
            clients = [trine.sync.connect(f"trine://:{name}@{node.address}", deadline=30) for name in identities]
            web, reader, blind, writer = map(node.enter_context, clients)
            web.cache.set_many({"shop.a": LARGE, "{shop.t}a": LARGE, "shop.gone": LARGE})
            node.admin.call(wire.Delete("shop.gone"))
            web.cache.set("shop.a", OTHER)
            self.assertTrue(reader.cache.get("shop.a") == OTHER)
            self.assertEqual(len(stored_keys(node.admin, "")), 2 * (1 + KEYS_OF_ONE))

            self.assertRaisesRegex(Forbidden, "cache:read,write,look", blind.cache.set, "blind.a", LARGE)
            blind.cache.set("blind.a", LARGE, ttl=60)
            self.assertRaisesRegex(Forbidden, "cache:read,write,look", blind.cache.persist, "blind.a")
            self.assertTrue(blind.cache.expire("blind.a", 120))
            blind.cache.set("blind.a", OTHER, evictable=True)
            self.assertEqual((blind.cache.get("blind.a") == OTHER, len(stored_keys(node.admin, "blind."))), (True, 3))

            # It could neither delete the parts of the value that it replaces, nor give them a new time to live.
            self.assertRaisesRegex(Forbidden, "cache:read", writer.cache.set, "writer.a", LARGE, ttl=60)
            writer.cache.set("writer.a", LARGE, evictable=True)
            self.assertEqual(node.refusals(*identities), [])
            self.assertRaisesRegex(Forbidden, "cache:read", writer.cache.expire, "writer.a", 60)

            # This reader cannot remove a reference whose part is gone.
            node.admin.call(wire.Delete(stored_keys(node.admin, "shop.a")[1]))
            self.assertEqual([reader.cache.get("shop.a"), reader.cache.changed("shop.a", None, wait=0)], [None, None])


@needs_nodes
class OtherClients(unittest.TestCase):
    """The command line stands for the Rust client, and REST for TypeScript and Go."""

    def test_they_say_that_they_cannot_read_a_large_value_and_can_replace_it(self) -> None:
        with GuardedNode({}) as node:

            def run(*words: str) -> subprocess.CompletedProcess[str]:
                variables = {"TRINE_ENDPOINTS": f"trine://:admin@{node.address}?priorities=redis"}
                return subprocess.run([os.environ["TRINE"], "cache", *words], env=variables, capture_output=True, text=True, check=False)

            def post(route: str, **fields: object) -> str:
                with closing(http.client.HTTPConnection(node.admin.status().nodes[0].http)) as connection:
                    headers = {"Authorization": "Bearer admin", "Content-Type": "application/json"}
                    connection.request("POST", f"/v1/cache/{route}", json.dumps(fields), headers)
                    return connection.getresponse().read().decode()

            node.admin.cache.set("a", LARGE, ttl=600)
            refusals = [run(*words).stderr for words in (("get", "a"), ("watch", "a"), ("persist", "a"))]
            refusals += [post(route, key="a") for route in ("get", "watch", "persist")]
            refusals += [post("get-batch", keys=["a"]), post("fill", key="a", lease_ms=1000), post("expire", key="a", ttl_ms=1)]
            for refusal in refusals:
                self.assertRegex(refusal, "(?s)(?=.*TooLarge).*only the Python client")
            self.assertTrue(node.admin.cache.get("a") == LARGE)
            self.assertEqual([run("put", "a", "small").returncode, run("persist", "a").returncode, run("get", "a").stdout], [0, 0, "small\n"])
