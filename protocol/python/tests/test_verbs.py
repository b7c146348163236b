"""Unique jobs, one job by its id or key, snoozes, limits and joins."""

from __future__ import annotations

import asyncio
import logging
import pickle
import threading
import time
import unittest
from dataclasses import dataclass
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine.jobs import batches, joins
from trine.jobs.limits import Limits
from trine.jobs.record import RESULT
from trine.worker import Worker

from .clock import ManualClock
from .cluster import OnNodes, intercepted, taken, until
from .node import Asked, Node

HOUR = 3600


@dataclass
class Sum:
    value: int


class WithWorker(OnNodes):
    @property
    def queue(self) -> trine.Queue:
        return self.t.queue(f"{self.tag}a")

    def work(self, t: trine.Trine | None = None, clock: ManualClock | None = None, **settings: Any) -> Worker:
        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)
        make_worker = clock.worker if clock else Worker
        worker = make_worker(t or self.t, grace=0, **settings)
        running = asyncio.create_task(worker.run())
        self.addAsyncCleanup((t or self.t).close)
        self.addAsyncCleanup(asyncio.wait_for, running, 30)
        self.addCleanup(worker.stop)
        return worker

    @staticmethod
    async def outcomes(worker: Worker, count: int) -> dict[str, int]:
        def counted() -> dict[str, int]:
            return {name.split('"')[3]: int(value) for name, value in worker.metrics.samples.items() if value and name.startswith("jobs_total")}

        await until(lambda: sum(counted().values()) >= count)
        return counted()


