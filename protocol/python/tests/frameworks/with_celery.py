"""`trine.celery`, with real workers."""

from __future__ import annotations

import logging
import os
import pickle
import signal
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, patch

import kombu
from celery import Celery, chord, exceptions, group  # type: ignore[import-untyped]
from kombu.common import Broadcast

from tests.cluster import ADDRESSES, needs_nodes
from tests.frameworks.celery_project import WAIT_S, Project, SecureNodes, kill, until
from trine._deliveries.holder import Holder
from trine._runtime.portal import PORTAL
from trine.celery.broker import Broker
from trine.celery.chords import Chord
from trine.celery.postponed import Postponed
from trine.celery.process import WORKER, caller_of, run
from trine.celery.send_ids import KEEP_SHARED_S, SendId
from trine.celery.shortcut import shortcut_of
from trine.celery.url import parse
from trine.errors import Forbidden, NoSuchQueue, OutcomeUnknown, QueueFull, TooLarge, Unauthenticated, Unreachable
from trine.jobs import Job, Queue
from trine.placement import Ring
from trine.wire import Nack, Receipt, SendJob, ShowQueue

MIB = 1024 * 1024
# Named like results, these keys fill the nodes even with Redis as main memory.
FILLER = "celery-task-meta-fill"
VISIBILITY_S = 3
SHORT_VISIBILITY: dict[str, Any] = {"broker_transport_options": {"visibility_timeout": VISIBILITY_S}}
# Nothing returns by its timeout during a test.
LONG_VISIBILITY: dict[str, Any] = {"broker_transport_options": {"visibility_timeout": 86_400}}


class Settings(unittest.TestCase):
    def test_a_wrong_url_gets_the_right_form_and_hides_its_token(self) -> None:
        tails = ["127.0.0.1:1,127.0.0.1:2", "127.0.0.1:70000", "127.0.0.1?ssl=1", "127.0.0.1?priorities=up", "127.0.0.1?tls_dir=/no/such"]
        for url in [*(f"trine://:secret@{tail}" for tail in tails), "trines://127.0.0.1", "trine://secret@127.0.0.1"]:
            for use in (lambda app: app.backend, lambda app: app.connection().transport):
                with self.subTest(url), self.assertRaisesRegex(exceptions.ImproperlyConfigured, "trine://node1:4101/node2") as raised:
                    use(Celery(broker=url, backend=url, set_as_current=False))  # type: ignore[no-untyped-call]
                self.assertNotIn("secret", str(raised.exception))

    def test_settings_that_cannot_be_kept_are_refused(self) -> None:
        cases: dict[str, Any] = {"tls_dir": {"ssl": True}, "at least 1": {"transport_options": {"visibility_timeout": "1h"}}}
        for hint, options in cases.items():
            with self.assertRaisesRegex(exceptions.ImproperlyConfigured, hint):
                kombu.Connection("trine://127.0.0.1", **options).create_transport()

    def test_a_missing_extra_is_named(self) -> None:
        program = "import sys; sys.modules['celery'] = None; import trine.celery"
        ended = subprocess.run([sys.executable, "-B", "-c", program], capture_output=True, text=True, check=False)
        self.assertIn("pip install 'trine[celery]'", ended.stderr)


@needs_nodes
class WithOneWorker(unittest.TestCase):
    project: Project

    @classmethod
    def setUpClass(cls) -> None:
        cls.project = Project(accept_content=["json", "pickle"], result_serializer="pickle")
        cls.addClassCleanup(cls.project.close)
        cls.project.start("--task-events", "--hostname=one@test")
        cls.project.send("echo", 1).get(WAIT_S)

    def test_canvas(self) -> None:
        call = self.project.call
        self.assertEqual((call("echo", 7) | call("echo"))().get(WAIT_S), 7)
        self.assertEqual(group([call("echo", n) for n in range(5)])().get(WAIT_S), list(range(5)))
        self.assertEqual(chord([call("echo", n) for n in range(30)], call("echo"))().get(WAIT_S), list(range(30)))
        nested = chord([call("echo", 1), call("echo", 2) | group(call("echo"), call("echo"))], call("echo"))
        self.assertEqual(nested().get(WAIT_S), [1, [2, 2]])

    def test_a_failed_member_fails_its_chord(self) -> None:
        call = self.project.call
        callback = call("note", "callback", immutable=True).on_error(call("note", "errback", immutable=True))
        result = chord([call("echo", 1), call("fail")], callback)()
        self.assertRegex(repr(result.get(WAIT_S, propagate=False)), "ChordError.*no such order")
        self.project.await_run("errback")
        self.assertNotIn("callback", self.project.runs())

    def test_a_retry_keeps_its_id_and_can_be_revoked(self) -> None:
        self.assertEqual(self.project.send("retry", 0.1).get(WAIT_S), 2)
        waiting = self.project.send("retry", 3600)
        until(lambda: waiting.state == "RETRY")
        waiting.revoke()
        self.assertEqual(self.project.line().delayed, 0)
        self.assertRaises(exceptions.TaskRevokedError, waiting.get, WAIT_S)

    def test_a_task_does_not_overtake_the_command_that_revokes_it(self) -> None:
        broker = Broker(parse(self.project.url))
        for number in range(10):
            self.project.app.control.revoke_by_stamped_headers({"order": [number]})
            shown = PORTAL.wait(broker.topic("celery.pidbox").show())
            self.assertEqual({line.backlog for line in shown.subscriptions}, {0})

    def test_what_cannot_run_is_dead(self) -> None:
        project = self.project
        project.send("reject")
        project.send("misspelt")
        project.queue.send("foreign")
        with project.app.producer_or_acquire() as producer:
            producer.publish("{", routing_key="celery", content_type="application/json", content_encoding="utf-8", headers={"task": "echo", "id": "1"})
        until(lambda: project.line().dead == 4)
        reasons = "\n".join(message.reason for message in project.queue.peek("Dead"))
        self.assertRegex(reasons, "^Reject: .*malformed.*\nunknown task 'misspelt'\nnot a message of trine.celery.*\nDecodeError")

    def test_the_task_of_a_killed_child_runs_again(self) -> None:
        self.assertEqual(self.project.send("die_once").get(WAIT_S), "survived")

    def test_large_messages_and_results(self) -> None:
        project = self.project
        for value in (os.urandom(MIB - 8192), bytes(3 * MIB), os.urandom(2 * MIB)):
            self.assertTrue(project.send("echo", value, serializer="pickle").get(WAIT_S) == value)
        with self.assertRaisesRegex(TooLarge, "send its address"):
            project.send("echo", os.urandom(MIB) * 65, serializer="pickle")
        result = project.send("noise", 2 * MIB)
        self.assertEqual(len(result.get(WAIT_S)), 2 * MIB)
        result.forget()
        self.assertEqual(list(project.t.cache.keys(f"{project.prefix}celery-task-meta-{result.id}")), [])

    def test_inspect_and_events(self) -> None:
        project, events = self.project, list[dict[str, Any]]()
        with project.app.connection() as connection:
            receiver = project.app.events.Receiver(connection, handlers={"*": events.append}, routing_key="task.#")
            with receiver.consumer_context(wakeup=False) as (listening, *_):
                result = project.send("gated", "watched")
                project.await_run("watched")
                inspect = project.app.control.inspect(["one@test"], timeout=WAIT_S)
                until(lambda: [task["id"] for task in inspect.active()["one@test"]] == [result.id])
                project.open_gate("watched")
                while len(own := [event["type"] for event in events if event["uuid"] == result.id]) < 3:
                    listening.drain_events(timeout=WAIT_S)
        self.assertEqual(own, ["task-received", "task-started", "task-succeeded"])

    def test_a_forked_producer_and_its_parent_both_work(self) -> None:
        def works() -> bool:
            return bool(self.project.app.control.ping(["one@test"], timeout=WAIT_S) and self.project.send("echo", 1).get(WAIT_S))

        self.assertTrue(works())
        child = os.fork()
        if not child:
            try:
                os._exit(0 if works() else 1)
            finally:
                os._exit(2)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        self.assertTrue(works())


