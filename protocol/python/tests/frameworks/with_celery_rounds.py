"""A worker with quick tasks shares its commits, and keeps its promises meanwhile. Also: which of its queues goes first."""

from __future__ import annotations

import asyncio
import itertools
import signal
import subprocess
import threading
import time
import unittest
from collections import Counter
from typing import Any
from unittest.mock import patch

import kombu

from tests.cluster import needs_nodes
from tests.frameworks.celery_project import WAIT_S, Project, kill, until
from trine import wire
from trine._deliveries.holder import Held, Holder
from trine._deliveries.pace import Pace
from trine.celery.timings import Timings

SLOTS = 4
# A delay that a test injects. The result has to be the same with any other.
DELAY_S = 0.3


@needs_nodes
class OwnProject(unittest.TestCase):
    def new_project(self, **settings: Any) -> Project:
        self.project = Project(**settings)
        self.addCleanup(self.project.close)
        return self.project


class Rounds(OwnProject):
    def setUp(self) -> None:
        self.new_project(imports=["tests.frameworks.celery_rounds_app"], broker_transport_options={"visibility_timeout": 3600})
        (self.project.folder / "rounds").touch()
        self.hold = self.project.folder / "hold"

    def start(self, **settings: Any) -> subprocess.Popen[bytes]:
        return self.project.start(f"--concurrency={SLOTS}", **settings)

    def sizes(self) -> list[int]:
        return [int(size) for size in (self.project.folder / "rounds").read_text().split()]

    def send(self, count: int, *tasks: str) -> dict[str, Any]:
        return {f"{task} {number}": self.project.send(task, f"{task} {number}") for number in range(count) for task in tasks}

    def assert_each_ran_once(self, sent: dict[str, Any]) -> None:
        self.assertEqual({label: result.get(WAIT_S) for label, result in sent.items()}, {label: label for label in sent})
        self.assertEqual(Counter(self.project.runs()), Counter(list(sent)))
        self.project.await_empty()

    def test_slots_share_their_requests_and_an_earlier_success_stays(self) -> None:
        sent = self.send(40, "note", "note_late", "note_tracked")
        backend = self.project.app.backend
        backend.store_result(sent["note 30"].id, None, "RETRY")
        backend.store_result(sent["note 31"].id, "of the first run", "SUCCESS")
        self.start()
        self.project.await_empty()
        until(lambda: all(result.ready() for result in sent.values()))
        self.assertEqual(sent.pop("note 31").result, "of the first run")
        self.assertEqual({label: result.result for label, result in sent.items()}, {label: label for label in sent})
        self.assertGreater(max(self.sizes()), 1)

    def test_whatever_runs_after_a_task_finds_its_result(self) -> None:
        names = ["on_success", "after_return", "task_postrun", "stores_itself"]
        for _ in range(10):
            self.send(2, "note")
            for name in names:
                self.project.send(name)
        self.start()
        until(lambda: len(self.project.runs()) == 60)
        self.assertEqual({run for run in self.project.runs() if " saw " in run}, {f"{name} saw SUCCESS" for name in names})
        self.assertTrue(self.sizes())

    def test_a_kill_affects_one_task_for_each_slot(self) -> None:
        for task in ("note", "note_late"):
            with self.subTest(task):
                self.setUp()
                self.hold.touch()
                sent = self.send(40, task)
                worker = self.start(broker_transport_options={"visibility_timeout": 3})
                until(lambda: sum(self.sizes()) == SLOTS)
                self.project.app.control.ping(timeout=WAIT_S, limit=1)
                kill(worker)
                unstored = [label for label in self.project.runs() if not sent[label].ready()]
                self.assertEqual(len(unstored), SLOTS)
                self.hold.unlink()
                self.start()
                lost = unstored if task == "note" else []
                until(lambda: all(result.ready() for label, result in sent.items() if label not in lost))  # noqa: B023
                self.project.await_empty()
                self.assertEqual(Counter(self.project.runs()), Counter([*sent, *([] if lost else unstored)]))

    def test_a_warm_shutdown_waits_for_the_results(self) -> None:
        self.hold.touch()
        sent = self.send(20, "note", "note_late")
        worker = self.start()
        until(lambda: sum(self.sizes()) == SLOTS)
        worker.terminate()
        until(lambda: self.project.line().in_flight <= SLOTS)
        self.hold.unlink()
        worker.wait(WAIT_S)
        self.assertTrue(all(sent[label].ready() for label in self.project.runs()))
        self.start()
        self.assert_each_ran_once(sent)

    def test_a_soft_shutdown_loses_no_task_that_is_acknowledged_and_has_not_started(self) -> None:
        """`a` causes a grace period, in which the answer for `b` arrives. Celery then fires its timers while the pool drops new tasks."""
        project, hold_answers = self.project, self.project.folder / "hold answers"
        worker = self.start(worker_soft_shutdown_timeout=2, worker_enable_soft_shutdown_on_idle=True)
        project.send("gated_acked_early", "a")
        project.await_run("a")
        hold_answers.touch()
        project.send("note", "b")
        project.await_empty()
        worker.send_signal(signal.SIGQUIT)
        until(lambda: "Initiating Soft Shutdown" in project.log())
        hold_answers.unlink()
        project.open_gate("a")
        worker.wait(WAIT_S)
        self.assertEqual((project.line().ready, project.line().dead), (1, 0), project.log())
        self.start()
        project.await_run("b")

    def test_no_result_is_handed_over_if_a_soft_shutdown_could_leave_it_unread(self) -> None:
        sent = self.send(20, "note")
        self.start(worker_soft_shutdown_timeout=2)
        self.assert_each_ran_once(sent)
        self.assertEqual(self.sizes(), [])


