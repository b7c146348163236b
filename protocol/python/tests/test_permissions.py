"""A worker checks its permissions, and a role is enough for all that an application does."""

from __future__ import annotations

import asyncio
import itertools
import logging
from contextlib import ExitStack
from typing import Any
from unittest import IsolatedAsyncioTestCase, mock

import trine
from trine import errors, wire
from trine.jobs import Sent
from trine.jobs.record import key_of
from trine.schedules import is_held
from trine.worker import Worker

from .cluster import eventually, intercepted, needs_binary, until
from .guarded import PATIENCE_S, GuardedNode
from .test_outcomes import WithWorker

IDENTITIES = {
    "idle": ["queue:* idle"],
    "pay": ["queue:* pay"],
    "taker": ["queue:take,manage taken"],
    "streamer": ["queue:take streamed"],
    "parts": ["queue:* parts", "cache:write {parts}:job:*"],
    "revoked": ["worker kept", "worker revoked"],
    "cron": ["queue:send,take,look cron"],
    "older": ["worker older", "lock:hold,look schedules/*"],
    **{app: [f"worker {app}.*"] for app in ("shop", "shop2")},
    **{f"{app}-web": [f"producer {app}.*"] for app in ("shop", "shop2")},
}


async def double(number: int) -> int:
    return 2 * number


async def fail() -> None:
    raise LookupError("no such order")


class FailedChecks(WithWorker):
    def setUp(self) -> None:
        super().setUp()
        self.patches = ExitStack()
        self.addCleanup(self.patches.close)

    def answer_with(self, *answers: Any) -> None:
        """The last answer is repeated."""
        left = list(answers)

        def answer(_: object) -> wire.PermissionsChecked:
            given = left.pop(0) if len(left) > 1 else left[0]
            if isinstance(given, Exception):
                raise given
            return wire.PermissionsChecked(*given)

        self.patches.enter_context(intercepted(self.t, wire.CheckPermissions, side_effect=answer))

    async def test_a_node_that_cannot_answer_counts_as_allowing_everything(self) -> None:
        self.answer_with(errors.Internal("a bug"))
        task = self.t.task(keep=60)(double)
        self.start()
        self.assertEqual(await task.result(await task.send(2)), 4)

    async def test_a_worker_that_starts_in_an_outage_checks_before_its_first_job(self) -> None:
        self.answer_with(errors.Unreachable("down"), ["eu.shop", ["cache:write {tasks}:job:*"], []])
        await self.t.task(keep=60)(double).send(2)
        with self.assertRaisesRegex(errors.Forbidden, r'\[identity."eu.shop"\]'):
            await asyncio.wait_for(Worker(self.t).run(), PATIENCE_S)
        self.assertEqual(len(await self.messages("Ready")), 1)

    async def test_a_worker_outlasts_a_leader_that_gets_the_new_access_file_later(self) -> None:
        self.answer_with(["shop", [], []])
        refusals = itertools.chain([errors.Forbidden("'shop' may not queue:take 'tasks'")] * 10, itertools.repeat(mock.DEFAULT))
        takes = self.patches.enter_context(intercepted(self.t, wire.Receive, wire.Dequeue, side_effect=refusals))
        task = self.t.task(keep=60)(double)
        with mock.patch("trine.worker.permissions.RECHECK_S", 0):
            self.start()
            self.assertEqual(await asyncio.wait_for(task.result(await task.send(2)), PATIENCE_S), 4)
        self.assertGreater(takes.call_count, 10)

    async def test_a_warning_is_logged_once(self) -> None:
        self.answer_with(["shop", [], ["a certificate ends soon"]])
        permissions = Worker(self.t, queues=["tasks"]).pool.permissions
        with self.assertLogs("trine.worker") as logged:
            await permissions.check()
            await permissions.check()
        self.assertEqual(logged.output, ["WARNING:trine.worker:a certificate ends soon"])


