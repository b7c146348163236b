"""Sends that share their commits: groups, countdowns and the event `task-sent`."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, copy_context
from functools import partial
from typing import Any
from unittest.mock import patch

import kombu
from celery import Task, chord, group, signals  # type: ignore[import-untyped]
from kombu.common import Broadcast
from kombu.exceptions import EncodeError, OperationalError

from tests.frameworks import with_celery
from tests.frameworks.celery_project import WAIT_S, Project, until
from trine import wire
from trine.celery.channel import SEND_IDS
from trine.celery.delayed import READ_MESSAGES_PER_ID
from trine.celery.envelope import Envelope
from trine.celery.events import flush_events
from trine.celery.postponed import Postponed
from trine.celery.process import WORKER, caller_of
from trine.celery.send_ids import KEEP_SHARED_S, borrow
from trine.celery.shortcut import Shortcut
from trine.celery.url import parse
from trine.errors import OutcomeUnknown, QueueFull

AT_ONCE = {"max_retries": 2, "interval_start": 0, "interval_step": 0, "interval_max": 0}
SENDS = (wire.Enqueue, wire.SendJob, wire.EnqueueBatch)


def notes(project: Project, count: int, **options: object) -> list[Any]:
    return [project.call("note", str(number), **options) for number in range(count)]


def labels(project: Project, queue: str = "celery") -> list[str]:
    messages = project.t.queue(project.prefix + queue).peek(count=10_000)
    return [Envelope.decode(message.body).headers["argsrepr"].strip("()[]',") for message in messages]


def numbers(count: int) -> list[str]:
    return [str(number) for number in range(count)]


@contextmanager
def requests(project: Project, before: Callable[[Any], object] = id, after: Callable[[Any], object] = id) -> Iterator[list[Any]]:
    """Yields the requests of the block. Only a full batch or the end of its group sends one, however slow the machine is."""
    caller, seen = caller_of(parse(project.url)), list[Any]()
    call = caller.call

    async def watch(request: Any, *args: Any, **options: Any) -> Any:
        seen.append(request)
        before(request)
        answer = await call(request, *args, **options)
        after(request)
        return answer

    with patch.object(caller, "call", watch), patch.object(Shortcut, "attempt", return_value=False), patch("trine.celery.batch.HOLD_S", WAIT_S):
        yield seen


def failing(error: Exception, times: int = sys.maxsize, skip: int = 0) -> Callable[[Any], None]:
    seen = []

    def fail(request: Any) -> None:
        if isinstance(request, SENDS):
            seen.append(request)
            if skip < len(seen) <= skip + times:
                raise error

    return fail


def batches(seen: list[Any]) -> list[int]:
    return [len(getattr(request, "messages", [request])) for request in seen if isinstance(request, SENDS)]


class Groups(with_celery.OwnProject):
    def test_a_group_a_generator_and_a_header_are_stored_in_order_by_few_requests(self) -> None:
        canvases: dict[str, Callable[[Project], Any]] = {
            "list": lambda project: group(notes(project, 300), app=project.app),
            "generator": lambda project: group((call for call in notes(project, 300)), app=project.app),
            "chord": lambda project: chord(notes(project, 300), project.call("echo"), app=project.app),
        }
        for name, canvas in canvases.items():
            project = self.project()
            with self.subTest(name), requests(project) as seen:
                canvas(project).apply_async()
                self.assertEqual((batches(seen), labels(project)), ([256, 44], numbers(300)))

    def test_the_first_group_of_a_program_is_batched_although_it_imports_the_transport(self) -> None:
        project = self.project()
        program = (
            "import sys, celery_trine, celery\n"
            "app = celery.Celery(broker=sys.argv[1])\n"
            "def tell(**_): print(bool(sys.modules['trine.celery.batch'].GROUP.get()))\n"
            "celery.signals.before_task_publish.connect(tell)\n"
            "celery.group([app.signature('note', [n]) for n in range(3)])()"
        )
        told = subprocess.check_output([sys.executable, "-B", "-c", program, project.url], text=True)
        self.assertEqual((told.split(), labels(project)), (["True"] * 3, numbers(3)))

    def test_members_of_any_kind_keep_their_order_and_their_routes(self) -> None:
        project = self.project()
        routed = kombu.Queue("routed", kombu.Exchange("orders", "topic"), "paid")
        calls = notes(project, 6)
        calls[1] = project.call("note", os.urandom(2 * wire.VALUE_BYTES_MAX).hex(), argsrepr="1")
        calls[3] = chord([calls[3]], project.call("echo"), app=project.app)
        calls[4].set(queue=routed)
        with project.app.connection() as connection:
            got: list[Any] = []
            connection.Consumer([Broadcast("all")], callbacks=[lambda body, _: got.append(body[0])]).consume()
            group([*calls, project.call("note", "everybody", queue=Broadcast("all"))], app=project.app)()
            connection.drain_events(timeout=WAIT_S)
        self.assertEqual((labels(project), labels(project, "routed"), got), (list("01235"), ["4"], [["everybody"]]))

    def test_a_slow_generator_holds_back_no_task(self) -> None:
        project = self.project()

        def slow() -> Iterator[Any]:
            yield from notes(project, 5)  # Celery itself reads two ahead.
            until(lambda: labels(project)[:2] == numbers(2))

        group(slow(), app=project.app)()
        self.assertEqual(labels(project), numbers(5))

    def test_a_task_that_the_generator_sends_by_itself_is_stored_at_once_and_overtakes_none(self) -> None:
        project = self.project()

        def sending() -> Iterator[Any]:
            yield from notes(project, 5)
            project.send("note", "own")
            *earlier, last = labels(project)
            self.assertEqual((earlier[:2], last), (numbers(2), "own"))

        with requests(project):
            group(sending(), app=project.app)()

    def test_the_members_before_a_faulty_one_are_sent(self) -> None:
        project = self.project()
        self.assertRaises(EncodeError, group([*notes(project, 3), project.call("note", object())], app=project.app))
        self.assertEqual(labels(project), numbers(3))

    def test_a_member_that_its_task_class_sends_after_the_group_has_ended_is_stored(self) -> None:
        project, after_commit = self.project(), list[Callable[[], object]]()

        class Transactional(Task):  # type: ignore[misc]
            def apply_async(self, *args: Any, **options: Any) -> None:
                after_commit.append(partial(super().apply_async, *args, **options))

        @project.app.task(base=Transactional, shared=False)  # type: ignore[untyped-decorator]
        def task(label: str) -> None: ...

        with project.app.producer_or_acquire() as producer:
            group(task.s(number) for number in numbers(3)).apply_async(producer=producer)
            for send in after_commit:
                send()
        self.assertEqual(labels(project), numbers(3))

    def test_a_failed_group_fails_no_later_send_of_a_context_that_its_generator_has_copied(self) -> None:
        project, contexts = self.project(task_publish_retry=False), list[Context]()

        def copying() -> Iterator[Any]:
            yield from notes(project, 5)
            contexts.append(copy_context())  # as `asyncio.create_task` does

        with requests(project, before=failing(QueueFull("full"))):
            self.assertRaises(OperationalError, group(copying(), app=project.app))
        contexts[0].run(project.send, "note", "later")
        self.assertEqual(labels(project), ["later"])

    def test_a_batch_whose_answer_is_lost_is_stored_once(self) -> None:
        for partitions in (1, 4):
            project = self.project(task_publish_retry_policy=AT_ONCE)
            project.queue.declare(partitions=partitions)
            with requests(project, after=failing(OutcomeUnknown("cut off"), times=1)):
                group(notes(project, 300), app=project.app)()
            self.assertCountEqual(labels(project), numbers(300))

    def test_the_caller_gets_the_error_after_the_retries_that_it_has_asked_for(self) -> None:
        project = self.project(task_publish_retry_policy=AT_ONCE)
        for count in (3, 300):
            for retry, attempts in ((True, 3), (False, 1)):
                with requests(project, before=failing(QueueFull("full"))) as seen, self.assertRaisesRegex(OperationalError, "full"):
                    group(notes(project, count, retry=retry), app=project.app)()
                self.assertEqual(len(batches(seen)), attempts)

    def test_the_caller_gets_the_error_of_a_batch_that_was_sent_while_its_generator_waited(self) -> None:
        project = self.project(task_publish_retry=False)

        def slow() -> Iterator[Any]:
            yield from notes(project, 5)
            until(lambda: batches(seen))

        with requests(project, before=failing(QueueFull("full"), times=1)) as seen, patch("trine.celery.batch.HOLD_S", 0.01):
            self.assertRaisesRegex(OperationalError, "full", group(slow(), app=project.app))

    def test_a_receiver_of_after_task_publish_hears_only_of_stored_tasks(self) -> None:
        project, stored = self.project(), list[int]()

        def count(**_: object) -> None:
            stored.append(project.queue.size())

        signals.after_task_publish.connect(count)
        self.addCleanup(signals.after_task_publish.disconnect, count)
        group(notes(project, 3), app=project.app)()
        self.assertEqual(stored, [1, 2, 3])

    def test_delayed_members_share_requests_and_can_be_revoked(self) -> None:
        project = self.project()
        with requests(project) as seen:
            result = group(notes(project, 20, countdown=3600), app=project.app)()
        self.assertEqual(batches(seen), [20])
        result.results[7].revoke()
        self.assertEqual((project.line().delayed, labels(project)), (19, ["7"]))

    def test_a_countdown_and_the_countdown_of_its_retry_take_one_request_each(self) -> None:
        project = self.project()
        project.send("note", "first")
        with requests(project) as seen:
            for retries in (0, 1):
                project.send("note", "later", countdown=3600, task_id="same", retries=retries)
        self.assertEqual([type(request) for request in seen], [wire.SendJob] * 2)
        project.app.control.revoke("same")
        self.assertEqual(project.line().delayed, 0)

    def test_delayed_tasks_with_one_id_are_each_stored_once_and_all_revoked(self) -> None:
        for partitions in (1, 8):
            project = self.project(task_publish_retry_policy=AT_ONCE)
            project.queue.declare(partitions=partitions)
            calls = notes(project, 6, countdown=3600, task_id="same")
            for skip, call in enumerate(calls[:3]):
                with requests(project, after=failing(OutcomeUnknown("cut off"), times=1, skip=skip // 2)):
                    call.apply_async()
            with requests(project, after=failing(OutcomeUnknown("cut off"), times=1, skip=1)):
                group(calls[3:], app=project.app)()
            self.assertEqual(len(project.queue.peek("Delayed")), 6)
            project.app.control.revoke("same")
            self.assertCountEqual(labels(project), numbers(6))

    def test_revoke_searches_all_queues_of_its_application_and_no_other(self) -> None:
        project = self.project()
        other = self.project(prefix=f"{project.prefix}other.")
        for each in (project, other):
            each.send("note", "later", countdown=3600, task_id="same", queue="undeclared")
        project.app.control.revoke("same")
        self.assertEqual((labels(project, "undeclared"), labels(other, "undeclared")), (["later"], []))

    def test_revoking_many_tasks_asks_neither_all_at_once_nor_each_short_queue_for_each(self) -> None:
        project, under_way = self.project(), [0]
        for number in range(10):
            project.send("note", "other", queue=f"short{number}")
        project.t.queue(f"{project.prefix}short0").send(b"of another producer")
        project.send("note", "short", countdown=3600, task_id="7", queue="short0")
        group(notes(project, 300, countdown=3600, queue="paged"), app=project.app)()
        project.send("note", "paged", countdown=3600, task_id="8", queue="paged")
        project.queue.send_many([b"of another producer"] * 300 * READ_MESSAGES_PER_ID, delay=3600)
        project.send("note", "long", countdown=3600, task_id="9")
        with requests(project, lambda _: under_way.append(under_way[-1] + 1), lambda _: under_way.append(under_way[-1] - 1)) as seen:
            project.app.control.revoke(numbers(300))
        self.assertEqual((labels(project), labels(project, "paged")), (["long"], ["paged"]))
        self.assertEqual(project.t.queue(f"{project.prefix}short0").peek("Delayed"), [])
        self.assertLessEqual(max(under_way), wire.BATCH_MAX)
        self.assertEqual(sum(isinstance(request, wire.ShowJob) for request in seen), 2 * (300 + 2))

    def test_revoke_leaves_a_dead_letter_alone(self) -> None:
        project = self.project()
        letters = project.t.queue(f"{project.prefix}failed")
        letters.declare()
        project.queue.declare()
        project.queue.amend(dead_to=letters.name)
        project.send("note", "dead", countdown=-1, task_id="same")
        with project.app.connection() as connection:
            connection.default_channel.basic_get("celery").reject()
        before = until(letters.peek)
        project.app.control.revoke("same")
        self.assertEqual([message.id for message in letters.peek()], [message.id for message in before])

    def test_a_task_that_release_0_5_has_stored_can_be_revoked(self) -> None:
        project = self.project()
        message = Envelope(b"[]", "application/json", "utf-8", {"task": "note", "id": "old", "argsrepr": "old"}, {}, "", "celery")
        project.queue.send(message.encode(), unique="0123abcd", delay=3600)
        project.t.cache.set(f"{project.prefix}celery-eta:old:0123abcd:celery", b"", ttl=3600)
        project.app.control.revoke("old")
        self.assertEqual(labels(project), ["old"])

    def test_a_batch_of_kombu_is_sent_at_its_end_unless_it_raises(self) -> None:
        project = self.project()
        with project.app.producer_or_acquire() as producer, requests(project) as seen:
            with producer.batch(max_size=3):
                for call in notes(project, 5):
                    call.apply_async(producer=producer)
            with self.assertRaises(LookupError), producer.batch():
                project.send("note", "discarded", producer=producer)
                raise LookupError
        self.assertEqual((batches(seen), labels(project)), ([3, 2], numbers(5)))


class GroupsOfWorkers(with_celery.OwnProject):
    def setUp(self) -> None:
        for patcher in (patch.object(WORKER, "pid", 1), patch.object(Postponed, "start")):
            patcher.start()
            self.addCleanup(patcher.stop)

    def test_sends_overlap_in_order_and_are_stored_once_after_the_deduplication_window(self) -> None:
        project, order = self.project(), list[str]()
        project.queue.declare(dedup_window_ms=1)
        lose = failing(OutcomeUnknown("cut off"), times=5, skip=3)

        def answer(request: Any) -> None:
            order.append("answer")
            lose(request)

        with requests(project, lambda _: order.append("ask"), answer), patch("trine.celery.process.SHORT_DEADLINE_S", WAIT_S):
            group(notes(project, 70), app=project.app)()
        self.assertEqual(labels(project), numbers(70))
        self.assertIn("ask " * 31, " ".join(order))

    def test_a_callback_that_is_a_group_is_stored_once_although_two_workers_send_it(self) -> None:
        project = self.project()
        with borrow(KEEP_SHARED_S) as agreed:
            for _ in range(2):
                context = copy_context()
                context.run(SEND_IDS.set, agreed.series())
                context.run(group(notes(project, 40), app=project.app))
        self.assertEqual(labels(project), numbers(40))

    def test_what_finds_no_room_is_postponed(self) -> None:
        project = self.project()
        project.queue.declare(messages_max=4)
        with self.assertLogs("trine.celery"), patch("trine.celery.postponed._NEXT_WARNINGS", {}):
            group(notes(project, 7), app=project.app)()
        self.assertEqual(labels(project), numbers(4))
        self.assertEqual(len(project.t.queue(f"{project.prefix}celery-postponed.sends").peek()), 3)


class SentEvents(with_celery.OwnProject):
    @contextmanager
    def received(self, project: Project) -> Iterator[Callable[[int], list[str]]]:
        """Yields a function that waits for so many events, and returns the arguments of their tasks."""
        events: list[dict[str, Any]] = []
        with project.app.connection() as connection:
            receiver = project.app.events.Receiver(connection, handlers={"task-sent": events.append})
            with receiver.consumer_context(wakeup=False) as (listening, *_):

                def await_events(count: int) -> list[str]:
                    while len(events) < count:
                        listening.drain_events(timeout=WAIT_S)
                    return [event["args"].strip("()[]',") for event in events]

                yield await_events

    def test_only_stored_tasks_are_announced(self) -> None:
        project = self.project(task_send_sent_event=True, task_publish_retry=False)
        with self.received(project) as await_events:
            with requests(project, before=failing(QueueFull("full"))):
                self.assertRaises(OperationalError, group(notes(project, 2), app=project.app))
            group(notes(project, 3), app=project.app)()
            self.assertEqual(await_events(3), numbers(3))

    def test_an_event_without_listeners_is_not_published(self) -> None:
        project = self.project(task_send_sent_event=True)
        with requests(project) as seen:
            project.send("note", "unheard")
            flush_events()
        self.assertEqual([type(request) for request in seen if isinstance(request, (*SENDS, wire.Publish))], [wire.SendJob])

    def test_a_short_lived_producer_and_its_forked_child_lose_no_event(self) -> None:
        project = self.project()
        program = (
            "import multiprocessing, sys, celery, trine.celery\n"
            "trine.celery.events.GATHER_S = 0.2\n"
            "app = celery.Celery(broker=sys.argv[1], changes={'task_send_sent_event': True})\n"
            "child = multiprocessing.get_context('fork').Process(target=app.send_task, args=['note', ['child']])\n"
            "child.start(), child.join(), app.send_task('note', ['parent'])"
        )
        with self.received(project) as await_events:
            subprocess.run([sys.executable, "-B", "-c", program, project.url], check=True)
            self.assertEqual(await_events(2), ["child", "parent"])
