"""The client-side cache and `cached`: the rules on a clock of our own, the frames with a scripted node, and the promise on real nodes."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import unittest
from datetime import date
from types import SimpleNamespace
from unittest.mock import patch

import trine
import trine.sync
from trine import errors, wire
from trine._client.codec import pack
from trine.near.cache import COPY_BYTES, REPORT_S, REPORTS_MAX, NearCache
from trine.near.misses import COUNTED_S, Misses

from .cluster import ADDRESSES, OnNodes, own_node, until
from .node import Asked, Node
from .program import Mail

GOT = wire.Got(b"v", wire.Version(1, 0), "S", "LocalCache")


def copy(number: int = 1, lease_ms: int = 400) -> wire.CopyGot:
    return wire.CopyGot(GOT, wire.CopyLease(0, number, lease_ms))


class Rules(unittest.TestCase):
    def setUp(self) -> None:
        self.now, self.cache = 10.0, NearCache(3 * (COPY_BYTES + 2))
        clock = patch("trine.near.cache.lease_time", lambda: self.now)
        clock.start()
        self.addCleanup(clock.stop)

    def fetch(self, keys: str, number: int = 1) -> None:
        for key in keys:
            self.cache.finish(self.cache.ask(key), copy(number))

    def valid(self) -> str:
        return "".join(key for key in "abcd" if self.cache.read(key))

    def test_a_lease_counts_from_before_its_request(self) -> None:
        fetch = self.cache.ask("a")
        self.now = 10.39
        self.cache.finish(fetch, copy())
        self.assertEqual(self.valid(), "a")
        self.now = 10.4
        self.assertEqual(self.valid(), "")
        ((group, lease),) = self.cache.to_renew()
        self.assertEqual(self.cache.to_renew(), [])
        self.cache.renewed(group, lease, 10.3, copy().lease)
        self.assertEqual(self.valid(), "a")
        self.cache.renewed(group, lease, 10.4, None)
        self.assertEqual(self.valid(), "")

    def test_what_a_notice_overtook_is_not_kept(self) -> None:
        for keys, valid in ((["a"], ""), ([], ""), (["b"], "a")):
            fetch = self.cache.ask("a")
            self.cache.gone(wire.CopiesGone(0, 1, keys))
            self.cache.finish(fetch, copy())
            self.assertEqual(self.valid(), valid)

    def test_nothing_brings_back_what_a_notice_took(self) -> None:
        self.fetch("ab")
        ((group, lease),) = self.cache.to_renew()
        self.cache.gone(wire.CopiesGone(0, 1, ["a"]))
        self.assertEqual(self.valid(), "b")
        self.cache.gone(wire.CopiesGone(0, 2, []))
        self.fetch("c")
        self.cache.renewed(group, lease, self.now, copy().lease)
        self.assertEqual(self.valid(), "c")

    def test_only_the_newest_lease_counts(self) -> None:
        for key, number in (("a", 1), ("b", 2), ("c", 1)):
            self.fetch(key, number)
        self.assertEqual(self.valid(), "b")

    def test_copies_are_bounded_and_those_in_use_stay(self) -> None:
        self.fetch("abc")
        self.cache.read("a")
        self.fetch("d")
        self.cache.finish(self.cache.ask("b" * 9999), copy())
        self.assertEqual((self.valid(), self.cache.bytes), ("acd", 3 * (COPY_BYTES + 2)))

    def test_a_copy_in_use_is_reported_once_in_a_while(self) -> None:
        self.cache = NearCache(1 << 20)
        keys = [str(number) for number in range(REPORTS_MAX + 1)]
        for key in [*keys, "unused"]:
            self.cache.finish(self.cache.ask(key), copy(lease_ms=60_000))
        for passed, reported in ((0, keys[:-1]), (0, keys[-1:]), (0, []), (REPORT_S, keys[:-1])):
            self.now += passed
            self.assertTrue(all(map(self.cache.read, keys * 2)))
            self.assertEqual(self.cache.to_report().get(0, []), reported)

    @unittest.skipUnless(hasattr(os, "fork"), "no fork here")
    def test_a_forked_process_has_no_copies(self) -> None:
        program = """if True:
            import os
            from trine import wire
            from trine.near.cache import NearCache
            cache = NearCache(9999)
            cache.finish(cache.ask("a"), wire.CopyGot(wire.Got(b"v", None, "S", "LocalCache"), wire.CopyLease(0, 1, 60_000)))
            if os.fork():
                os.wait()
            print(bool(cache.read("a")))
        """
        self.assertEqual(subprocess.check_output([sys.executable, "-B", "-c", program]).split(), [b"False", b"True"])


class CopiesOfMany(unittest.TestCase):
    def setUp(self) -> None:
        self.now, self.misses = 10.0, Misses()
        clock = patch("trine.near.misses.time", SimpleNamespace(monotonic=lambda: self.now))
        clock.start()
        self.addCleanup(clock.stop)

    def test_a_key_that_goes_on_missing_gets_ever_fewer_copies(self) -> None:
        self.assertEqual([miss for miss in range(1, 100) if self.misses.note(["a"])], [4, 16, 64])

    def test_a_key_that_is_seldom_read_gets_none(self) -> None:
        for _ in range(9):
            self.now += COUNTED_S / 2
            self.assertEqual(self.misses.note(["a"]), set())

    def test_the_copies_of_one_read_and_the_counted_keys_are_bounded(self) -> None:
        keys = [str(number) for number in range(wire.MULTI_MAX + 9)]
        with patch("trine.near.misses.COUNTED_MAX", wire.MULTI_MAX + 1):
            self.assertEqual([len(self.misses.note(keys)) for _ in range(6)], [0, 0, 0, wire.MULTI_MAX, 1, 0])


class Frames(unittest.IsolatedAsyncioTestCase):
    deletions: list[int | str]

    async def asyncSetUp(self) -> None:
        self.node = await Node(self.answer).start()
        self.addAsyncCleanup(self.node.stop)
        self.t = trine.connect(self.node.address)
        self.addAsyncCleanup(self.t.close)

    def answer(self, asked: Asked) -> object:
        match asked.message:
            case wire.GetCopy("secret"):
                raise errors.Forbidden("it may only read")
            case wire.GetCopy():
                return copy(lease_ms=60_000)
            case wire.MultiGet(keys):
                return wire.MultiGot([{"Err": wire.Error(errors.NoLeader.code, "")} if key == "away" else {"Ok": GOT} for key in keys])
            case wire.KeepCopies():
                return wire.CopiesKept(copy(lease_ms=60_000).lease)
            case wire.DeletePrefix():
                if isinstance(count := self.deletions.pop(0), str):
                    raise errors.DeadlineExceeded("there are more", 0, count)
                return wire.DeletedPrefix(count)
            case wire.ReportCopies():
                return wire.CopiesReported()
            case wire.DropCopies():
                return wire.CopiesDropped()
        return GOT

    async def test_a_copy_is_renewed_and_dropped(self) -> None:
        self.assertEqual([await self.t.near.get("a"), await self.t.near.read("a")], [b"v", GOT])
        self.assertEqual(self.t.near.stats[:3], (1, 1, 1))
        await until(lambda: self.node.of(wire.KeepCopies))
        self.node.send(pack(wire.PUSH, 0, wire.COPIES_GONE, wire.CopiesGone(0, 9, ["a"])))
        await until(lambda: self.node.of(wire.DropCopies))
        self.assertEqual(self.node.of(wire.DropCopies)[0].message, (0, self.node.of(wire.GetCopy)[0].message.copies, 9))
        self.assertEqual(self.t.near.stats.copies, 0)

    async def test_the_node_hears_that_a_copy_is_in_use(self) -> None:
        self.assertEqual([await self.t.near.get("a"), await self.t.near.get("a")], [b"v", b"v"])
        await until(lambda: self.node.of(wire.ReportCopies))
        self.assertEqual(self.node.of(wire.ReportCopies)[0].message[2:], (("a",), 1, 0))

    async def test_the_deletion_of_a_prefix_goes_on_while_it_gets_further(self) -> None:
        self.deletions = ["7", "5", 1, "4", "0"]
        self.assertEqual(await self.t.cache.delete_prefix("a"), 13)
        with self.assertRaisesRegex(errors.DeadlineExceeded, "after 4 deleted keys"):
            await self.t.cache.delete_prefix("a")
        self.deletions = ["1"] * 200
        with self.assertRaisesRegex(errors.DeadlineExceeded, "after 199 deleted keys"):
            await self.t.cache.delete_prefix("a")

    async def test_copies_end_with_their_connection(self) -> None:
        await self.t.near.get("a")
        self.node.send(pack(wire.PUSH, 0, wire.COPIES_GONE, "malformed"))
        await until(lambda: not self.t.near.stats.copies)
        await self.t.near.get("a")
        self.assertEqual(len({asked.message.copies for asked in self.node.of(wire.GetCopy)}), 2)

    async def test_who_may_not_copy_reads_from_the_node_and_asks_once(self) -> None:
        self.assertEqual([await self.t.near.get("secret") for _ in range(3)], [b"v"] * 3)
        self.assertEqual((len(self.node.of(wire.GetCopy)), len(self.node.of(wire.Get))), (1, 3))

    async def test_a_read_of_several_keys_gets_those_that_a_copy_or_the_batch_has_failed_for(self) -> None:
        keys = ["away", "a", "secret"]
        with patch("trine.near.misses.COUNTED_S", 600):
            for _ in range(4):
                self.assertEqual(await self.t.near.reader.fetch_many(keys), dict.fromkeys(keys, GOT))
        self.assertEqual([list(asked.message.keys) for asked in self.node.of(wire.MultiGet)], [keys] * 3 + [["secret"]])
        self.assertEqual(([asked.message.key for asked in self.node.of(wire.Get)], self.t.near.stats.copies), (["away"] * 3, 2))

    async def test_a_cluster_for_tests_does_not_see_real_copies(self) -> None:
        await self.t.near.get("a")
        own_node(self)
        self.assertIsNone(await self.t.near.get("a"))

    async def test_each_event_loop_keeps_its_connection(self) -> None:
        blocking = trine.sync.Trine(self.t)
        for _ in range(3):
            await self.t.cache.get("a")
            await asyncio.to_thread(blocking.cache.get, "a")
        await asyncio.to_thread(blocking.close)
        self.assertEqual(len(self.node.hellos), 2)


class Functions(OnNodes):
    async def test_one_caller_computes_until_the_result_is_invalidated(self) -> None:
        calls = []

        async def mail(to: str, day: int = 3) -> Mail | None:
            calls.append(to)
            return Mail(to, date(2026, 2, day)) if to else None

        here, there = (t.cached("{" + self.tag + "}{to}:{day}", ttl=60)(mail) for t in (self.t, self.new()))
        found = await asyncio.gather(here("ann"), there("ann", 3), here(to="ann"), there(""), there(""))
        self.assertEqual(found, [Mail("ann", date(2026, 2, 3))] * 3 + [None] * 2)
        await there("ann")
        await here.invalidate("ann")
        await there("ann")
        self.assertEqual((sorted(calls), here.key("ann")), (["", "ann", "ann"], f"{self.tag}ann:3"))
        with self.assertRaisesRegex(ValueError, "names {user}"):
            self.t.cached("{user}")(mail)

    async def test_what_was_computed_before_an_invalidation_is_not_stored(self) -> None:
        rows = ["old"]

        @self.t.cached("{key}")
        async def row(key: str) -> str:
            read, rows[0] = rows[0], "new"
            await row.invalidate(key)
            return read

        await self.t.cache.delete(self.tag)  # so that the node owns the key
        self.assertEqual([await row(self.tag), await row(self.tag)], ["old", "new"])

    async def test_an_exception_lets_the_next_caller_compute(self) -> None:
        divisors = [1, 0, 0]

        @self.t.cached("{key}", lease=300)
        async def divide(key: str) -> int:
            return 1 // divisors.pop()

        found = await asyncio.wait_for(asyncio.gather(*(divide(self.tag) for _ in range(4)), return_exceptions=True), 20)
        self.assertCountEqual(map(type, found), [ZeroDivisionError, ZeroDivisionError, int, int])

    async def copied(self) -> None:
        hits = self.t.near.stats.hits
        while self.t.near.stats.hits == hits:
            await self.t.near.get(self.tag)

    async def test_no_read_is_older_than_an_answered_write(self) -> None:
        written = 0

        async def read() -> None:
            while written < 30:
                least = written
                self.assertGreaterEqual(int(await self.t.near.get(self.tag) or 0), least)

        async def write() -> None:
            nonlocal written
            async with trine.connect(ADDRESSES.split(",")[::-1]) as elsewhere:
                while written < 30:
                    await self.copied()
                    written = await (elsewhere if written % 3 else self.t).cache.add(self.tag)

        await asyncio.wait_for(asyncio.gather(read(), read(), write()), 60)

    async def test_a_blocked_event_loop_does_not_read_its_old_copy(self) -> None:
        with trine.sync.connect(ADDRESSES) as writer:
            writer.cache.set(self.tag, "old")
            await asyncio.wait_for(self.copied(), 20)
            writer.cache.set(self.tag, "new")  # This loop does not see the notice meanwhile.
            self.assertEqual(await self.t.near.get(self.tag), b"new")
