"""Each of Celery's senders raises `OperationalError` during an outage, and works afterwards with the objects that it had."""

from __future__ import annotations

import pickle
import unittest
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from celery import beat, chord, group, signals  # type: ignore[import-untyped]
from kombu.exceptions import OperationalError

from tests.cluster import needs_nodes
from tests.frameworks.celery_project import WAIT_S, Project, until
from trine import wire
from trine.celery.process import caller_of
from trine.celery.shortcut import Shortcut
from trine.celery.url import parse
from trine.errors import NoLeader, OutcomeUnknown, TrineError, Unreachable

AT_ONCE = {"max_retries": 2, "interval_start": 0, "interval_step": 0, "interval_max": 0}


@needs_nodes
class Senders(unittest.TestCase):
    def setUp(self) -> None:
        self.project = Project(task_publish_retry_policy=AT_ONCE, broker_transport_options=dict(AT_ONCE))
        self.addCleanup(self.project.close)
        self.connection = self.project.enter_context(self.project.app.connection())

    @contextmanager
    def outage(self, kind: type[TrineError]) -> Iterator[list[object]]:
        """Yields the requests that have failed. A node without a majority still tells its status."""
        caller, failed = caller_of(parse(self.project.url)), list[object]()
        call = caller.call

        async def fail(request: Any, *args: Any, **options: Any) -> Any:
            if isinstance(request, wire.Status) and kind is not Unreachable:
                return await call(request, *args, **options)
            failed.append(request)
            raise kind("the cluster is away")

        with patch.object(caller, "call", fail), patch.object(Shortcut, "attempt", return_value=False):
            yield failed

    def senders(self) -> dict[str, Callable[[], object]]:
        project, app = self.project, self.project.app
        scheduler = beat.Scheduler(app, lazy=True)
        entry = beat.ScheduleEntry("each minute", "echo", schedule=60, args=[1], app=app)
        events = app.events.Dispatcher(self.connection, buffer_while_offline=False)
        producer = self.connection.Producer()

        def tick() -> None:
            try:
                scheduler.apply_async(entry, producer=scheduler.producer, advance=False)
            except beat.SchedulingError as error:
                raise error.__context__ or error from None

        return {
            "beat": tick,
            "delay": lambda: project.send("echo", 1),
            "without retries": lambda: project.send("echo", 1, retry=False),
            "countdown": lambda: project.send("echo", 1, countdown=60, producer=producer),
            "new queue": lambda: project.send("echo", 1, queue=uuid.uuid4().hex, producer=producer),
            "chain": lambda: (project.call("echo", 1) | project.call("echo"))(),
            "group": lambda: group(project.call("echo", 1), project.call("echo", 2))(),
            "chord": lambda: chord([project.call("echo", 1), project.call("echo", 2)], project.call("echo"))(),
            "revoke": lambda: app.control.revoke("any"),
            "ping": lambda: app.control.ping(timeout=0.001),
            "purge": lambda: app.control.purge(self.connection),
            "event": lambda: events.send("shop-opened"),
            "result": lambda: app.backend.mark_as_done("any", 1),
            "state": lambda: app.AsyncResult("other").state,
        }

    def test_each_sender_in_each_kind_of_outage(self) -> None:
        for name, send in self.senders().items():
            for kind in (Unreachable, NoLeader, OutcomeUnknown):
                with self.subTest(name, kind=kind.__name__):
                    send()
                    with self.outage(kind):
                        self.assertRaises(OperationalError, send)
                        self.assertRaises(OperationalError, send)
                    send()

    def test_beat_waits_with_a_task_that_falls_due(self) -> None:
        def tick() -> None:
            signals.beat_init.send(sender=None)
            self.senders()["beat"]()

        with ThreadPoolExecutor(1) as thread, patch("trine._deliveries.outages.RETRY_S", 0.01), self.outage(OutcomeUnknown) as failed:
            sending = thread.submit(tick)
            until(lambda: sending.done() or len(failed) > 10)
        sending.result()
        self.assertEqual(self.project.line().ready, 1)

    def test_a_failed_send_spares_the_consumers_of_its_connection(self) -> None:
        with self.connection.SimpleQueue("celery") as queue:
            queue.put("before")
            queue.get(timeout=WAIT_S).ack()
            with self.outage(NoLeader):
                self.assertRaises(OperationalError, queue.put, "during", retry=True, retry_policy=AT_ONCE)
            queue.put("after")
            self.assertEqual(queue.get(timeout=WAIT_S).payload, "after")

    def test_the_retry_policy_is_kept(self) -> None:
        policy = {"max_retries": 4, "interval_start": 0, "interval_step": 10, "interval_max": 20}
        self.project.send("echo", 1, connection=self.connection)
        for queue in ("celery", "undeclared"):
            with self.outage(NoLeader) as failed, patch("trine.celery.failures.time") as clock, self.assertRaises(OperationalError):
                clock.monotonic.return_value = 0
                self.project.send("echo", 1, queue=queue, connection=self.connection, retry_policy=policy)
            self.assertEqual((len(failed), [call.args[0] for call in clock.sleep.mock_calls]), (5, [0, 10, 20, 20]))

    def test_an_error_of_the_backend_keeps_its_class(self) -> None:
        with self.outage(NoLeader), self.assertRaises(NoLeader) as raised:
            self.project.app.backend.get_state("any")
        self.assertIs(type(pickle.loads(pickle.dumps(raised.exception))), type(raised.exception))
