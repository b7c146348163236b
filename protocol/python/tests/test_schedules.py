"""Schedules, and the workers that keep those of `t.cron`."""

from __future__ import annotations

import asyncio
import itertools
from datetime import datetime, timezone
from typing import Any
from unittest import mock

import trine
from trine import errors, wire
from trine.schedules import Defined
from trine.worker import Worker, crons

from .clock import ManualClock
from .cluster import taken, until
from .test_verbs import HOUR, WithWorker

# No test runs into an instant of these.
OLD, NEW = "0 0 29 2 *", "1 0 29 2 *"


class WithSchedules(WithWorker):
    def setUp(self) -> None:
        self.events: list[str] = []
        self.clocks: dict[Worker, ManualClock] = {}
        patch = mock.patch.object(crons, "log_event", lambda event, *_, **__: self.events.append(event))
        patch.start()
        self.addCleanup(patch.stop)

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.addAsyncCleanup(self.remove_all)

    async def remove_all(self) -> None:
        async with self.t:
            for line in await self.t.schedules.list(queue_prefix=self.tag):
                await self.t.call(wire.ChangeSchedule(line.queue, line.schedule, "Remove"))

    async def asyncTearDown(self) -> None:
        self.addAsyncCleanup(super().asyncTearDown)

    def program(self, cron: str = OLD, *, queue: str = "a", name: str = "nightly", program: str = "") -> trine.Trine:
        """One version of a program."""
        t = trine.Trine(self.new().caller, self.tag + program)
        t.cron(cron, queue=self.tag + queue, name=self.tag + name)(lambda: None)
        return t

    def unnamed(self, queue: str, *, also_serves: str = "") -> trine.Trine:
        """A program that only its package names, which all of these have in common."""
        t = trine.Trine(self.new().caller)
        t.cron(OLD, queue=self.tag + queue, name=f"{self.tag}nightly")(lambda: None)
        if also_serves:
            t.task(queue=self.tag + also_serves, name="other")(lambda: None)
        return t

    async def queues(self) -> list[str]:
        return [queue for _, queue, *_ in await self.stored()]

    async def start(self, t: trine.Trine, **settings: Any) -> Worker:
        """Returns after the worker's first round."""
        clock = ManualClock()
        worker = self.work(t, clock, **settings)
        self.clocks[worker] = clock
        await clock.waiting(crons.ROUND_S)
        return worker

    async def stop(self, worker: Worker) -> None:
        """Returns once the worker has released the locks of its definitions."""
        del self.clocks[worker]
        worker.stop()
        await until(lambda: all(held.grant.is_released for held in worker._crons._locks.values()))

    async def stored(self) -> list[tuple[str, str, str, bool]]:
        lines = await self.t.schedules.list(queue_prefix=self.tag)
        return [(line.schedule.removeprefix(self.tag), line.queue.removeprefix(self.tag), line.timing.cron, line.paused) for line in lines]

    async def more_rounds(self) -> None:
        """Lets each worker check its schedules until it has also searched the other queues."""
        for _ in range(crons.SEARCH_ROUNDS):
            for clock in self.clocks.values():
                await clock.skip(crons.ROUND_S)
                await clock.waiting(crons.ROUND_S)