class Verbs(WithWorker):
    async def test_sends_with_again_give_one_more_run_after_the_holder(self) -> None:
        queue = self.queue
        await queue.declare(partitions=2)
        first, early = [await queue.send(body, unique="k", again=True) for body in "ab"]
        self.assertEqual((early.duplicate, early.id), (True, first.id))
        job = await taken(queue)
        second, third = await queue.send_many(["c", "d"], unique="k", again=True, headers={"h": "v"})
        self.assertEqual((second.duplicate, third.duplicate, third.id), (False, True, second.id))
        with self.assertRaises(errors.UniqueHeld):
            await queue.run_now(second)
        await job.nack(delay=0)
        job = await taken(queue)
        self.assertEqual((job.body, (await queue.state(second)).state), (b"a", "Delayed"))
        await job.reject("it fails")
        job = await taken(queue)
        self.assertEqual((job.body, job.headers["h"]), (b"c", "v"))
        await job.ack()
        self.assertIsNone(await queue.get(wait=0))
        with self.assertRaisesRegex(ValueError, "add `unique`"):
            await queue.send("", again=True)
        with self.assertRaisesRegex(errors.InvalidArgument, "leave again out"):
            await queue.join("", [], unique="k", again=True)

    async def test_a_task_runs_again_with_the_last_edit_of_its_run(self) -> None:
        seen: list[str] = []

        @self.t.task(queue=self.queue.name, unique="page:{page}", replace=True, again=True)
        async def index(page: int, text: str) -> None:
            for edit in "bcd" if text == "a" else "":
                await index.send(page, edit)
            await asyncio.sleep(0)
            seen.append(text)

        await index.send(1, "a")
        await self.outcomes(self.work(), 2)
        self.assertEqual((seen, (await index.state(index.unique_key(1, ""))).state), (["a", "d"], "Gone"))

    async def test_a_burst_goes_at_once_for_each_tenant(self) -> None:
        queue = self.queue
        await queue.declare(rate="1/h", burst=3, limit_by="tenant")
        for tenant in "xy":
            await queue.send_many([tenant] * 5, tenant=tenant)
        self.assertEqual(sorted([(await taken(queue)).body for _ in range(6)]), [b"x"] * 3 + [b"y"] * 3)
        self.assertIsNone(await queue.get(wait=0))

    async def test_a_back_off_lasts_for_days(self) -> None:
        queue, day = self.queue, 24 * HOUR
        await queue.declare(back_off=30 * day)
        for options, delay, days in ({}, None, 30), ({"back_off": 20 * day}, None, 20), ({}, 45 * day, 45):
            sent = await queue.send("m", **options)  # type: ignore[arg-type]
            await (await taken(queue)).nack(delay=delay)
            message = (await self.t.call(wire.ShowJob(queue.name, {"Id": sent.id}))).message
            self.assertEqual(message and round(message.due_in_ms / 1000 / day), days)
        with self.assertRaisesRegex(errors.InvalidArgument, "3888000000"):
            await queue.send("m", back_off=46 * day)

    async def test_a_unique_key_is_held_until_its_job_is_done(self) -> None:
        queue = self.queue
        first, second = [await queue.send(body, unique="k") for body in "ab"]
        job = await taken(queue)
        third = await queue.send("c", unique="k")
        self.assertEqual([(sent.id, sent.duplicate, sent.running) for sent in (second, third)], [(first.id, True, False), (first.id, True, True)])
        await job.ack()
        self.assertFalse((await queue.send("d", unique="k")).duplicate)
        with self.assertRaisesRegex(ValueError, "add `unique`"):
            await queue.send("e", replace=True)

    async def test_a_change_during_a_run_can_be_sent_behind_it(self) -> None:
        async def change(text: str) -> None:
            await self.queue.send(text, unique="page", replace=True)

        await change("a")
        for running, burst in [("a", "bc"), ("c", "de"), ("e", "")]:
            job = await taken(self.queue)
            self.assertEqual(job.body, running.encode())
            for text in burst:
                await change(text)
            self.assertIsNone(await self.queue.get(wait=0))
            await job.ack()
        self.assertIsNone(await self.queue.get(wait=0))

    async def test_a_debounced_job_has_the_last_arguments_and_a_latest_time(self) -> None:
        @self.t.task(queue=self.queue.name, unique="index:{page}:{site}", replace=True, delay=HOUR, keep=60)
        async def index(page: int, text: str, site: str = "a:b") -> str:
            return text

        first, other = await index.send(7, "old"), await index.send(page=8, text="other")
        second = await index.options(latest=0.001).send(7, "new")
        self.assertEqual((second.replaced, other.replaced, index.unique_key(7, "")), (first.id, 0, "index:7:%(str=a%3Ab)"))
        self.work()
        with self.assertRaises(trine.Replaced) as raised:
            await index.result(first)
        self.assertEqual(await index.result(pickle.loads(pickle.dumps(raised.exception)).by), "new")
        self.assertEqual((await index.state(index.unique_key(8, ""))).state, "Delayed")
        self.assertFalse((await index.options(unique="").send(8, "beside")).replaced)
        self.assertEqual(len(index.unique_key(1, "", "x" * 999)), wire.UNIQUE_KEY_BYTES_MAX)
        with self.assertRaisesRegex(ValueError, "parameters are"):
            self.t.task(unique="{nobody}", name="wrong")(index.function)

    async def test_the_state_follows_a_job_through_its_life(self) -> None:
        queue, seen = self.queue, []
        sent = await queue.send("x", unique="k", delay=HOUR, keep=60)

        async def check(which: Any) -> None:
            status = await queue.state(which)
            seen.append((status.state, status.attempt, status.consumer, status.progress, status.reason))

        await check(sent)
        self.assertTrue(await queue.run_now("k"))
        await check(sent.id)
        (job,) = await queue.get_many(1, wait=30, consumer="ann")
        await job.save({"page": 7})
        await check("k")
        await job.reject("no ink")
        await check(sent)
        await queue.run_now(sent)
        await (await taken(queue)).ack(result=1)
        await check(sent)
        await check("k")
        page = {"page": 7}
        self.assertEqual(seen[:3], [("Delayed", 0, "", None, ""), ("Waiting", 0, "", None, ""), ("Running", 1, "ann", page, "")])
        self.assertEqual([(one[0], *one[3:]) for one in seen[3:]], [("Dead", page, "no ink"), ("Done", None, ""), ("Gone", None, "")])
        self.assertEqual((await queue.cancel(sent), await queue.run_now("k")), (False, False))

    async def test_a_result_tells_each_end_apart_and_is_still_a_timeout(self) -> None:
        queue = self.queue
        ends: list[tuple[Any, type[Exception]]] = [
            (queue.cancel, trine.Cancelled),
            (lambda _: queue.purge(), trine.NoResult),
            (lambda _: queue.send("y", unique="k", replace=True, delay=HOUR), trine.Replaced),
        ]
        for end, error in ends:
            sent = await queue.send("x", unique="k", keep=60)
            with self.assertRaises(TimeoutError) as early:
                await queue.result(sent, timeout=0.01)
            waiting = asyncio.create_task(queue.result(sent, timeout=None))
            await end(sent)
            with self.assertRaises(TimeoutError) as raised:
                await waiting
            self.assertEqual((type(early.exception), type(raised.exception)), (TimeoutError, error))
        for unknown in (2**62, "no such key"):
            with self.assertRaises(trine.UnknownJob):
                await queue.result(unknown, timeout=None)

    async def test_a_unique_job_is_found_in_any_partition(self) -> None:
        queue = self.queue
        await queue.declare(partitions=3)
        for number in range(6):
            options: trine.JobOptions = {"unique": f"u{number}", "key": "order" if number % 2 else ""}
            sent = await queue.send("x", **options)
            again, status = await self.queue.send("x", **options), await self.queue.state(f"u{number}")
            self.assertEqual([(one.queue, one.id) for one in (again, status)], [(sent.queue, sent.id)] * 2)
            self.assertTrue(await self.queue.cancel(f"u{number}"))
        with self.assertRaisesRegex(ValueError, "an id names no message"):
            await self.queue.cancel(sent.id)

    async def test_the_body_of_a_cancelled_job_is_cancelled_long_before_its_renewal(self) -> None:
        sent = await self.queue.send("x")
        job = await taken(self.queue, visibility=HOUR)
        with self.assertRaisesRegex(trine.Lost, "cancelled"):
            async with job:
                await self.new().queue(job.queue).cancel(sent)
                await asyncio.sleep(30)
        self.assertTrue(job.is_cancelled)
        with self.assertRaises(trine.StaleReceipt) as raised:
            await self.t.cache.set(f"{self.tag}k", 1, if_delivery=job)
        self.assertEqual(raised.exception.hint, "cancelled")

    async def test_a_worker_counts_a_cancelled_job_however_it_learns_of_that(self) -> None:
        await self.queue.declare(visibility_ms=1000 * HOUR)
        ended, go_on = list[str](), threading.Event()
        self.addCleanup(go_on.set)

        @self.t.task(queue=self.queue.name, name="task")
        async def task(job: trine.Job, then: str) -> None:
            await task.cancel(job.id)
            try:
                if then == "wait":
                    await asyncio.sleep(HOUR)
                elif then == "save":
                    await job.save(1)
                elif then != "return":
                    raise trine.Snooze(1) if then == "snooze" else OSError()
            finally:
                ended.append(then)

        @self.t.task(queue=self.queue.name, name="task ")
        def synchronous(job: trine.sync.Job) -> None:
            ended.append("begun")
            while not go_on.wait(0.01):
                job.check()

        await task.send_many([("wait",), ("save",), ("return",), ("snooze",), ("fail",)])
        sent, worker = await synchronous.send(), self.work()
        await self.outcomes(worker, 5)
        self.assertEqual((await self.outcomes(worker, 5), len(ended)), ({"cancelled": 5}, 6))
        await synchronous.cancel(sent)
        await until(lambda: worker.metrics.samples['jobs_total{task="task ",outcome="cancelled"}'])

    async def test_a_snooze_uses_up_no_attempt(self) -> None:
        attempts: list[int] = []

        @self.t.task(queue=self.queue.name, max_deliveries=1, keep=60)
        async def task(job: trine.Job) -> int:
            attempts.append(job.attempt)
            if len(attempts) == 1:
                await job.snooze(0.01)
            elif len(attempts) < 4:
                raise trine.Snooze(0.01)
            return len(attempts)

        worker = self.work()
        self.assertEqual(await task.result(await task.send()), 4)
        self.assertEqual((attempts, await self.outcomes(worker, 4)), ([1] * 4, {"snoozed": 3, "done": 1}))

    async def test_a_hold_stops_one_tenant_and_no_other(self) -> None:
        queue = self.queue
        await queue.declare(limit_by="tenant")
        for tenant in ("ann", "ann"):
            await queue.send(tenant, tenant=tenant)
        async with await taken(queue):
            raise trine.Snooze(HOUR, hold=True)
        await queue.send("bob", tenant="bob")
        self.assertEqual([job.text for job in await queue.get_many(9)], ["bob"])
        self.assertIn("tenant 'ann' is held", await queue.explain())
        self.assertGreater(await queue.hold(1, tenant="ann"), HOUR / 2)
        self.assertEqual(await queue.hold(0, tenant="ann"), 0)
        self.assertEqual([job.text for job in await queue.get_many(9, wait=30)], ["ann"])

    async def test_limits_hold_for_all_consumers(self) -> None:
        queue = self.queue
        await queue.declare(in_flight_max=2)
        await queue.send_many(range(9))
        jobs = [*await queue.get_many(9), *await self.new().queue(queue.name).get_many(9)]
        self.assertEqual(len(jobs), 2)
        self.assertIn("maximum is 2", await queue.explain())
        begun = time.monotonic()
        await queue.amend(in_flight_max=0, rate="5/s")
        for _ in range(6):
            await taken(queue)
        self.assertGreater(time.monotonic() - begun, 0.95)

    async def test_an_amendment_keeps_the_other_settings(self) -> None:
        queue = self.queue
        await queue.declare(max_deliveries=3, weights={"ann": 2}, rate="100/5m", dead_ms_max=9000)
        await asyncio.gather(queue.amend(back_off=2, weight={"bob": 3}), queue.amend(visibility_ms=5000))
        _, policy, limits = await queue.amend(overflow="DropOldest")
        self.assertEqual((policy.max_deliveries, policy.back_off, policy.visibility_ms), (3, {"Fixed": (2000,)}, 5000))
        self.assertEqual((dict(policy.weights), limits.rate, limits.dead_ms_max), ({"ann": 2, "bob": 3}, (100, 300_000), 9000))
        await queue.declare()
        self.assertEqual((await queue.amend(rate=None)).limits, wire.QueueLimits(dead_ms_max=9000))
        wrong: list[dict[str, Any]] = [{"rate": "0/s"}, {"rate": 10}, {"rate": "10 a second"}, {"limit_by": "host"}, {"partitions": 2}]
        for settings in wrong:
            with self.assertRaises((ValueError, TypeError)):
                await queue.amend(**settings)
        with self.assertRaisesRegex(TypeError, "a limit belongs to a queue"):
            self.t.task(rate="10/s")(print)  # type: ignore[call-arg]

    async def test_a_rate_is_spelt_as_on_the_command_line_and_a_duration_is_no_text(self) -> None:
        for rate, per_ms in [("3/second", 1000), ("3/minute", 60_000), ("3/hour", 3_600_000), ("3/day", 86_400_000)]:
            self.assertEqual((await self.queue.amend(rate=rate)).limits.rate, (3, per_ms))
        text: Any = "5m"
        with self.assertRaisesRegex(TypeError, "seconds or a timedelta, not '5m'"):
            await self.t.schedules.put("often", self.queue.prepare("a"), every=text)

    async def test_a_counter_keeps_the_time_to_live_that_it_got_first(self) -> None:
        cache, long, short = self.t.cache, f"{self.tag}long", f"{self.tag}short"
        self.assertEqual([await cache.add(long, ttl=HOUR), await cache.add(long, 2, ttl=0.001)], [1, 3])
        self.assertEqual([await cache.add(short), await cache.add(short, ttl=0.05)], [1, 2])
        while await cache.get(short):
            await asyncio.sleep(0.02)
        self.assertEqual(await cache.get(long), b"3")

    async def test_dead_messages_stay_for_their_time(self) -> None:
        queue = self.queue
        await queue.amend(dead_ms_max=1)
        sent = await queue.send("x", keep=60)
        await (await taken(queue)).reject()
        while (await queue.state(sent)).state != "Removed":
            await asyncio.sleep(0.02)
        self.assertEqual(await queue.peek("Dead"), [])

    async def test_new_partitions_inherit_the_limits_and_a_deletion_leaves_nothing(self) -> None:
        queue = self.queue
        await queue.declare(rate="1/h")
        with self.assertRaisesRegex(errors.InvalidArgument, "by key"):
            await queue.declare(partitions=2)
        await queue.declare(partitions=3, limit_by="key")
        for partitions in (2, 4):
            await queue.declare(partitions=partitions)
        await queue.amend(in_flight_max=5)
        for number in range(4):
            self.assertEqual((await self.t.call(wire.ShowQueue(f"{queue.name}#{number}"))).limits, ((1, 1000 * HOUR), 5, "Key", 0, 0))
        await queue.hold(HOUR, key="held")
        await queue.send("x", key="held")
        await queue.send_many(range(4), key="k")
        await queue.send("x", dedup_id="d", delay=HOUR)
        self.assertEqual((len(await queue.get_many(9)), await queue.delete()), (1, 6))
        self.assertEqual((await self.t.call(wire.ShowQueue(queue.name)))[1::2], (None, None))
        self.assertFalse((await queue.send("again", key="held", dedup_id="d")).duplicate)
        self.assertEqual((await taken(queue)).text, "again")

    async def test_a_follow_up_reads_the_results_in_order_however_short_their_keep(self) -> None:
        @self.t.task(queue=f"{self.tag}parts", keep=0.001)
        async def square(number: int) -> Sum:
            return Sum(number * number)

        members: list[trine.Member] = []

        @self.t.task(queue=self.queue.name, keep=60)
        async def total(job: trine.Job, title: str) -> str:
            members.extend(await job.members())
            return f"{title}: {[part.value for part in await square.results(job)]}"

        calls = [square.options(delay=0.2).prepare(1), square.prepare(2), square.options(priority=9).prepare(number=3)]
        sent = await total.after(calls).send("squares")
        self.assertEqual((await total.state(sent)).join, (3, 3, 3, 0, 0))
        worker = self.work()
        self.assertEqual(await total.result(sent), "squares: [1, 4, 9]")
        self.assertEqual(await total.result(await total.after([]).send("none")), "none: []")
        await until(lambda: not worker.pool.held)
        await self.t.caller.settle()
        with self.assertRaises(trine.NoResult):
            await square.result(members[0])

    async def test_the_results_of_a_join_are_read_and_deleted_in_batches(self) -> None:
        # Two of the large results fill an answer.
        results = [*(letter * 900_000 for letter in "abc"), *"defgh"]
        await self.queue.join("after", [self.queue.prepare(number) for number in range(len(results))])
        for result in results:
            await (await taken(self.queue)).ack(result=result)
        job = await taken(self.queue)
        with mock.patch.object(wire, "MULTI_MAX", 4), intercepted(self.t, wire.Get, wire.MultiGet, wire.Delete, wire.WriteKeys) as requests:
            self.assertTrue(await job.results() == results)
            await job.ack()
            await self.t.caller.settle()
        self.assertEqual([type(made.args[0]) for made in requests.call_args_list], [wire.MultiGet] * 3 + [wire.WriteKeys] * 2)
        self.assertEqual([key async for key in self.t.cache.keys(self.tag)], [])

    async def test_dead_and_cancelled_members_count_as_declared(self) -> None:
        async def play(**rule: Any) -> trine.Sent:
            await self.queue.delete()
            sent = await self.queue.join("after", [self.queue.prepare(number) for number in range(3)], **rule)
            done, dead, cancelled = await self.queue.get_many(3)
            await done.ack(result="one")
            await dead.reject("no ink")
            await self.queue.cancel(cancelled.id)
            return sent

        for rule, why in (({"on_cancelled": "count"}, "is dead"), ({"on_dead": "count"}, "was cancelled")):
            with self.assertRaisesRegex(trine.Dead, why):
                await self.queue.result(await play(**rule))
        await play(on_dead="count", on_cancelled="count")
        job = await taken(self.queue)
        self.assertEqual(([member.state for member in await job.members()], await job.results()), (["Done", "Dead", "Cancelled"], ["one"]))
        await play(on_dead="wait", on_cancelled="count")
        await self.queue.redrive()
        await (await taken(self.queue)).ack()
        with self.assertRaisesRegex(trine.NoResult, "needs `keep`"):
            await (await taken(self.queue)).results()

    async def test_a_sender_that_dies_half_way_starts_over(self) -> None:
        queue = self.queue
        await queue.declare(partitions=2)
        members = [queue.prepare(number) for number in range(3)]

        async def dying(partitions: Any, messages: Any) -> None:
            await batches.send_many(partitions, messages[::2])
            raise OSError

        with mock.patch.object(joins, "send_many", dying), self.assertRaises(OSError):
            await queue.join("after", members, unique="run 7")
        self.assertTrue((await self.queue.join("after", members, unique="run 7")).duplicate)
        seen = []
        for _ in range(4):
            async with await taken(queue) as job:
                seen.append(job.text)
        self.assertEqual((seen, await queue.get()), (["0", "2", "1", "after"], None))

    async def test_a_join_whose_members_are_not_stored_fails(self) -> None:
        async def late(partitions: Any, messages: Any) -> None:
            await self.queue.cancel("run 7")
            await batches.send_many(partitions, messages)

        with mock.patch.object(joins, "send_many", late), self.assertRaisesRegex(errors.NoSuchJob, "not all members are stored"):
            await self.queue.join("after", [self.queue.prepare(1)], unique="run 7")

    async def test_no_claim_of_a_body_makes_its_retries_endless(self) -> None:
        @self.t.task(queue=self.queue.name, name="task", max_deliveries=2, back_off=0)
        async def task() -> None:
            raise OSError

        attempts = {0: 2, -1: 2, 2**70: 2, 3: 2, 10**9: 2}
        await self.queue.send_many({"task": "task", "args": [], "kwargs": {}, "sent_with_max_deliveries": claim} for claim in attempts)
        await task.options(max_deliveries=5).send()
        await self.outcomes(self.work(), sum(attempts.values()) + 5)
        dead = (await self.t.call(wire.Peek(self.queue.name, "Dead", count_max=9))).messages
        self.assertEqual([message.deliveries for message in dead], [*attempts.values(), 5])
        self.assertEqual(dead[-1].dead and dead[-1].dead.reason, "MaxDeliveries")

    async def test_a_wrong_join_sends_nothing_and_says_what_would_be_right(self) -> None:
        with self.assertRaisesRegex(errors.NotColocated, f"name the members' queue '\\{self.tag[:-1]}\\}}parts'"):
            await self.queue.join("after", [self.t.queue("{other}parts").prepare(1)])
        with self.assertRaisesRegex(ValueError, "no unique key"):
            await self.queue.join("after", [self.queue.prepare(1, unique="k")])
        with self.assertRaisesRegex(TypeError, "prepare"):
            await self.queue.join("after", [1])  # type: ignore[list-item]
        self.assertEqual(await self.queue.delete(), 0)

    async def test_all_of_it_works_without_await(self) -> None:
        s = trine.sync.Trine(self.new())

        @s.task(queue=self.queue.name, keep=60)
        def part(number: int) -> int:
            return number

        @s.task(queue=self.queue.name, keep=60, unique="total")
        def total(job: trine.sync.Job) -> int:
            return sum(part.results(job))

        def program() -> int:
            queue = s.queue(f"{self.tag}b")
            queue.send("x", unique="k")
            job = queue.get(wait=30)
            assert job
            with job:
                raise trine.Snooze(HOUR)
            self.assertEqual((queue.state("k").state, queue.cancel("k")), ("Delayed", True))
            with s:
                return total.result(total.after(part.prepare(number) for number in range(4)).send())

        self.work(s._it)
        self.assertEqual(await asyncio.to_thread(program), 6)

    async def test_a_worker_gives_a_message_without_limits_a_back_off_of_days(self) -> None:
        sent, limits = await self.queue.send("m"), Limits.of({"back_off": 48 * HOUR})
        self.assertEqual(await limits.after(self.t.caller, self.queue.name, sent.id, 1), (False, 48_000 * HOUR))

    async def test_an_edit_with_again_follows_a_job_that_sleeps(self) -> None:
        seen: list[str] = []

        @self.t.task(queue=self.queue.name, unique="page", replace=True, again=True)
        async def index(job: trine.Job, text: str) -> None:
            if text == "a":
                await job.sleep("pause", HOUR)
            seen.append(text)

        first, worker = await index.send("a"), self.work()
        await self.outcomes(worker, 1)
        second, third = await index.send("b"), await index.send("c")
        self.assertEqual((third.replaced, (await index.state(third)).state), (second.id, "Delayed"))
        await index.run_now(first)
        await until(lambda: len(seen) == 2)
        self.assertEqual(seen, ["a", "c"])