class Quickness(unittest.TestCase):
    def test_a_task_is_quick_if_it_takes_less_time_than_its_commits(self) -> None:
        runtimes_s = {"empty": 0.0002, "query": 0.005, "export": 0.05}
        for commits_s, quick in ((0.0001, ["empty"]), (0.002, ["empty"]), (0.008, ["empty", "query"]), (1, ["empty", "query"])):
            timings = Timings()
            with patch("trine.celery.timings.time.monotonic", side_effect=itertools.count(step=commits_s)):
                for task, runtime_s in [*runtimes_s.items()] * 100:
                    timings.note_runtime(task, runtime_s)
                    timings.note_round(1, has_backlog=True)
                    timings.note_start()
            self.assertEqual(list(filter(timings.is_quick, runtimes_s)), quick)


class Queues(OwnProject):
    def run_backlog(self, tasks: list[tuple[str, int]], *options: str) -> list[str]:
        """Returns the tasks as `QUEUE PRIORITY` in the order of their runs."""
        for queue, priority in tasks:
            self.project.send("note", f"{queue} {priority}", queue=queue, priority=priority)
        self.project.start("--concurrency=1", *options, task_ignore_result=True)
        until(lambda: len(self.project.runs()) == len(tasks))
        return self.project.runs()

    def test_queues_go_in_the_order_that_is_asked_for(self) -> None:
        for strategy, order in (("priority", "bca"), ("sorted", "abc")):
            with self.subTest(strategy):
                self.new_project(broker_transport_options={"queue_order_strategy": strategy})
                runs = self.run_backlog([(queue, 0) for queue in "abc" * 30], "--queues=b,c,a")
                self.assertEqual(runs, [f"{queue} 0" for queue in order for _ in range(30)])

    def test_a_priority_of_redis_counts_across_queues(self) -> None:
        self.new_project(query="&priorities=redis")
        tasks = [("a", 9), ("b", 0), ("b", 6), ("a", 3)] * 10
        runs = self.run_backlog(tasks, "--queues=a,b")
        self.assertEqual(runs, [label for label in ("b 0", "a 3", "b 6", "a 9") for _ in range(10)])

    def test_a_worker_without_prefetch_takes_only_what_it_can_start(self) -> None:
        project = self.new_project(worker_disable_prefetch=True, task_ignore_result=True)
        for label in "abcd":
            project.send("gated_acked_early", label)
        project.start("--concurrency=1")
        inspect = project.app.control.inspect(timeout=WAIT_S, limit=1)
        for ready, label in zip((3, 2, 1, 0), "abcd"):
            project.await_run(label)
            # A task counts as reserved until the main process has heard of its start.
            until(lambda: [task["args"] for tasks in inspect.active().values() for task in tasks] == [[label]])  # noqa: B023
            until(lambda: project.line().ready == ready)  # noqa: B023
            self.assertEqual(list(inspect.reserved().values()), [[]])
            project.open_gate(label)
        self.assertNotIn("Ignoring", project.log())