class Schedules(WithSchedules):
    def test_a_definition_has_the_lock_that_the_last_release_takes_for_it(self) -> None:
        definition = wire.Schedule(wire.Timing("0 3 * * *"), b"{}", options=wire.EnqueueOptions(max_deliveries=10))
        _, lock = Defined("mail", "nightly", definition, wire.ScheduleWindow()).locks
        self.assertEqual(lock, "{mail}:schedule:d0d79206ae2823eba80c02548493a1c9")

    async def test_a_worker_sees_its_start_end_and_jitter_as_unchanged(self) -> None:
        t = trine.Trine(self.new().caller, self.tag)
        start, end = datetime(2090, 1, 1, tzinfo=timezone.utc), datetime(2099, 1, 1, tzinfo=timezone.utc)
        t.cron(OLD, start=start, end=end, jitter=90, queue=self.queue.name, name=f"{self.tag}s")(lambda: None)
        await self.start(t)
        await self.more_rounds()
        self.assertEqual(self.events.count("schedule put"), 1)
        (line,) = await t.schedules.list(f"{self.tag}s")
        self.assertEqual((line.window, line.runs.ended), ((start.timestamp() * 1000, end.timestamp() * 1000, 90_000), False))

    async def test_a_schedule_ends_and_a_put_without_an_end_lets_it_go_on(self) -> None:
        schedules, name, message, past = self.t.schedules, f"{self.tag}s", self.queue.prepare(""), datetime(2020, 1, 1, tzinfo=timezone.utc)
        self.assertEqual([await schedules.put(name, message, OLD, end=past) for _ in range(2)], [True, False])
        self.assertTrue((await schedules.show(name)).line.runs.ended)
        self.assertTrue(await schedules.put(name, message, OLD))
        line = (await schedules.show(name)).line
        self.assertEqual((line.window, line.runs.ended), (None, False))
        with self.assertRaisesRegex(errors.InvalidArgument, "ends before its start"):
            await schedules.put(name, message, OLD, start=past.replace(year=2021), end=past)
        with self.assertRaisesRegex(ValueError, "has no time zone"):
            await schedules.put(name, message, OLD, end=past.replace(tzinfo=None))

    async def test_a_key_of_another_partition_leads_the_job_there(self) -> None:
        await self.queue.declare(partitions=3)
        await self.t.schedules.put(f"{self.tag}s", self.queue.prepare(1, key="a"), OLD)
        await self.t.schedules.run(f"{self.tag}s")
        self.assertEqual((await taken(self.t.queue(f"{self.queue.name}#2"))).json(), 1)

    async def test_a_schedule_is_put_listed_run_paused_and_removed(self) -> None:
        schedules, name, message = self.t.schedules, f"{self.tag}s", self.queue.prepare({"a": 1}, priority=3, headers={"h": "v"})
        self.assertEqual([await schedules.put(name, message, OLD, tz="Asia/Jakarta", skip_if_unfinished=True) for _ in range(2)], [True, False])
        await schedules.pause(name)
        self.assertEqual(await self.stored(), [("s", "a", OLD, True)])
        self.assertEqual([(await schedules.run(name)).duplicate for _ in range(2)], [False, True])
        job = await taken(self.queue)
        self.assertEqual((job.json(), job.attributes.priority, job.scheduled_for), ({"a": 1}, 3, None))
        self.assertEqual(job.headers, {"h": "v", "trine-schedule": name})
        await schedules.resume(name)
        self.assertEqual((await schedules.show(name)).line[2:5], ((OLD, "Asia/Jakarta", 0), "", False))
        await schedules.put(name, self.t.queue(f"{self.tag}b").prepare(""), OLD, source="another")
        with self.assertRaisesRegex(ValueError, "name one with `queue`"):
            await schedules.remove(name)
        await schedules.remove(name, queue=f"{self.tag}b")
        self.assertEqual([await schedules.remove(name) for _ in range(2)], [True, False])
        with self.assertRaises(errors.NoSuchSchedule):
            await schedules.run(name)

    async def test_a_put_with_another_queue_moves_the_schedule_with_its_pause(self) -> None:
        schedules, name, other = self.t.schedules, f"{self.tag}s", self.t.queue(f"{self.tag}b")
        await schedules.put(name, self.queue.prepare(""), OLD)
        await schedules.pause(name)
        self.assertEqual([await schedules.put(name, other.prepare(""), OLD) for _ in range(2)], [True, False])
        self.assertEqual(await self.stored(), [("s", "b", OLD, True)])
        foreign = [line._replace(foreign=True) for line in await schedules.list(name)]
        with mock.patch.object(type(schedules), "list", return_value=foreign):
            await schedules.put(name, self.queue.prepare(""), OLD)
        self.assertEqual(await self.stored(), [("s", "a", OLD, False), ("s", "b", OLD, True)])

    async def test_a_test_fires_a_schedule_by_hand(self) -> None:
        monday = datetime(2026, 2, 2, 7, tzinfo=timezone.utc)

        @self.t.cron(OLD, queue=self.queue.name, name=self.tag, keep=60)
        async def weekly(job: trine.Job) -> datetime | None:
            return job.scheduled_for

        sent = await self.t.schedules.run(weekly.name, instant=monday)
        await self.start(self.t)
        self.assertEqual(await weekly.result(sent), monday)

    async def test_a_wrong_definition_is_told_at_once(self) -> None:
        with self.assertRaisesRegex(TypeError, "without arguments"):
            self.t.cron(OLD, name="a")(lambda user: None)
        with self.assertRaisesRegex(ValueError, "either a cron expression"):
            self.t.cron(OLD, every=60, name="b")(lambda: None)
        with self.assertRaisesRegex(TypeError, "needs its fire times"):
            self.t.cron(print)  # type: ignore[arg-type]

    async def test_an_old_worker_that_restarts_during_a_deploy_changes_nothing(self) -> None:
        await self.start(self.program())
        await self.start(self.program())
        await self.t.schedules.pause(f"{self.tag}nightly")
        await self.start(self.program(NEW))
        self.assertEqual(await self.stored(), [("nightly", "a", NEW, True)])
        await self.start(self.program())
        await self.more_rounds()
        self.assertEqual((await self.stored(), self.events.count("schedule put")), ([("nightly", "a", NEW, True)], 2))

    async def test_an_old_worker_that_restarts_late_has_its_way_only_until_it_ends(self) -> None:
        await self.start(self.program(NEW))
        late = await self.start(self.program())
        await self.more_rounds()
        self.assertEqual(await self.stored(), [("nightly", "a", OLD, False)])
        await self.stop(late)
        await self.more_rounds()
        self.assertEqual(await self.stored(), [("nightly", "a", NEW, False)])

    async def test_a_worker_that_stops_waits_for_the_release_of_its_definitions(self) -> None:
        worker = await self.start(self.program())
        clock = ManualClock()
        release = trine.Held.release

        async def release_slowly(held: trine.Held) -> bool:
            await clock.sleep(0.1)
            return await release(held)

        with mock.patch.object(trine.Held, "release", release_slowly):
            worker.stop()
            await clock.skip(0.1)
            await self.stop(worker)

    async def test_a_changed_queue_moves_the_schedule_with_its_pause(self) -> None:
        await self.start(self.program())
        await self.t.schedules.pause(f"{self.tag}nightly")
        await self.start(self.program(queue="c", program="of another"))
        await self.start(self.program(queue="b"))
        await self.more_rounds()
        self.assertEqual(await self.stored(), [("nightly", "b", OLD, True), ("nightly", "c", OLD, False)])

    async def test_an_unnamed_program_is_refused_a_schedule_that_its_package_has_in_another_queue(self) -> None:
        first = await self.start(self.unnamed("a"))
        for is_stopped in (False, True):
            if is_stopped:
                await self.stop(first)
            with self.assertRaisesRegex(ValueError, f"program='shop'.*trine schedule rm {self.tag}nightly --queue {self.tag}a"):
                await asyncio.wait_for(Worker(self.unnamed("b")).run(), 30)
            self.assertEqual(await self.queues(), ["a"])
        await self.t.schedules.remove(f"{self.tag}nightly")
        await self.start(self.unnamed("b"))
        self.assertEqual(await self.queues(), ["b"])

    async def test_a_name_lets_a_second_program_have_the_same_task(self) -> None:
        first = await self.start(self.unnamed("a"))
        await self.t.schedules.pause(f"{self.tag}nightly")
        second = await self.start(self.program(queue="b"))
        # Each is stopped for a while, and restarts meanwhile.
        await self.stop(second)
        await self.stop(first)
        await self.start(self.unnamed("a"))
        await self.start(self.program(queue="b"))
        await self.more_rounds()
        self.assertEqual(await self.stored(), [("nightly", "a", OLD, True), ("nightly", "b", OLD, False)])

    async def test_an_unnamed_program_moves_its_schedule_out_of_a_queue_that_it_serves(self) -> None:
        old = await self.start(self.unnamed("a"))
        await self.start(self.unnamed("b", also_serves="a"))
        await self.more_rounds()
        self.assertEqual(await self.queues(), ["a"], "two schedules would each send the job")
        await self.stop(old)
        await self.more_rounds()
        self.assertEqual(await self.queues(), ["b"])

    async def test_a_worker_refuses_to_replace_the_schedule_of_another_program_in_its_queue(self) -> None:
        await self.stop(await self.start(self.program()))
        with self.assertRaisesRegex(ValueError, "belongs to python:.*another name or queue"):
            await asyncio.wait_for(Worker(self.program(NEW, program="second")).run(), 30)
        await self.start(self.program(program="renamed"))
        (line,) = await self.t.schedules.list(queue_prefix=self.tag)
        self.assertEqual((line.timing.cron, line.source), (OLD, f"python:{self.tag}"))

    async def test_a_program_that_gets_a_name_keeps_its_schedule(self) -> None:
        old = await self.start(self.unnamed("a"))
        await self.start(self.program(NEW))
        self.assertEqual(await self.stored(), [("nightly", "a", OLD, False)])
        await self.stop(old)
        await self.more_rounds()
        self.assertEqual(await self.stored(), [("nightly", "a", NEW, False)])

    async def test_a_put_leaves_the_schedule_of_another_program_or_task_alone(self) -> None:
        async def put(program: str, task: str, queue: str) -> None:
            t = trine.Trine(self.new().caller, program)
            message = t.task(queue=self.tag + queue, name=task)(lambda queue: None).prepare(queue)
            await t.schedules.put(f"{self.tag}s", message, OLD)

        for program, task, queue in [("", "mail", "a"), ("", "report", "b"), ("", "report", "c"), ("shop", "report", "d"), ("blog", "report", "e")]:
            await put(program, task, queue)
        with self.assertRaisesRegex(ValueError, "belongs to python:shop"):
            await put("blog", "mail", "d")
        self.assertEqual(await self.queues(), ["a", "c", "d", "e"])

    async def test_a_schedule_that_has_left_the_code_is_found_once_no_worker_has_it(self) -> None:
        old, new = await self.start(self.program(name="former")), self.program()
        await self.t.schedules.put(f"{self.tag}by hand", self.queue.prepare(""), OLD)
        await self.start(new)
        self.assertEqual(await new.schedules.stale(), [])
        await self.stop(old)
        await self.more_rounds()
        self.assertIn("a schedule has left the code and still sends", self.events)
        self.assertEqual([line.schedule for line in await new.schedules.stale()], [f"{self.tag}former"])
        await self.start(self.program(), prune_schedules=True)
        self.assertEqual(await self.stored(), [("by hand", "a", OLD, False), ("nightly", "a", OLD, False)])

    async def test_a_program_without_a_name_prunes_only_in_its_own_queues(self) -> None:
        stopped = await self.start(self.unnamed("b"))
        await self.stop(stopped)
        other_program = trine.Trine(self.new().caller)
        other_program.task(queue=f"{self.tag}a", name="other")(lambda: None)
        await self.start(other_program)
        await self.start(other_program, prune_schedules=True)
        self.assertEqual(await self.queues(), ["b"])
        self.assertNotIn("a schedule has left the code and still sends", self.events)

        next_version = trine.Trine(self.new().caller)
        next_version.task(queue=f"{self.tag}b", name="other")(lambda: None)
        await self.start(next_version, prune_schedules=True)
        self.assertEqual(await self.queues(), [])

    async def test_a_program_with_a_name_prunes_in_a_queue_that_it_has_left(self) -> None:
        old = await self.start(self.program(queue="b", name="former"))
        await self.stop(old)
        await self.start(self.program(), prune_schedules=True)
        self.assertEqual(await self.queues(), ["a"])

    async def test_each_instant_runs_once_with_several_workers(self) -> None:
        instants: list[int] = []

        async def tick(job: trine.Job) -> None:
            assert job.scheduled_for
            instants.append(round(job.scheduled_for.timestamp() * 1000))

        for _ in range(3):
            t = self.new()
            t.cron(every=0.2, queue=self.queue.name, name=self.tag, timeout=HOUR)(tick)
            self.work(t)
        await until(lambda: len(instants) >= 12)
        self.assertEqual({later - earlier for earlier, later in itertools.pairwise(sorted(instants)[:8])}, {200})

    async def test_an_expression_that_the_cluster_cannot_read_ends_the_worker(self) -> None:
        with self.assertRaisesRegex(ValueError, "the schedule of .*nightly is wrong"):
            await asyncio.wait_for(Worker(self.program("0 25 * * *")).run(), 30)