@needs_nodes
class OwnProject(unittest.TestCase):
    def project(self, *args: Any, **settings: Any) -> Project:
        project = Project(*args, **settings)
        self.addCleanup(project.close)
        return project

    def on_own_nodes(self, shares: str = "") -> tuple[SecureNodes, Project]:
        nodes = SecureNodes(shares)
        self.addCleanup(nodes.close)
        nodes.start(*nodes.NAMES)
        project = self.project(nodes.endpoints, nodes.token, nodes.ca)
        until(lambda: project.t.status().level >= 6)
        return nodes, project


class WithoutWorker(OwnProject):
    def test_a_result_expires_and_a_success_is_final(self) -> None:
        project = self.project(result_expires=600)
        backend = project.app.backend
        backend.store_result("id", {"done": 1}, "PROGRESS")
        seen = []

        def finish(meta: dict[str, Any]) -> None:
            seen.append(meta["status"])
            backend.mark_as_done("id", 5)

        self.assertEqual(project.app.AsyncResult("id").get(WAIT_S, on_message=finish), 5)
        self.assertEqual(seen, ["PROGRESS", "SUCCESS"])
        backend.mark_as_failure("id", ValueError())
        self.assertEqual(pickle.loads(pickle.dumps(backend)).get_state("id"), "SUCCESS")
        self.assertTrue(0 < (project.t.cache.ttl(f"{project.prefix}celery-task-meta-id") or 0) <= 600)
        self.assertRaises(exceptions.TimeoutError, project.app.AsyncResult("other").get, 0.01)

    def test_a_chord_counts_each_member_once_and_calls_back_once(self) -> None:
        project = self.project()
        backend = project.app.backend

        def finish(index: int) -> None:
            request = SimpleNamespace(id=f"member {index}", group="group", group_index=index, chord=project.call("echo"))
            backend.on_chord_part_return(request, "SUCCESS", index)

        project.queue.declare(dedup_window_ms=1)
        backend.set_chord_size("group", 2)
        backend.add_to_chord("group", SimpleNamespace(id="member 2"))
        for index in (1, 1, 1, 0, 0):
            finish(index)
        self.assertEqual(project.line().ready, 0)
        with patch.object(Chord, "remove", side_effect=RuntimeError("dies after the send")):
            self.assertRaises(RuntimeError, finish, 2)
        with ThreadPoolExecutor(6) as threads:
            list(threads.map(finish, [0, 1, 2] * 2))
        (callback,) = project.queue.peek()
        self.assertIn("[[[0, 1, 2]]", callback.text)
        finish(0)
        self.assertEqual(list(project.t.cache.keys(f"{project.prefix}celery-chord:{{group}}:")), [])

        backend.apply_chord(("group", []), None)
        finish(0)
        backend.set_chord_size("group", 2)
        finish(1)
        self.assertEqual(project.line().ready, 2, "the same id can be used again")

    def test_a_member_that_overtakes_its_postponed_addition_does_not_complete_the_chord(self) -> None:
        project = self.project()
        backend, callback = project.app.backend, project.call("echo")
        parent = SimpleNamespace(id="parent", group="group", group_index=0, chord=callback)
        backend.set_chord_size("group", 1)
        with (
            patch.object(Celery, "current_task", SimpleNamespace(request=parent)),
            patch.object(WORKER, "pid", os.getpid()),
            patch.object(Chord, "add", side_effect=TooLarge("the cache is full")),
            patch("trine.celery.postponed.Postponed.add"),
        ):
            backend.add_to_chord("group", SimpleNamespace(id="added"))
        other_worker = type(backend)(app=project.app, url=project.app.conf.result_backend)
        other_worker.on_chord_part_return(SimpleNamespace(id="added", group="group", group_index=1, chord=callback), "SUCCESS", 1)
        backend.on_chord_part_return(parent, "SUCCESS", 0)
        (sent,) = project.queue.peek()
        self.assertIn("[[[0, 1]]", sent.text)

    def test_a_failed_chord_completes_when_its_members_succeed_after_all(self) -> None:
        project = self.project(result_expires=600)
        backend, callback = project.app.backend, project.call("echo", task_id="callback")
        backend.set_chord_size("group", 2)

        def finish(index: int, state: str, result: object) -> None:
            backend.on_chord_part_return(SimpleNamespace(id=str(index), group="group", group_index=index, chord=callback), state, result)

        with self.assertLogs("trine.celery") as logs:
            finish(0, "FAILURE", ValueError())
            finish(1, "FAILURE", ValueError())
            self.assertTrue(0 < (project.t.cache.ttl(f"{project.prefix}celery-chord:{{group}}:member:0") or 0) <= 600)
            finish(1, "SUCCESS", 1)
        self.assertEqual((len(logs.records), backend.get_state("callback"), project.line().ready), (1, "FAILURE", 0))
        finish(0, "SUCCESS", 0)
        (sent,) = project.queue.peek()
        self.assertIn("[[[0, 1]]", sent.text)

    def test_a_producer_is_told_that_the_cluster_is_too_old(self) -> None:
        project = self.project()
        too_old = AsyncMock(return_value=project.t.status()._replace(level=5))
        with patch.object(caller_of(parse(project.url)), "call", too_old), self.assertRaisesRegex(exceptions.OperationalError, "needs feature level 6"):
            kombu.Connection(project.url).ensure_connection(max_retries=0)

    def test_a_postponed_size_completes_its_chord(self) -> None:
        project = self.project(result_expires=600)
        app = project.app
        app.backend.apply_chord(("group", [app.GroupResult("inner", [app.AsyncResult("member")])]), None)
        app.backend.on_chord_part_return(SimpleNamespace(id="member", group="group", group_index=0, chord=project.call("echo")), "SUCCESS", 7)
        for _ in range(2):
            app.backend._apply({"chord": "group", "changes": [{"size": 1}]})
        (callback,) = project.queue.peek()
        self.assertIn("[[[[7]]]", callback.text)
        self.assertTrue(0 < (project.t.cache.ttl(f"{project.prefix}celery-taskset-meta-group") or 0) <= 600)

    def test_revoke_needs_no_room_and_pushes_out_no_task(self) -> None:
        for policy in ({}, {"overflow": "DropOldest"}):
            project = self.project()
            project.queue.declare(messages_max=2, **policy)
            project.send("note", "innocent")
            project.send("echo", 1, countdown=3600).revoke()
            self.assertEqual((project.line().ready, project.line().delayed), (2, 0))

    def test_a_send_whose_answer_is_lost_is_stored_once(self) -> None:
        project, publish, attempts = self.project(), Broker.publish, []

        async def lose_first_answer(*args: Any) -> None:
            await publish(*args)
            attempts.append(args)
            if len(attempts) == 1:
                raise OutcomeUnknown("cut off")

        with patch.object(Broker, "publish", lose_first_answer):
            project.send("echo", 1)
        self.assertEqual((len(attempts), project.line().ready), (2, 1))

    def test_a_finished_task_that_comes_back_to_its_worker_does_not_run_again(self) -> None:
        project = self.project()
        project.send("echo", 1)
        caller = caller_of(parse(project.url))

        async def come_back() -> None:
            leases, queue = Holder(caller, logging.getLogger()), Queue(caller, project.queue.name)
            (held,) = leases.add(await queue.get_many(1, visibility=0.001))
            # After an outage, the next delivery can be on its way while the acknowledgement is refused.
            again = await queue.get_many(1, wait=WAIT_S, visibility=3600)
            held.outcome = "ack"
            await leases.report([held])
            self.assertEqual(leases.add(again), [])

        PORTAL.wait(come_back())
        project.await_empty()

    def test_priorities_in_either_order(self) -> None:
        for query, order in (("", [9, 3, 0]), ("&priorities=redis", [0, 3, 9])):
            project = self.project(query=query)
            for priority in (3, 0, 9):
                project.send("echo", priority, priority=priority)
            with project.app.connection() as connection:
                self.assertEqual([connection.default_channel.basic_get("celery").payload[0][0] for _ in order], order)
            self.assertEqual(project.app.control.purge(), 3)

    def test_exchanges_route_by_the_bindings_of_other_connections(self) -> None:
        project = self.project()
        with project.app.connection() as connection:
            kombu.Queue("celery", kombu.Exchange("orders", "topic"), "*.paid.#")(connection).declare()
        with project.app.connection() as connection:
            connection.Producer().publish(1, "eu.paid", exchange="orders", headers={"task": "echo"})
            with self.assertRaisesRegex(NoSuchQueue, "no queue is bound"):
                connection.Producer().publish(2, "eu.sent", exchange="orders", headers={"task": "echo"})
        self.assertEqual(project.line().ready, 1)

    def test_a_broadcast_task_reaches_each_consumer(self) -> None:
        project, got = self.project(), list[object]()
        with project.app.connection() as connection:
            for _ in range(2):
                connection.Consumer([Broadcast("all")], callbacks=[lambda body, _: got.append(body[0])]).consume()
            project.send("echo", 1, queue=Broadcast("all"))
            while len(got) < 2:
                connection.drain_events(timeout=WAIT_S)
        self.assertEqual(got, [[1], [1]])

    def test_a_queue_with_partitions(self) -> None:
        project = self.project()
        project.queue.declare(partitions=2)
        project.send("echo", 0, countdown=3600).revoke()
        for number in range(1, 30):
            with patch.multiple(WORKER, pid=number % 2):  # A worker sends in another way.
                project.send("echo", number)
        with project.app.connection() as connection, connection.SimpleQueue("celery") as queue:
            self.assertEqual(sorted(queue.get(timeout=WAIT_S).payload[0][0] for _ in range(30)), list(range(30)))
        self.assertEqual(project.queue.peek("Delayed"), [])

    def test_searches_find_a_task_by_its_name(self) -> None:
        project = self.project()
        project.send("note", "other")
        project.send("echo", b"\xff", serializer="pickle")
        command = [os.environ["TRINE"], "queue", "search", project.queue.name, "--task=echo", "--json"]
        found = subprocess.check_output(command, env={"TRINE_ENDPOINTS": os.environ["TRINE_ADDRESSES"]}, text=True)
        self.assertEqual((found.count('"task":"echo"'), found.count('"task":"note"')), (1, 0))


