"""Queues, locks, elections and the cache."""

from __future__ import annotations

import asyncio
import time
import unittest
from datetime import datetime, timedelta, timezone

import trine
from trine import errors, wire
from trine._cache.parts import BYTES_MAX
from trine.placement import Ring

from .cluster import REDIS_SERVER, OnNodes, eventually


class Queues(OnNodes):
    def setUp(self) -> None:
        self.maxDiff = None

    async def test_a_message_is_taken_once_and_acknowledged(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        self.assertIsNone(await queue.get())
        sent = await queue.send("hällo")
        job = await queue.get()
        assert job
        self.assertEqual((job.id, job.text, job.attempt, job.is_lost), (sent.id, "hällo", 1, False))
        self.assertIsNone(await queue.get())
        await job.ack()
        with self.assertRaises(errors.NotInFlight):
            await job.ack()

    async def test_a_job_is_hidden_as_long_as_its_queue_says(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        await queue.send("x")
        await queue.declare(visibility_ms=300_000)
        for visibility, least, most in ((None, 200, 300), (60, 30, 60), (0, 200, 300)):
            job = await self.new().queue(queue.name).get(visibility=visibility)
            assert job
            self.assertTrue(least < job.claim.hold.remaining_s < most, (visibility, job.claim.hold.remaining_s))
            await job.nack(delay=0)

    async def test_what_is_no_text_is_json(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        for body in ({"to": "änn", "n": [1, None]}, 7, [True]):
            await queue.send(body)
            async for job in queue:
                self.assertEqual(job.json(), body)
                await job.ack()
                break

    async def test_a_failed_job_comes_again_with_its_reason(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        await queue.send("x")
        job = await queue.get(wait=20)
        assert job
        with self.assertRaises(ZeroDivisionError):
            async with job:
                _ = 1 / 0
        again = await queue.get(wait=20)
        assert again
        self.assertEqual((again.id, again.attempt), (job.id, 2))
        self.assertGreater(again.token, job.token)
        with self.assertRaises(errors.StaleReceipt):
            await job.ack()
        async with again:
            pass
        self.assertEqual(await queue.size(), 0)

    async def test_a_rejected_job_is_dead(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        await queue.send("x")
        job = await queue.get()
        assert job
        await job.reject("no customer " * 100)
        (dead,) = (await self.t.call(wire.Peek(queue.name, "Dead"))).messages
        assert dead.dead
        self.assertEqual(dead.dead.reason, "Rejected")

    async def test_priorities_keys_and_delays(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        await queue.send("low")
        await queue.send("high", priority=9)
        await queue.send("k1", key="k")
        await queue.send("k2", key="k")
        await queue.send("later", delay=timedelta(hours=1))
        await queue.send("tomorrow", at=datetime.now(timezone.utc) + timedelta(days=1))
        jobs = await queue.get_many(10)
        self.assertEqual([job.text for job in jobs], ["high", "low", "k1"])
        await jobs[2].ack()
        (job,) = await queue.get_many(10)
        self.assertEqual((job.text, job.attributes.key), ("k2", "k"))

    async def test_a_failed_job_holds_up_its_key_and_a_scheduled_one_does_not(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        await queue.send("scheduled", key="k", delay=600)
        await queue.send("first", key="k", back_off=600)
        await queue.send("second", key="k")
        (job,) = await queue.get_many(9)
        self.assertEqual(job.text, "first")
        await job.nack()
        self.assertEqual(await queue.get_many(9), [])

    async def test_an_atomic_batch_is_whole_and_the_next_jobs_come_with_an_acknowledgement(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        await queue.declare(messages_max=3)
        with self.assertRaises(trine.errors.TooLarge):
            await queue.send_many(list("abcd"), atomic=True)
        sent = await queue.send_many(list("abc"), atomic=True, key="k", headers={"a": "b"})
        (first,) = await queue.get_many(9)
        with self.assertRaises(trine.errors.NotInFlight):
            await queue.ack_many([first, first], atomic=True)
        (second,) = await queue.ack_and_get([first], 9)
        (third,) = await queue.ack_and_get([first, second], 9)
        jobs = [(job.id, job.text, job.headers) for job in (first, second, third)]
        self.assertEqual(jobs, [(one.id, text, {"a": "b"}) for one, text in zip(sent, "abc")])
        self.assertEqual(await queue.ack_many([third], atomic=True), [])

    async def test_many_messages_are_divided_among_commands_and_keep_their_own_answers(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        bodies = [b"x" * (wire.ENQUEUE_BATCH_BYTES_MAX // 2 + 1)] * 2 + [str(number).encode() for number in range(300)]
        sent = await queue.send_many(bodies)
        jobs = await queue.get_many(256) + await queue.get_many(256)
        self.assertTrue([(job.id, job.body) for job in jobs] == [(one.id, body) for one, body in zip(sent, bodies)])
        first, second = await queue.send_many(list("ab"), unique="u")
        self.assertEqual((first.duplicate, second.duplicate, second.id), (False, True, first.id))

    async def test_nothing_is_sent_of_one_body_in_place_of_many_or_if_one_is_too_large(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        for body in ("order", b"order", bytearray(b"order"), {"order": 17}):
            with self.assertRaisesRegex(TypeError, "use `send`"):
                await queue.send_many(body)
        with self.assertRaisesRegex(errors.TooLarge, "message 300: body has 1048577 bytes"):
            await queue.send_many([b"x"] * 300 + [bytes(wire.VALUE_BYTES_MAX + 1)])
        self.assertEqual(await queue.size(), 0)

    async def test_several_jobs_are_acknowledged_at_once(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        for number in range(4):
            await queue.send(str(number))
        jobs = await queue.get_many(9)
        await jobs[1].ack()
        self.assertEqual(await queue.ack_many([*jobs, jobs[0]]), [jobs[1]])
        self.assertEqual(await queue.size(), 0)

    async def test_a_duplicate_is_told(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        first = await queue.send("x", dedup_id="7")
        self.assertEqual((await queue.send("x", dedup_id="7"))[:2], (first.id, True))

    async def test_a_wait_ends_with_a_message(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        waiting = asyncio.create_task(queue.get(wait=20))
        await eventually(lambda: self.has_waiter(queue.name))
        await self.new().queue(queue.name).send("now")
        job = await asyncio.wait_for(waiting, 20)
        assert job
        await job.ack()

    async def test_a_message_for_a_cancelled_wait_is_given_back(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        waiting = asyncio.create_task(queue.get(wait=20))
        await eventually(lambda: self.has_waiter(queue.name))
        waiting.cancel()
        await queue.send("x")
        job = await queue.get(wait=20)
        assert job
        await job.ack()

    async def test_partitions_are_found(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        self.assertTrue(await queue.declare(partitions=3))
        other = self.new().queue(queue.name)
        for number in range(12):
            await other.send(str(number), key=str(number % 6))
        self.assertEqual(await self.new().queue(queue.name).size(), 12)
        got: dict[str, list[int]] = {}
        consumer = self.new().queue(queue.name)
        for _ in range(12):
            job = await consumer.get(wait=20)
            assert job
            got.setdefault(job.attributes.key, []).append(int(job.text))
            await job.ack()
        self.assertEqual(got, {str(key): [key, key + 6] for key in range(6)})
        self.assertEqual(await consumer.get_many(5, wait=0.1), [])

    async def test_a_hand_off_is_one_step(self) -> None:
        first, second = self.t.queue(f"{self.tag}paid"), self.t.queue(f"{self.tag}ship")
        await first.send("7")
        job = await first.get()
        assert job
        async with self.t.lock(f"{self.tag}lock") as lock:
            await job.hand_off(second.name, "8", release=lock, priority=3)
            with self.assertRaises(trine.Lost):
                lock.check()
        with self.assertRaises(errors.NotInFlight):
            await job.hand_off(second.name, "9")
        following = await second.get()
        assert following
        self.assertEqual((following.text, following.attributes.priority), ("8", 3))
        # Without a common tag, names are in the same group only by chance.
        ring = Ring(3)
        elsewhere = next(name for name in map(str, range(99)) if ring.group("queue", name) != ring.group("queue", self.tag))
        with self.assertRaises(errors.NotColocated):
            await following.hand_off(elsewhere, "9")

    async def test_unknown_options_are_refused(self) -> None:
        with self.assertRaisesRegex(TypeError, "unknown options: prio"):
            await self.t.queue("a").send("x", prio=3)  # type: ignore[call-arg]
        with self.assertRaises(errors.InvalidArgument):
            await self.t.queue(f"{self.tag}a").send("x", priority=32)


class Locks(OnNodes):
    async def test_one_holds_and_the_other_waits(self) -> None:
        name, order = f"{self.tag}l", []

        async def work(number: int) -> int:
            async with self.t.lock(name) as lock:
                order.append(number)
                await asyncio.sleep(0)
                order.append(number)
                return lock.token

        tokens = await asyncio.gather(*(work(number) for number in range(4)))
        self.assertEqual(order[::2], order[1::2])
        self.assertEqual(len(set(tokens)), 4)

    async def test_a_held_lock_is_refused_or_timed_out(self) -> None:
        name = f"{self.tag}l"
        async with self.t.lock(name, holder="ann"):
            with self.assertRaises(trine.LockHeld) as held:
                await self.t.lock(name, wait=0).acquire()
            self.assertEqual(held.exception.hint, "ann")
            begun = time.monotonic()
            with self.assertRaises(trine.LockTimeout):
                await self.t.lock(name, wait=0.2).acquire()
            self.assertGreater(time.monotonic() - begun, 0.15)

    async def test_a_cancelled_wait_leaves_the_line(self) -> None:
        name = f"{self.tag}l"
        async with self.t.lock(name):
            waiting = asyncio.create_task(self.t.lock(name).acquire())
            await eventually(lambda: self.has_waiter(name))
            waiting.cancel()
            with self.assertRaises(asyncio.CancelledError):
                await waiting
        await (await self.t.lock(name, wait=5).acquire()).release()

    async def test_a_task_that_waits_for_itself_is_told(self) -> None:
        lock = self.t.lock(f"{self.tag}l")
        async with lock:
            with self.assertRaises(trine.Deadlock):
                async with lock:
                    self.fail("held twice")

    async def test_the_body_is_cancelled_when_the_lock_is_lost(self) -> None:
        name = f"{self.tag}l"
        with self.assertRaises(trine.Lost):
            async with self.t.lock(name, lease=0.6) as lock:
                await self.t.call(wire.ForceRelease(name))
                await asyncio.wait_for(asyncio.Event().wait(), 5)
        self.assertTrue(lock.is_lost)
        task = asyncio.current_task()
        self.assertFalse(getattr(task, "cancelling", lambda: 0)())
        await asyncio.sleep(0)  # nothing is left that would cancel this

    async def test_a_lock_is_renewed(self) -> None:
        async with self.t.lock(f"{self.tag}l", lease=self.lease_s) as lock:
            await asyncio.sleep(1.2 * self.lease_s)
            lock.check()
            await self.t.queue(f"{self.tag}a").send("x", if_token=lock)

    async def test_a_late_write_is_refused(self) -> None:
        name = f"{self.tag}l"
        async with self.t.lock(name) as first:
            pass
        with self.assertRaises(errors.LockNotHeld):
            await self.t.cache.set(f"{self.tag}k", "late", if_token=first)
        async with self.t.lock(name) as second:
            with self.assertRaises(trine.StaleToken):
                await self.t.queue(f"{self.tag}a").send("late", if_token=first)
            await self.t.cache.set(f"{self.tag}k", "in time", if_token=second)

    async def test_shared_locks_and_permits(self) -> None:
        name = f"{self.tag}l"
        async with self.t.lock(name, shared=True, holder="a"), self.t.lock(name, shared=True, holder="b"):
            with self.assertRaises(trine.LockHeld):
                await self.t.lock(name, wait=0).acquire()
        name = f"{self.tag}s"
        async with self.t.lock(name, permits=(2, 3), holder="a"), self.t.lock(name, permits=(1, 3), holder="b"):
            with self.assertRaises(trine.LockHeld):
                await self.t.lock(name, wait=0, permits=(1, 3)).acquire()

    async def test_what_a_holder_leaves(self) -> None:
        lock = self.t.lock(f"{self.tag}l")
        await (await lock.acquire()).release("page 7")
        held = await lock.acquire()
        self.assertEqual([previous.left for previous in held.previous], [b"page 7"])
        await held.release()

    async def test_an_election_has_one_leader_whom_all_can_see(self) -> None:
        election = self.t.election(f"{self.tag}e")
        self.assertIsNone(await election.leader())
        seen, news = self.new().election(f"{self.tag}e").follow(), []
        news.append(await seen.__anext__())
        async with election.lead("10.0.0.1:80", name="ann") as term:
            leader = await election.leader()
            self.assertEqual(leader, trine.Leader("ann", b"10.0.0.1:80", term.token))
            news.append(await asyncio.wait_for(seen.__anext__(), 20))
        news.append(await asyncio.wait_for(seen.__anext__(), 20))
        self.assertEqual(news, [None, leader, None])
        await seen.aclose()  # type: ignore[attr-defined]


class Cache(OnNodes):
    async def test_values_versions_and_conditions(self) -> None:
        cache, key = self.t.cache, f"{self.tag}k"
        self.assertIsNone(await cache.get(key))
        version = await cache.set(key, "one", only_if="Absent", content_type="text/plain")
        got = await cache.read(key)
        self.assertEqual((got.value, got.version, got.content_type), (b"one", version, "text/plain"))
        with self.assertRaises(trine.ConditionFailed):
            await cache.set(key, "two", only_if="Absent")
        await cache.set(key, {"a": 1}, only_if=version)
        with self.assertRaises(trine.ConditionFailed) as failed:
            await cache.set(key, "three", only_if=version)
        self.assertTrue(failed.exception.hint)
        self.assertEqual(await cache.get(key), b'{"a":1}')
        await cache.delete(key)
        self.assertIsNone(await cache.get(key))

    async def test_numbers_add_up(self) -> None:
        key = f"{self.tag}n"
        sums = await asyncio.gather(*(self.t.cache.add(key, 2) for _ in range(10)))
        self.assertEqual(sorted(sums), list(range(2, 21, 2)))
        self.assertEqual(await self.t.cache.get(key), b"20")
        await self.t.cache.set(key, "x")
        with self.assertRaises(errors.NotANumber):
            await self.t.cache.add(key)

    async def test_many_keys(self) -> None:
        values = {f"{self.tag}{number:03}": str(number) for number in range(300)}
        await self.t.cache.set_many(values)
        self.assertEqual(await self.t.cache.get_many([*values, f"{self.tag}none"]), {key: value.encode() for key, value in values.items()})
        await self.t.cache.set_many(dict.fromkeys(values, "through"), ttl=60)
        self.assertEqual([key async for key in self.t.cache.keys(self.tag)], list(values))
        self.assertEqual(await self.t.cache.delete_prefix(self.tag), 300)

    async def test_a_value_that_is_too_large_stops_no_other_write(self) -> None:
        a, b, c = (f"{self.tag}{name}" for name in "abc")
        with self.assertRaises(errors.TooLarge):
            await self.t.cache.set_many({a: "1", b: bytes(BYTES_MAX + 1), c: "1"})
        self.assertEqual(await self.t.cache.get_many([a, b, c]), {a: b"1", c: b"1"})

    async def test_a_batch_of_keys_is_atomic_if_that_is_asked_for(self) -> None:
        cache, (a, b, c) = self.t.cache, (f"{self.tag}{name}" for name in "abc")
        await cache.set_many({a: "1", b: "1", c: "1"}, atomic=True, evictable=True)
        with self.assertRaises(errors.InvalidArgument if REDIS_SERVER else errors.ConditionFailed):
            await self.t.call(wire.WriteKeys([{"Delete": wire.Delete(a)}, {"Put": wire.Put(b, b"2", "Absent")}], atomic=True))
        with self.assertRaises(errors.NotColocated):
            await cache.delete_many([a, *(f"{self.tag[1:-1]}{number}" for number in range(50))], atomic=True)
        with self.assertRaises(TypeError):
            await cache.delete_many(a)
        await cache.delete_many([b, b], atomic=True)
        self.assertEqual(await cache.get_many([a, b, c]), {a: b"1", c: b"1"})
        await cache.delete_many([a, *(f"{self.tag}{number}" for number in range(300)), c])
        await cache.set_many({}, atomic=True)
        self.assertEqual(await cache.get_many([a, b, c]), {})

    async def test_an_evictable_value_has_conditions_and_is_filled_like_any_other(self) -> None:
        cache, key = self.t.cache, f"{self.tag}k"
        self.assertEqual(await cache.get_or_fill(key, lambda: "filled", evictable=True), b"filled")
        with self.assertRaises(trine.ConditionFailed):
            await cache.set(key, "two", only_if="Absent", evictable=True)
        version = await cache.set(key, "two", only_if=(await cache.read(key)).version, content_type="a/b", evictable=True)
        got = await self.t.near.read(key)
        self.assertEqual((got.value, got.version, got.content_type), (b"two", version, "a/b"))

    async def test_large_values_are_read_and_written_in_parts(self) -> None:
        values: dict[str, object] = {f"{self.tag}{number}": bytes(900_000) for number in range(4)}
        await self.t.cache.set_many(values)
        self.assertEqual(await self.t.cache.get_many(values), values)

    async def test_one_fills_and_the_others_wait(self) -> None:
        calls = 0

        async def fill() -> dict[str, int]:
            nonlocal calls
            calls += 1
            await asyncio.sleep(0.05)
            return {"made": calls}

        clients = [self.t, self.new()]
        key = f"{self.tag}f"
        found = await asyncio.gather(*(clients[number % 2].cache.get_or_fill(key, fill, ttl=60) for number in range(6)))
        self.assertEqual((calls, set(found)), (1, {b'{"made":1}'}))
        self.assertEqual(await self.t.cache.get_or_fill(key, lambda: "not asked"), b'{"made":1}')


if __name__ == "__main__":
    unittest.main()
