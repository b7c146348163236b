"""Messages above the cluster's size limit, and results that wait for room. The test is the worker."""

from __future__ import annotations

import random
import unittest
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import kombu
from kombu.common import Broadcast

from tests.cluster import needs_nodes
from tests.frameworks.celery_project import WAIT_S, Project, until
from tests.test_large_values import stored_keys
from trine import wire
from trine._cache.parts import Parts
from trine._runtime.portal import PORTAL
from trine.celery.envelope import Envelope
from trine.celery.postponed import Postponed
from trine.celery.process import WORKER
from trine.celery.send_ids import SendId
from trine.celery.store import Store
from trine.errors import Forbidden, OutcomeUnknown, TooLarge

LARGE = random.Random(1).randbytes(wire.VALUE_BYTES_MAX + 1)
# Two parts and their entry.
KEYS_OF_ONE = 3


@needs_nodes
class LargeMessages(unittest.TestCase):
    def setUp(self) -> None:
        self.project = Project(task_serializer="pickle")
        self.addCleanup(self.project.close)
        self.t, self.queue = self.project.t, self.project.queue
        self.connection = self.project.enter_context(self.project.app.connection())

    def parts(self) -> list[str]:
        return stored_keys(self.t, f"{self.project.prefix}celery-parts:")

    def left_by_sweep(self, after_s: float = 3600) -> float:
        """The number of messages that still have parts."""
        with patch("trine._cache.parts.WRITE_S_MAX", 600 - after_s):
            PORTAL.wait(self.connection.transport.broker.large.sweep())
        return len(self.parts()) / KEYS_OF_ONE

    def take(self, queue: str = "celery") -> Any:
        message = until(lambda: self.connection.default_channel.basic_get(queue))
        self.assertTrue(LARGE in message.body)
        return message

    def as_worker(self) -> None:
        self.project.enter_context(patch.object(WORKER, "pid", 1))
        self.project.enter_context(patch.object(Postponed, "start"))

    def repeat_next(self, postponed: Postponed) -> bool:
        (job,) = PORTAL.wait(postponed._queue.get_many(1, wait=WAIT_S))
        return postponed._repeat_job(job)

    def test_parts_last_through_every_state_and_end_with_the_acknowledgement(self) -> None:
        self.queue.declare(partitions=3)
        self.project.send("echo", LARGE)
        self.assertEqual(self.left_by_sweep(), 1)
        message = self.take()
        self.assertEqual(self.left_by_sweep(), 1)
        message.requeue()
        self.take().reject()
        until(lambda: self.queue.peek("Dead"))
        self.assertEqual((self.left_by_sweep(), len(self.queue.peek("Dead"))), (1, 1))
        self.queue.redrive()
        self.take().ack()
        until(lambda: not self.parts())

    def test_a_dead_letter_keeps_its_parts_even_if_its_first_queue_has_changed(self) -> None:
        letters = self.t.queue(f"{self.project.prefix}letters")
        letters.declare()
        for change in (self.queue.size, self.queue.delete, lambda: self.queue.declare(partitions=2)):
            self.t.call(wire.Amend(self.queue.name, [{"DeadTo": letters.name}]))
            self.project.send("echo", LARGE)
            self.take().reject()
            until(lambda: letters.size() and not self.project.line().dead)
            change()
            self.assertEqual(self.left_by_sweep(), 1)
            letters.purge()
            self.assertEqual(self.left_by_sweep(), 0)

    def test_a_delayed_task_keeps_its_parts_until_it_is_revoked_or_purged(self) -> None:
        results = [self.project.send("echo", LARGE, countdown=400 * 86_400) for _ in range(2)]
        results[0].revoke()
        self.assertEqual(self.left_by_sweep(), 2)
        with patch("celery.worker.state.revoked", set[str]()) as revoked:
            self.take().ack()
        self.assertEqual(revoked, {results[0].id})
        self.assertEqual(self.queue.purge("Delayed"), 1)
        until(lambda: not self.left_by_sweep())

    def test_each_queue_of_an_exchange_can_read_the_message(self) -> None:
        for name in "ab":
            kombu.Queue(name, kombu.Exchange("orders", "fanout"))(self.connection).declare()
        self.connection.Producer().publish(LARGE, exchange="orders", headers={"task": "echo"})
        self.take("a").ack()
        until(lambda: len(self.parts()) == KEYS_OF_ONE)
        self.take("b").ack()
        until(lambda: not self.parts())

    def test_a_broadcast_is_refused_before_any_queue_has_it(self) -> None:
        kombu.Queue("bound", kombu.Exchange("all", "fanout"))(self.connection).declare()
        with self.connection.Consumer([Broadcast("all")], on_message=self.fail), self.assertRaisesRegex(TooLarge, "broadcast"):
            self.project.send("echo", LARGE, queue=Broadcast("all"))
        with self.assertRaisesRegex(TooLarge, "broadcast"):
            self.project.app.control.broadcast("ping", {"data": LARGE.hex()})
        self.assertFalse(self.parts())

    def test_the_parts_of_a_reply_expire(self) -> None:
        received: list[Any] = []
        replies = kombu.Queue("mine", kombu.Exchange("reply.celery.pidbox"), "me")
        with self.connection.Consumer([replies], on_message=received.append, no_ack=True):
            self.connection.Producer().publish(LARGE, exchange=replies.exchange, routing_key="me")
            self.connection.drain_events(timeout=WAIT_S)
        self.assertTrue(received[0].body == LARGE)
        self.assertEqual([0 < (self.t.cache.ttl(key) or 0) <= 601 for key in self.parts()], [True, True])

    def test_a_sender_that_dies_leaves_parts_only_if_it_has_sent_the_message(self) -> None:
        send = SendId.send

        async def lose_answer(*args: Any) -> None:
            await send(*args)
            raise OutcomeUnknown("cut off")

        async def die(*_: Any) -> None:
            raise RuntimeError("dies")

        for end in (lose_answer, die):
            with patch.object(SendId, "send", end), suppress(RuntimeError, kombu.exceptions.KombuError):
                self.project.send("echo", LARGE, retry=False)
        self.assertEqual([self.left_by_sweep(after_s=0), self.left_by_sweep()], [2, 1])
        self.take()

    def test_a_message_is_too_large_if_the_permissions_do_not_cover_its_parts(self) -> None:
        with patch.object(Parts, "_put", side_effect=Forbidden("needs cache:write")):
            self.assertRaisesRegex(TooLarge, "cache:write", self.project.send, "echo", LARGE)

    def test_a_message_without_its_parts_is_dead(self) -> None:
        self.project.send("echo", LARGE)
        self.t.cache.delete(next(key for key in self.parts() if key.endswith(" 1")))
        with self.assertLogs("trine.celery"):
            self.assertIsNone(self.connection.default_channel.basic_get("celery"))
        self.assertIn("parts of this large message", until(lambda: self.queue.peek("Dead"))[0].reason)

    def test_a_message_comes_back_from_a_worker_that_knows_no_parts(self) -> None:
        self.project.send("echo", LARGE)
        (job,) = self.queue.get_many(1)
        reason = f"ContentDisallowed: Refusing to deserialize untrusted content of type {Envelope.decode(job.body).content_type}"
        self.t.call(wire.Nack(job.queue, wire.Receipt(job.id, job.token), None, reason, reject=True))
        self.assertEqual(self.left_by_sweep(), 1)
        self.take()

    def test_a_worker_postpones_a_message_whose_parts_find_no_room(self) -> None:
        self.as_worker()
        with patch.object(Parts, "_put", side_effect=TooLarge("the cache is full")), patch("trine.celery.postponed.WRITE_BYTES_MAX", 0):
            self.project.send("echo", LARGE)
        self.assertTrue(self.repeat_next(self.connection.transport.sender.postponed))
        self.take()

    def test_a_result_that_waits_for_room_does_not_count_as_failing(self) -> None:
        self.as_worker()
        backend = self.project.app.backend
        with patch.object(Store, "put", side_effect=TooLarge("the cache is full")), patch("trine.celery.postponed.RETRY_S", 0.001):
            backend.store_result("task", "x" * 10, "STARTED")
            backend.store_result("task", 7, "SUCCESS")
            self.assertEqual([self.repeat_next(backend.postponed) for _ in range(6)], [False] * 6)
        self.assertIsNone(self.t.call(wire.ShowQueue(backend.postponed._queue.name)).line.health)
        self.assertTrue(self.repeat_next(backend.postponed))
        self.assertEqual(backend.get_result("task"), 7)