class SendsOfWorkers(OwnProject):
    """The test is the worker, and repeats its postponed writes step by step."""

    def setUp(self) -> None:
        for patcher in (
            patch.object(WORKER, "pid", 1),
            patch.object(Postponed, "start"),
            patch.object(Broker, "try_publish", return_value=False),
            patch("trine.celery.postponed.WARN_S", 0),
        ):
            patcher.start()
            self.addCleanup(patcher.stop)

    def forgetful(self, **policy: Any) -> Project:
        project = self.project()
        project.queue.declare(dedup_window_ms=1, **policy)
        return project

    def cut_off_until_done(self, project: Project) -> Any:
        """Loses the answer to the first send, and lets the next attempt begin only when the task has been acknowledged."""
        caller = caller_of(parse(project.url))
        call, done = caller.call, list[Job]()

        async def lose_answer(request: Any, *args: Any, **options: Any) -> Any:
            answer = await call(request, *args, **options)
            if isinstance(request, SendJob) and not done:
                queue = Queue(caller, project.queue.name)
                done.extend(await queue.get_many(1, wait=WAIT_S))
                await queue.ack_many(done)
                raise OutcomeUnknown("cut off")
            return answer

        self.addCleanup(lambda: self.assertEqual(len(done), 1))
        return patch.object(caller, "call", lose_answer)

    def take_postponed(self, project: Project) -> tuple[Postponed, Job]:
        postponed: Postponed = project.app.connection().transport.sender.postponed
        (job,) = PORTAL.wait(postponed._queue.get_many(1, wait=WAIT_S))
        return postponed, job

    def repeat_next(self, project: Project) -> None:
        postponed, job = self.take_postponed(project)
        if postponed._repeat_job(job):
            PORTAL.wait(job.ack())

    def test_a_repeat_after_the_deduplication_window_stores_nothing(self) -> None:
        for partitions, countdown in ((1, None), (1, 0.3), (16, None), (16, 0.3)):
            with self.subTest(partitions=partitions, countdown=countdown):
                project = self.forgetful(partitions=partitions)
                with self.cut_off_until_done(project):
                    project.send("echo", 1, countdown=countdown)
                self.assertEqual(project.queue.size(), 0)

    def test_a_repeated_broadcast_is_published_once(self) -> None:
        project = self.project()
        topic = project.t.topic(f"{project.prefix}celery-exchange.all")
        topic.declare()
        project.t.queue(topic.name).amend(dedup_window_ms=1)
        topic.subscribe(project.queue.name)
        with self.cut_off_until_done(project):
            project.send("echo", 1, queue=Broadcast("all"))
        topic.publish("next")
        self.assertEqual(until(project.queue.peek)[0].text, "next")

    def test_a_repeat_whose_id_is_forgotten_is_dead_until_a_redrive(self) -> None:
        project = self.forgetful()
        with patch("trine.celery.sender.KEEP_S", 0.001), self.cut_off_until_done(project):
            result = project.send("echo", 1)
        with project.app.connection() as connection:
            self.assertIsNone(connection.default_channel.basic_get("celery"))
            (dead,) = until(lambda: project.queue.peek("Dead"))
            self.assertRegex(dead.reason, f"may have run before.*trine queue redrive.*{result.id}")
            project.queue.redrive()
            self.assertTrue(connection.default_channel.basic_get("celery").delivery_info["redelivered"])

    def test_a_doubtful_task_runs_after_its_return_from_a_dead_letter_queue(self) -> None:
        project = self.forgetful()
        letters = project.t.queue(f"{project.prefix}letters")
        letters.declare()
        command, variables = [os.environ["TRINE"], "queue"], {"TRINE_ENDPOINTS": ADDRESSES}
        subprocess.check_output([*command, "set", project.queue.name, "--dead-to", letters.name], env=variables)
        with patch("trine.celery.sender.KEEP_S", 0.001), self.cut_off_until_done(project):
            project.send("echo", 1)
        with project.app.connection() as connection:
            self.assertIsNone(connection.default_channel.basic_get("celery"))
            until(letters.size)
            subprocess.check_output([*command, "move", letters.name, "--to", project.queue.name], env=variables)
            until(project.queue.peek)
            self.assertIsNotNone(connection.default_channel.basic_get("celery"))

    def assert_unmarked(self, project: Project) -> None:
        (job,) = project.queue.get_many(2)
        self.assertIn(b'"second":false', job.body)
        project.queue.ack_many([job])

    def test_a_long_outage_with_nothing_in_flight_leaves_no_doubt(self) -> None:
        project, publish, errors = self.forgetful(), Broker.publish, [Unreachable("down")] * 2

        async def after_outage(*args: Any) -> None:
            if errors:
                raise errors.pop()
            await publish(*args)

        with patch("trine.celery.sender.KEEP_S", 0.001), patch.object(Broker, "publish", after_outage):
            project.send("echo", 1)
        self.assert_unmarked(project)

    def test_a_long_wait_for_room_leaves_no_doubt_but_a_lost_delivery_does(self) -> None:
        project = self.forgetful()
        project.queue.drain()
        project.send("echo", 1)
        with patch("trine.celery.send_ids.KEEP_SHARED_S", 0.001):
            self.repeat_next(project)
            project.queue.resume()
            postponed, job = self.take_postponed(project)
            postponed._repeat_job(job)
            self.assert_unmarked(project)
            project.t.call(Nack(job.queue, Receipt(job.id, job.token), 100))
            self.repeat_next(project)
        self.assertIn('"second":true', project.queue.peek()[0].text)

    def test_a_task_in_the_cache_is_in_doubt_after_its_sender_dies(self) -> None:
        project = self.forgetful()
        with patch("trine.celery.sender.KEEP_S", 0.001), patch.object(Broker, "publish", side_effect=QueueFull("the quota is used up", 0, "group_full")):
            project.send("echo", 1)
        postponed = project.app.connection().transport.sender.postponed
        with patch.object(postponed._store, "delete", side_effect=RuntimeError("dies after the send")):
            self.assertRaises(RuntimeError, postponed._repeat_keys)
        self.assert_unmarked(project)
        with patch("trine.celery.postponed.KEY_TURN_S", 2):
            until(postponed._repeat_keys)
        self.assertIn('"second":true', project.queue.peek()[0].text)

    def after(self, seconds: float) -> Any:
        return patch("trine.celery.doubt.time", SimpleNamespace(time=lambda: time.time() + seconds))

    def test_a_postponed_callback_stays_in_doubt_because_another_process_may_send_it(self) -> None:
        project = self.forgetful()
        project.queue.drain()
        self.end_chord(project, "group")
        with patch("trine.celery.postponed.ARRIVAL_S_MAX", -1):
            self.repeat_next(project)
        project.queue.resume()
        with self.after(KEEP_SHARED_S), patch("trine.celery.postponed.TURN_S", 2 * KEEP_SHARED_S):
            self.repeat_next(project)
        self.assertIn('"second":true', project.queue.peek()[0].text)

    def test_a_refusal_ends_the_doubt_only_when_no_request_can_still_arrive(self) -> None:
        for refused_after_s, mark in ((3600, '"second":false'), (0, '"second":true')):
            project = self.forgetful()
            project.queue.drain()
            project.send("echo", 1)
            _, lost = self.take_postponed(project)
            project.t.call(Nack(lost.queue, Receipt(lost.id, lost.token), 0))
            self.repeat_next(project)
            with patch("trine.celery.postponed.TURN_S", 2 * KEEP_SHARED_S):
                # The deadline from the first refusal has to count, not a new one.
                with self.after(refused_after_s), patch("trine.celery.postponed.ARRIVAL_S_MAX", KEEP_SHARED_S):
                    self.repeat_next(project)
                project.queue.resume()
                with self.after(KEEP_SHARED_S):
                    self.repeat_next(project)
            self.assertIn(mark, project.queue.peek()[0].text)

    def fill_cache(self, project: Project) -> None:
        with self.assertRaises(TooLarge):
            for number in range(5000):
                project.t.cache.set(f"{project.prefix}{FILLER}{{sends}}{number}", b"x", through=True)

    def test_a_task_leaves_a_full_cache(self) -> None:
        _, project = self.on_own_nodes("messages = 1, cache_bytes = 5000")
        for number in range(2):
            project.send("echo", number)
        self.fill_cache(project)
        postponed = project.app.connection().transport.sender.postponed
        self.assertFalse(postponed._repeat_keys())
        project.queue.purge()
        self.assertTrue(postponed._repeat_keys())
        self.assert_unmarked(project)

    def with_postponed_task(self, shares: str) -> Project:
        _, project = self.on_own_nodes(shares)
        # A quota applies to each group.
        ring = Ring(PORTAL.wait(caller_of(parse(project.url)).groups()))
        shared = ring.group("queue", f"{project.prefix}celery-postponed.sends")
        name = next(name for name in map(str, range(1000)) if ring.group("queue", project.prefix + name) == shared)
        project.queue = project.t.queue(project.prefix + name)
        project.queue.declare()
        project.queue.drain()
        with patch("trine.celery.sender.KEEP_S", 0.001):
            project.send("echo", 1, queue=name)
        project.queue.resume()
        return project

    def test_a_full_quota_with_a_full_cache_is_reported_and_ends_when_either_has_room(self) -> None:
        for freed in ("quota", "cache"):
            project = self.with_postponed_task("messages = 2, cache_bytes = 5000")
            project.queue.send("other")
            self.fill_cache(project)
            self.repeat_next(project)
            with self.assertLogs("trine.celery", "ERROR") as logs:
                self.repeat_next(project)
            self.assertRegex(logs.output[0], "Raise.*quota of messages.*quota of cache")
            if freed == "quota":
                project.queue.purge()
            else:
                project.t.cache.delete_prefix(f"{project.prefix}{FILLER}{{sends}}")
            self.repeat_next(project)
            project.app.connection().transport.sender.postponed._repeat_keys()
            self.assertEqual(sum('"second":false' in message.text for message in project.queue.peek()), 1)

    def test_postponed_tasks_that_fill_the_quota_drain_once(self) -> None:
        project = self.with_postponed_task("messages = 1")
        self.repeat_next(project)
        postponed, job = self.take_postponed(project)
        self.assertTrue(postponed._repeat_job(job))
        self.assertFalse(postponed._repeat_keys())
        # Its worker dies before the acknowledgement.
        project.t.call(Nack(job.queue, Receipt(job.id, job.token), 0))
        self.repeat_next(project)
        self.assertTrue(postponed._repeat_keys())
        self.assert_unmarked(project)
        self.assertFalse(postponed._repeat_keys())

    def test_a_callback_is_stored_once_although_its_sender_dies(self) -> None:
        project = self.forgetful(partitions=2)
        backend = project.app.backend
        member = SimpleNamespace(id="member", group="group", group_index=0, chord=project.call("echo"))
        backend.set_chord_size("group", 1)
        with patch.object(Chord, "remove", side_effect=RuntimeError("dies after the send")):
            self.assertRaises(RuntimeError, backend.on_chord_part_return, member, "SUCCESS", 1)
        project.queue.ack_many(project.queue.get_many(1, wait=WAIT_S))
        backend.on_chord_part_return(member, "SUCCESS", 1)
        self.assertEqual(project.queue.size(), 0)

    def test_later_callbacks_do_not_end_a_postponed_one(self) -> None:
        project = self.forgetful()
        for name, change in (("postponed", project.queue.drain), ("later", project.queue.resume)):
            change()
            self.end_chord(project, name)
        self.repeat_next(project)
        self.assertEqual(project.queue.size(), 2)

    def end_chord(self, project: Project, name: str) -> None:
        project.app.backend.set_chord_size(name, 1)
        project.app.backend.on_chord_part_return(SimpleNamespace(id="member", group=name, group_index=0, chord=project.call("echo")), "SUCCESS", 1)

    def test_a_postponed_task_is_stored_once_after_a_late_repeat_or_a_redrive(self) -> None:
        project = self.forgetful()
        project.queue.drain()
        with patch("trine.celery.postponed.KEYS_PER_TARGET", 1):
            for number in range(3):
                project.send("echo", number)
        project.queue.resume()
        with patch.object(Broker, "publish", side_effect=Forbidden("not yet")), self.assertLogs("trine.celery"):
            self.repeat_next(project)
        postponed, late = self.take_postponed(project)
        project.t.call(Nack(late.queue, Receipt(late.id, late.token), 0))
        self.repeat_next(project)
        self.repeat_next(project)
        postponed._repeat_job(late)
        self.assertEqual(project.queue.size(), 2)
        project.t.queue(late.queue).redrive()
        self.repeat_next(project)
        self.assertEqual(project.queue.size(), 3)

    def test_only_the_full_queue_of_an_exchange_gets_a_postponed_task(self) -> None:
        project, exchange = self.forgetful(), kombu.Exchange("orders", "fanout")
        project.queue.drain()
        with project.app.connection() as connection:
            for name in ("a", "celery", "z"):
                kombu.Queue(name, exchange)(connection).declare()
            connection.Producer().publish(1, exchange="orders", headers={"task": "echo"})
        queues = [project.t.queue(project.prefix + name) for name in ("a", "celery", "z")]
        self.assertEqual([queue.size() for queue in queues], [1, 0, 1])
        project.queue.resume()
        self.repeat_next(project)
        self.assertEqual([queue.size() for queue in queues], [1, 1, 1])

    def test_tasks_and_callbacks_do_not_use_up_the_deduplication_ids(self) -> None:
        _, project = self.on_own_nodes("dedup_ids = 5")
        with patch("trine.celery.process.through_outage", lambda work: work()):
            for number in range(15):
                project.send("echo", number)
                self.end_chord(project, str(number))
        self.assertEqual(project.queue.size(), 30)

    def test_a_worker_waits_at_the_end_of_the_reserve_and_keeps_its_id(self) -> None:
        project, send, attempts = self.forgetful(), SendId.send, list[object]()

        async def run_out_of_space(*args: Any) -> Any:
            """Stores the task and then its postponed copy, but refuses what would be the repeats after lost answers."""
            attempts.append(sent := await send(*args))
            if len(attempts) <= 2:
                args[-1].note_unknown(time.time())
                raise QueueFull("node1 is short of space", 0, "short_of_space")
            return sent

        with patch.object(SendId, "send", run_out_of_space), self.assertLogs("trine.celery") as logs:
            project.send("echo", 1)
        self.assertIn("waiting for room", logs.output[-1])
        self.repeat_next(project)
        self.assertEqual((project.queue.size(), project.t.queue(f"{project.prefix}celery-postponed.sends").size()), (1, 0))

    def test_a_worker_waits_if_it_cannot_postpone(self) -> None:
        _, project = self.on_own_nodes("messages = 1, cache_bytes = 500")
        project.send("echo", 1)
        with self.assertLogs("trine.celery") as logs, ThreadPoolExecutor(1) as thread:
            sending = thread.submit(project.send, "echo", 2)
            try:
                until(lambda: sending.done() or "waiting for room" in str(logs.output))
                self.assertFalse(sending.done())
            finally:
                project.queue.purge()
            sending.result(WAIT_S)
        self.assertIn("[[2]", project.queue.peek()[0].text)