class Order(OwnProject):
    """Messages keep their order by Redis's priorities, whatever the worker's pace. The test plays the worker, and sets that pace."""

    def setUp(self) -> None:
        self.new_project(query="&priorities=redis", broker_transport_options={"visibility_timeout": 3600})
        self.project.enter_context(patch.object(Pace, "ahead", 0))
        self.connection = self.project.enter_context(self.project.app.connection())
        self.received: list[kombu.Message] = []
        self.consumer = kombu.Consumer(self.connection, on_message=self.received.append)
        self.consumer.qos(prefetch_count=1)
        self.sent: list[int] = []

    def send(self, **priorities: list[int]) -> None:
        for queue, of_queue in priorities.items():
            self.consumer.add_queue(self.project.app.amqp.queues[queue])
            for priority in of_queue:
                self.project.send("echo", priority, queue=queue, priority=priority)
            self.sent += of_queue
        self.consumer.consume()

    def await_in_flight(self, count: int) -> None:
        queues = [self.project.prefix + queue.name for queue in self.consumer.queues]
        until(lambda: sum(self.project.t.call(wire.ShowQueue(queue)).line.in_flight for queue in queues) == count)

    def receive(self) -> None:
        if self.received:
            self.received[-1].ack()
        self.connection.drain_events(timeout=WAIT_S)

    def assert_order(self) -> None:
        while len(self.received) < len(self.sent):
            self.receive()
        self.assertEqual([message.properties["priority"] for message in self.received], sorted(self.sent))

    def test_what_goes_back_when_the_worker_slows_down_keeps_its_place(self) -> None:
        with patch.object(Pace, "ahead", 5):
            self.send(a=[3, 3, 3, 9, 9, 9, 9], b=[6, 6, 6, 6])
            self.receive()
            until(lambda: any(held.queue.endswith(".b") for _, held in self.consumer.channel.intake._inbox.copy()))
        self.await_in_flight(1)
        self.assert_order()

    def test_a_batch_may_have_several_priorities_that_must_wait(self) -> None:
        with patch.object(Pace, "ahead", 100):
            self.send(a=[0, 3, 9], b=[2, 5])
            self.assert_order()

    def test_no_receive_overtakes_a_message_on_its_way_back(self) -> None:
        report = Holder.report

        async def report_late(holder: Holder, ended: list[Held]) -> None:
            if any(held.outcome == "give back" for held in ended):
                await asyncio.sleep(DELAY_S)
            await report(holder, ended)

        with patch.object(Holder, "report", report_late):
            self.send(a=[3, 9], b=[0])
            self.assert_order()

    def test_the_answer_to_an_earlier_receive_overtakes_nothing_that_has_gone_back(self) -> None:
        take, is_answer_held, may_answer = Holder.take, threading.Event(), threading.Event()

        async def take_slowly(holder: Holder, *args: Any) -> list[Held]:
            taken = await take(holder, *args)
            if self.received:
                is_answer_held.set()
                await asyncio.to_thread(may_answer.wait, WAIT_S)
            return taken

        with patch.object(Holder, "take", take_slowly):
            with patch.object(Pace, "ahead", 3):
                self.send(a=[0, 1, 2, 3, 4, 5])
                for _ in range(3):
                    self.receive()
                self.assertTrue(is_answer_held.wait(WAIT_S))
            self.await_in_flight(3)  # 3 has gone back. The test has 2, and the answer has 4 and 5.
            may_answer.set()
            self.assert_order()

    def test_the_first_queue_gets_no_head_start(self) -> None:
        self.send(a=[3])
        time.sleep(DELAY_S)
        self.send(b=[0])
        self.assert_order()