class WithRefusals(unittest.IsolatedAsyncioTestCase):
    """A client that may not ask for the state of a job."""

    async def connect(self, refuse: Any) -> tuple[Node, trine.Queue]:
        gets = [wire.Got(None, wire.Version(0, 0), "I", "MainMemory"), wire.Got(b"7", wire.Version(1, 0), "E", "LocalCache", RESULT)]

        def answer(asked: Asked) -> object:
            if error := refuse(asked.message):
                raise error
            if isinstance(asked.message, wire.ShowJob):
                return wire.JobShown(41, "Done", "", None, "", 0, None)
            if isinstance(asked.message, wire.Get):
                return gets.pop(0) if len(gets) > 1 and refuse(wire.ShowJob("a", {"Id": 41}, 0, True)) else gets[-1]
            return wire.Enqueued(41)

        node = await Node(answer).start()
        self.addAsyncCleanup(node.stop)
        t = trine.connect(node.address)
        self.addAsyncCleanup(t.close)
        return node, t.queue("a")

    async def test_a_result_needs_no_new_permission_and_asks_once_for_one_that_it_lacks(self) -> None:
        for may_take, asked in ((True, 4), (False, 2)):

            def refuse(message: object, may_take: bool = may_take) -> object:
                return isinstance(message, wire.ShowJob) and not (may_take and message.as_consumer) and errors.Forbidden("no")

            node, queue = await self.connect(refuse)
            self.assertEqual(([await queue.result(41) for _ in range(3)], len(node.of(wire.ShowJob))), ([7] * 3, asked))