class WithoutRoom(OwnProject):
    def send_workflows(self, project: Project) -> list[tuple[Any, object]]:
        """Returns each result with its expected value."""
        call = project.call
        return [
            (project.send("retry_acked_early"), 2),
            ((call("echo", 1) | call("echo"))(), 1),
            (chord([call("echo", 1), call("grow_chord")], call("echo"))(), [1, "grown", "added"]),
            ((call("echo", 3) | chord([call("echo"), call("echo")], call("echo")))(), [3, 3]),
        ]

    def assert_results(self, expected: list[tuple[Any, object]]) -> None:
        for result, value in expected:
            self.assertEqual(result.get(WAIT_S), value)

    def test_a_draining_and_then_full_queue_loses_nothing(self) -> None:
        project = self.project()
        expected = self.send_workflows(project)
        revoked = project.send("note", "revoked", countdown=3600)
        project.queue.drain()
        project.start("--pool=gevent")
        revoked.revoke()
        project.await_empty()
        until(lambda: "postponed" in project.log())
        project.queue.amend(messages_max=2)
        project.queue.resume()
        self.assert_results(expected)
        self.assertRaises(exceptions.TaskRevokedError, revoked.get, WAIT_S)

    def test_a_full_cache_loses_nothing(self) -> None:
        _, project = self.on_own_nodes()
        expected = self.send_workflows(project)
        expired = project.send("echo", 1, expires=0.001)
        ring = Ring(len(project.t.status().groups))
        tags = {ring.group("queue", f"{{{number}}}"): number for number in range(100)}
        for tag in tags.values():
            for number, size in enumerate([MIB, *(MIB >> shift for shift in range(21))]):
                with suppress(TooLarge):
                    project.t.cache.set(f"{project.prefix}{FILLER}{{{tag}}}{number}", bytes(size))
        last = project.send("note", "last", countdown=0.5)
        project.start("--queues=celery,new")
        project.await_run("last")
        project.await_empty()
        self.assertEqual(last.state, "PENDING")
        project.t.cache.delete_prefix(f"{project.prefix}{FILLER}")
        self.assert_results([*expected, (last, "last")])
        self.assertRaises(exceptions.TaskRevokedError, expired.get, WAIT_S)

    def test_a_worker_starts_and_drains_a_backlog_at_the_reserve(self) -> None:
        nodes, project = self.on_own_nodes()
        expected = self.send_workflows(project)
        large, too_large = project.send("noise", 2 * MIB), project.send("noise", 13 * MIB)
        nodes.kill(*nodes.NAMES)
        # Workers may use half of the reserve, so this leaves two thirds of it.
        free_kib = int(Path("/proc/meminfo").read_text().partition("MemAvailable:")[2].split()[0])
        nodes.start(*nodes.NAMES, reserve_mib=free_kib // 1024 * 3 // 2)
        worker = project.start("--concurrency=1", "--max-tasks-per-child=4", mingles=True)
        self.assertRaises(QueueFull, until, project.app.control.ping)
        project.await_empty()
        worker.terminate()
        worker.wait(WAIT_S)
        nodes.kill(*nodes.NAMES)
        nodes.start(*nodes.NAMES, cache_mib=64)
        project.start()
        self.assert_results(expected)
        self.assertEqual(len(large.get(WAIT_S)), 2 * MIB)
        self.assertRaisesRegex(TooLarge, "too many to postpone", too_large.get, WAIT_S)
        until(lambda: project.t.queue(f"{project.prefix}celery-postponed.parts").size() == 0)

    def test_a_full_quota_of_messages_loses_nothing_and_stops_no_worker(self) -> None:
        _, project = self.on_own_nodes("messages = 4")
        project.queue.declare(max_deliveries=1, visibility_ms=VISIBILITY_S * 1000)
        project.send("fan_out", 20)
        worker = project.start("--concurrency=1", "--prefetch-multiplier=1")
        project.await_run("sent")
        kill(worker)
        project.start()
        until(lambda: len(project.runs()) == 21 and not list(project.t.cache.keys(f"{project.prefix}celery-postponed")))
        project.await_empty()
        self.assertCountEqual(project.runs(), ["sent", *map(str, range(20))])

    def test_the_rpc_backend_gets_the_results_of_a_chain_in_a_temporary_queue(self) -> None:
        project = self.project(result_backend="rpc://")
        result = (project.call("echo", 7) | project.call("echo")).delay()
        self.addCleanup(project.app.backend.result_consumer.stop)
        self.assertRegex(project.app.backend.binding.name, r"^celery-reply\.[-0-9a-f]{36}$")
        project.start("--concurrency=1")
        self.assertEqual([result.get(WAIT_S), result.parent.get(WAIT_S)], [7, 7])

    def test_an_unread_result_of_the_rpc_backend_expires(self) -> None:
        project = self.project(result_backend="rpc://", result_expires=0.05)
        project.send("gated", "unread", reply_to="reader")
        project.open_gate("unread")
        project.start("--concurrency=1")
        project.await_empty()
        until(lambda: project.t.queue(f"{project.prefix}reader").size() == 0)


class Acknowledgements(OwnProject):
    def test_a_message_leaves_its_queue_before_its_task_starts_or_with_acks_late_after_it_ends(self) -> None:
        project = self.project(**LONG_VISIBILITY)
        project.start()
        for task, in_flight in (("gated_acked_early", 0), ("gated", 1)):
            with self.subTest(task):
                result = project.send(task, task)
                project.await_run(task)
                self.assertEqual(project.line().in_flight, in_flight)
                project.open_gate(task)
                self.assertEqual(result.get(WAIT_S), task)
                project.await_empty()
        self.assertEqual(project.line().dead, 0)
        self.assertEqual(project.runs(), ["gated_acked_early", "gated_acked_early ended", "gated", "gated ended"])


class Lifetimes(OwnProject):
    def test_a_task_and_a_countdown_of_three_visibility_timeouts_run_once(self) -> None:
        projects = {pool: self.project(**SHORT_VISIBILITY) for pool in ("prefork", "threads", "gevent", "solo")}
        gil = projects["solo"].folder / "long"
        os.mkfifo(gil)
        for pool, project in projects.items():
            project.start(f"--pool={pool}")
        # Starting takes so much CPU time that a renewal could be late.
        for project in projects.values():
            project.send("echo", 1).get(WAIT_S)
            project.await_empty()
        for pool, project in projects.items():
            # With one allowed delivery, a message whose timeout ends is dead.
            project.queue.declare(max_deliveries=1)
            project.send("hold_gil" if pool == "solo" else "gated", "long")
        for project in projects.values():
            project.await_run("long")
        countdowns = [projects[pool].send("note", "later", countdown=3 * VISIBILITY_S) for pool in ("prefork", "threads", "gevent")]
        for countdown in countdowns:
            countdown.get(WAIT_S)
        for pool, project in projects.items():
            with self.subTest(pool):
                self.assertEqual(project.line().dead, 0)
                os.close(os.open(project.folder / "long", os.O_WRONLY | os.O_CREAT))
                project.await_empty()
                self.assertEqual(project.runs(), ["long"] if pool == "solo" else ["long", "later", "long ended"])

    def test_a_shutdown_uses_no_attempts(self) -> None:
        projects = {stop: self.project(**LONG_VISIBILITY) for stop in (signal.SIGTERM, signal.SIGQUIT)}
        workers = {stop: project.start("--concurrency=1") for stop, project in projects.items()}
        for stop, project in projects.items():
            project.queue.declare(max_deliveries=1)
            for label in "abcdef":
                project.send("gated", label)
            project.await_run("a")
            until(lambda: project.line().in_flight == 4)  # noqa: B023
            workers[stop].send_signal(stop)
        warm, cold = projects.values()
        until(lambda: "Warm shutdown" in warm.log())
        warm.open_gate("a")
        for worker in workers.values():
            worker.wait(WAIT_S)
        self.assertEqual((warm.line().ready, warm.line().in_flight, warm.runs()), (5, 0, ["a", "a ended"]))
        self.assertEqual((cold.line().ready, cold.line().in_flight, cold.runs()), (6, 0, ["a"]))

    def test_a_worker_starts_on_a_backlog_and_is_killed(self) -> None:
        project = self.project(worker_prefetch_multiplier=1, **SHORT_VISIBILITY)
        member = project.call("note", "revoked", countdown=3600, task_id="member")
        callback = chord([member, project.call("echo", 1)], project.call("echo"))()
        self.assertEqual(project.line().delayed, 1)
        project.app.control.revoke("member")
        self.assertEqual(project.line().delayed, 0)
        for queue in ["celery"] * 40 + ["other"] * 40:
            project.send("note", queue, queue=queue)
        worker = project.start("--pool=threads", "--concurrency=1", "--queues=celery,other")

        self.assertRegex(repr(callback.get(WAIT_S, propagate=False)), "ChordError.*TaskRevokedError")
        until(lambda: len(project.runs()) == 80)
        self.assertEqual(set(project.runs()[:40]), {"celery", "other"}, "the queues take turns")

        project.queue.pause()
        for task in ["note"] * 40 + ["gated"] * 10:
            project.send(task, task)
        project.queue.resume()
        project.await_run("gated")
        until(lambda: project.line().in_flight == 1)  # What it has taken ahead goes back.
        kill(worker)
        until(lambda: project.line().ready == 10)

    def test_a_worker_with_tls_and_a_token_outlasts_a_failover_and_an_outage(self) -> None:
        nodes = SecureNodes()
        self.addCleanup(nodes.close)
        nodes.start(*nodes.NAMES)
        project = self.project(nodes.endpoints, nodes.token, nodes.ca, **SHORT_VISIBILITY)
        until(lambda: project.t.status().level >= 6)
        project.start()
        chain = (project.call("gated", "first") | project.call("note", "second", immutable=True))()
        project.await_run("first")
        inspect = project.app.control.inspect(limit=1, timeout=WAIT_S)
        shown = f"{inspect.stats()} {inspect.conf()} {project.log()}"
        self.assertIn("result_backend", shown)
        self.assertNotIn(nodes.token, shown)
        with self.assertRaises(Unauthenticated):
            kombu.Connection(project.url.replace(nodes.token, "wrong")).connect()

        backend = project.app.backend
        backend.mark_as_done("kept", 1)
        for number in range(40):
            project.t.cache.set(f"{project.prefix}{number}", bytes(MIB // 8), evictable=True)
        self.assertEqual(backend.get_state("kept"), "SUCCESS", "a full cache evicts no result")

        # The next send finds the shortcut's socket to a dead leader. Only an ordinary call follows a leader that has moved meanwhile.
        shortcut, show = shortcut_of(parse(project.url)), ShowQueue(project.queue.name)
        until(lambda: run(shortcut.caller, lambda: shortcut.caller.call(show)) and shortcut.attempt(show))
        groups = project.t.status().groups
        nodes.kill(groups[Ring(len(groups)).group("queue", project.queue.name)].leader or "node1")
        project.send("note", "failover").get(WAIT_S)

        nodes.kill(*nodes.NAMES)
        project.open_gate("first")
        self.assertRaises(exceptions.OperationalError, project.app.control.revoke, "any")
        self.assertRaises(exceptions.OperationalError, project.send, "note", "refused")
        until(lambda: "waiting for the cluster" in project.log())
        nodes.start(*nodes.NAMES)
        self.assertEqual(project.app.AsyncResult(chain.id).get(WAIT_S), "second")
        project.await_empty()
        self.assertEqual(project.runs(), ["first", "failover", "first ended", "second"])