@needs_binary
class OnGuardedNode(IsolatedAsyncioTestCase):
    node: GuardedNode

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = GuardedNode(IDENTITIES)
        cls.addClassCleanup(cls.node.close)

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)
        patch = mock.patch("trine._reporting.permissions.RECHECK_S", 0.1)
        patch.start()
        self.addCleanup(patch.stop)
        self.admin = self.connect("admin")

    def connect(self, identity: str) -> trine.Trine:
        t = trine.connect(self.node.address, credentials=identity, deadline=PATIENCE_S)
        self.addAsyncCleanup(t.close)
        return t

    def start(self, t: trine.Trine, concurrency: int = 1) -> Worker:
        worker = Worker(t, concurrency=concurrency)
        self.addAsyncCleanup(asyncio.wait_for, asyncio.create_task(worker.run()), PATIENCE_S)
        self.addCleanup(worker.stop)
        return worker

    async def ended(self, worker: Worker, task: str, outcome: str) -> None:
        await until(lambda: any(count and f'"{task}"' in name and f'"{outcome}"' in name for name, count in worker.metrics.samples.items()))

    async def has_traceback(self, t: trine.Trine, sent: Sent) -> None:
        async def read() -> bytes | None:
            return (await t.call(wire.ReadJobValue(sent.queue, sent.id, "Traceback"))).value

        await eventually(read)

    async def test_a_worker_that_can_run_nothing_ends_with_the_lines(self) -> None:
        t = self.connect("idle")
        t.task(queue="idle", keep=60)(double)
        t.task(queue="other")(fail)
        with self.assertRaisesRegex(errors.Forbidden, r'\[identity.idle\]: "queue:take other", .*"cache:write {idle}:job:\*"'):
            await asyncio.wait_for(Worker(t).run(), PATIENCE_S)

    async def test_jobs_wait_for_their_permissions_while_others_run(self) -> None:
        t = self.connect("pay")
        t.task(queue="mail", name="mail")(double)
        kept = t.task(queue="pay", name="kept", keep=60, max_deliveries=1)(double)
        failing = t.task(queue="pay", name="failing", max_deliveries=1)(fail)

        @t.task(queue="pay", name="caller")
        async def caller(job: trine.Job) -> None:
            assert await kept.call(job, "needs no cache", 1) == 2

        sent, *_ = await kept.send(2), await failing.send(), await caller.send()
        await self.admin.queue("mail").send({"task": "mail", "args": [1]})
        with self.assertLogs("trine.worker") as logged:
            worker = self.start(t)
            for task, outcome in (("kept", "declined"), ("failing", "dead"), ("caller", "done")):
                await self.ended(worker, task, outcome)
            await asyncio.to_thread(self.node.allow, "pay", "worker pay", "worker mail")
            self.assertEqual(await kept.result(sent), 4)
            await self.ended(worker, "mail", "done")
            await self.has_traceback(t, await failing.send())
        self.assertRegex(next(line for line in logged.output if "add to 'may'" in line), r'"queue:take mail", .*"cache:write {pay}:job:\*"')

    async def test_partitions_that_are_added_need_their_own_line(self) -> None:
        t = self.connect("parts")
        task = t.task(queue="parts", name="kept", keep=60)(double)
        worker = self.start(t)
        await task.send(1)
        await self.ended(worker, "kept", "done")
        self.assertEqual(self.node.refusals("parts"), [])
        await self.admin.queue("parts").declare(partitions=2)
        with self.assertLogs("trine.worker") as logged:
            await task.send(2)
            await task.send(3)
            await self.ended(worker, "kept", "declined")
            await until(lambda: any('[identity.parts]: "cache:write {parts#*"' in line for line in logged.output))

    async def test_the_loss_of_one_queue_leaves_the_others_running(self) -> None:
        t = self.connect("revoked")
        kept, revoked = (t.task(queue=name, name=name, keep=60)(double) for name in ("kept", "revoked"))
        worker = self.start(t)
        await revoked.result(await revoked.send(1))
        await asyncio.to_thread(self.node.allow, "revoked", "worker kept")
        await until(lambda: not worker.pool.permissions.may_take("revoked"))
        self.assertEqual(await kept.result(await kept.send(2)), 4)

    async def test_a_schedule_that_cannot_be_put_is_logged_once_and_refused_again_and_again(self) -> None:
        t = self.connect("cron")
        task = t.cron(every=3600, queue="cron", name="report")(lambda: None)
        with self.assertLogs("trine.worker") as logged:
            worker = self.start(t)
            await until(lambda: sum(refusal.times for refusal in self.node.refusals("cron")) >= 5)
        (line,) = (line for line in logged.output if "add to 'may'" in line)
        self.assertRegex(line, r'"queue:manage cron", .*"lock:hold,look {cron}:schedule:\*"')
        await task.send()
        await self.ended(worker, "report", "done")

    async def test_a_schedule_keeps_the_lock_that_older_workers_know(self) -> None:
        t = self.connect("older")
        t.cron(every=3600, queue="older", name="older")(lambda: None)
        self.start(t)
        await eventually(lambda: t.schedules.list("older"))
        shared, _ = t.program.crons["older"].locks
        self.assertRegex(shared, "^schedules/[0-9a-f]{32}$")
        self.assertTrue((await t.call(wire.Inspect(shared))).token)

    async def test_two_applications_do_all_their_work_and_nothing_of_the_other(self) -> None:
        jobs = await asyncio.gather(self.run_tasks("shop"), self.run_tasks("shop2"))
        await asyncio.gather(self.use_objects("shop"), self.use_objects("shop2"))
        self.assertEqual(self.node.refusals("shop", "shop2", "shop-web", "shop2-web"), [])
        for app, other, sent in (("shop2", "shop", jobs[0]), ("shop", "shop2", jobs[1])):
            for identity in (app, f"{app}-web"):
                t = self.connect(identity)
                await self.is_kept_out(t, other, sent)
                listed = [job.queue for job in (await t.call(wire.SearchJobs())).jobs] + [line.queue for line in await t.schedules.list()]
                keys = t.cache.keys()
                self.assertEqual({name.lstrip("{").partition(".")[0] for name in listed + [key async for key in keys]}, {app})

    async def run_tasks(self, app: str) -> Sent:
        """Returns a job that has a result."""
        t, web = self.connect(app), self.connect(f"{app}-web")
        queue = f"{app}.tasks"
        await t.queue(f"{app}.wide").declare(partitions=3)
        t.cron(every=0.5, queue=queue, name="tick")(lambda: None)

        async def order(job: trine.Job) -> Any:
            await job.save(await job.bookmark(0) + 1)
            await job.sleep("pause", 0.01)
            return [await job.step("charge", lambda: 1), await job.call("ship", tagged.prepare(1)), await job.wait("approval")]

        async def total(job: trine.Job) -> Any:
            return sum(await job.results())

        for client in (t, web):  # The names are left with the producer's tasks.
            wide = client.task(queue=f"{app}.wide", name="wide", keep=600)(double)
            tagged = client.task(queue=f"{{{queue}}}members", name="tagged", keep=600)(double)
            failing = client.task(queue=queue, max_deliveries=1)(fail)
            ordering, summing = (client.task(queue=queue, keep=600)(function) for function in (order, total))
        worker = self.start(t, concurrency=4)
        sent = await ordering.options(unique="order").send()
        await ordering.signal(sent, "approval", 3)
        self.assertEqual(await ordering.result(sent), [1, 2, 3])
        await ordering.state(sent)
        self.assertEqual([await wide.result(await wide.send(number)) for number in range(3)], [0, 2, 4])
        self.assertEqual(await summing.result(await summing.after([tagged.prepare(1), tagged.prepare(2)]).send()), 6)
        await tagged.options(unique="later", delay=3600).send(1)
        self.assertTrue(await tagged.cancel("later"))
        await self.has_traceback(web, await failing.send())
        await self.ended(worker, "tick", "done")
        for client in (t, self.admin):
            self.assertTrue(await is_held(client.caller, t.program.crons["tick"]))
        return sent

    async def use_objects(self, app: str) -> None:
        t, web = self.connect(app), self.connect(f"{app}-web")
        for client in (t, web):
            self.assertEqual(await client.cached(app + ".double:{number}")(double)(2), 4)
            async with client.lock(f"{app}.stock"), client.cache.ephemeral(f"{app}.present", 1):
                await client.cache.set(f"{app}.key", 1)
        await t.topic(f"{app}.news").declare()
        async with t.topic(f"{app}.news").listen() as listener:
            await web.topic(f"{app}.news").publish("hello")
            await asyncio.wait_for(anext(aiter(listener)), PATIENCE_S)

    async def is_kept_out(self, t: trine.Trine, other: str, sent: Sent) -> None:
        queue, groups = t.queue(sent.queue), await t.caller.groups()
        attempts: list[Any] = [queue.send("x"), queue.get(), queue.result(sent), queue.cancel("order"), queue.purge("Dead")]
        attempts += [t.call(wire.ShowJobRecord(sent.queue, sent.id)), t.call(wire.Peek(f"{other}.wide#1", "Ready", 0, 1))]
        attempts += [t.schedules.show("tick", queue=sent.queue), t.schedules.remove("tick", queue=sent.queue)]
        for key in (f"{other}.key", key_of(sent.queue, sent.id, groups), key_of(f"{other}.wide#1", 1, groups)):
            attempts += [t.cache.get(key), t.cache.set(key, "x"), t.cache.delete(key)]
        for lock in (f"{other}.stock", f"{{{sent.queue}}}:schedule:0", "schedules/0", "{outbox.0.0}0"):
            attempts += [t.lock(lock, wait=0).acquire(), t.call(wire.Inspect(lock))]
        outcomes = await asyncio.gather(*attempts, return_exceptions=True)
        self.assertEqual(list(map(type, outcomes)), [errors.Forbidden] * len(attempts))

    async def test_progress_and_events_need_only_the_permission_to_take(self) -> None:
        sent = await self.admin.queue("streamed").send("x")
        queue = self.connect("streamer").queue("streamed")
        job = await queue.get(wait=PATIENCE_S, visibility=600)
        assert job
        await job.save(7)
        await job.emit("hello")
        self.assertEqual((await job.bookmark(), await queue.progress(sent)), (7, 7))
        await job.ack()
        self.assertEqual([event.value async for event in queue.events(sent)], ["hello", None])
        self.assertEqual(self.node.refusals("streamer"), [])
        with self.assertRaisesRegex(errors.Forbidden, "queue:look"):
            await anext(self.connect("idle").queue("streamed").events(sent))

    async def test_what_the_package_only_tries_is_no_refusal(self) -> None:
        sent = await self.admin.queue("taken").send({"task": "double", "args": [1]})
        t = self.connect("taker")
        # The package first asks with `queue:look`, both for the job's state and for its progress.
        self.assertEqual((await t.queue("taken").state(sent)).state, "Waiting")
        await t.queue("taken").declare(max_deliveries=3)
        self.assertEqual(self.node.refusals("taker"), [])
        with self.assertRaises(errors.Forbidden):
            await t.cache.get("key")
        self.assertEqual([refusal.need for refusal in self.node.refusals("taker")], ["cache:read 'key'"])
