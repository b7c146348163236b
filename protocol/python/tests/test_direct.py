"""A synchronous send in the caller's own thread."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
import unittest
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch

import trine.sync
from trine import errors, wire
from trine._client.connection import OPEN
from trine._client.session import Session
from trine._client.sockets import IDLE_S, REQUESTS_MIN, SOCKETS_MAX
from trine._runtime.clock import lease_time
from trine._runtime.portal import PORTAL

from .cluster import ADDRESSES, needs_nodes, until
from .node import Answer, Asked, Cut, Hang, Node
from .test_failover import fails
from .test_routes import done, lists


def until_direct(send: Callable[[], object]) -> None:
    """Sends until that needs no event loop."""
    PORTAL.interrupted_at = -1e9
    end = time.monotonic() + 30
    while time.monotonic() < end:
        with patch.object(PORTAL, "wait", wraps=PORTAL.wait) as wait:
            send()
        if not wait.called:
            return
    raise AssertionError("each send has gone through the event loop")


def open_sockets() -> int:
    return sum(one.descriptor >= 0 for one in list(OPEN))


class Direct(unittest.TestCase):
    def setUp(self) -> None:
        self.answers: list[Answer] = []
        self.leader, self.other = self.node("node1", 1), self.node("node2", 2)
        lists(self.leader, "node1", node1=(self.leader.address, 1), node2=(self.other.address, 2))
        self.t = trine.sync.connect([self.leader.address, self.other.address], deadline=20)
        self.addCleanup(self.t.close)
        self.queue = self.t.queue("orders")
        until_direct(lambda: self.queue.send("warm"))
        self.before = self.leader.asked[-1]
        self.leader.asked.clear()

    def node(self, name: str, incarnation: int) -> Node:
        node: Node = PORTAL.wait(Node(lambda asked: (self.answers.pop(0) if self.answers else done)(asked)).start())
        node.status = node.status._replace(node=name, incarnation=incarnation)
        self.addCleanup(lambda: PORTAL.wait(node.stop()))
        return node

    def sequences(self) -> list[int]:
        """Those of the enqueues since `setUp`, counted from there."""
        asked = [*self.leader.of(wire.Enqueue), *self.other.of(wire.Enqueue)]
        self.assertEqual({one.header.session for one in asked}, {self.before.header.session})
        return [one.header.sequence - self.before.header.sequence for one in asked]

    def test_a_lost_answer_is_asked_for_under_the_same_sequence(self) -> None:
        self.answers = [fails(Cut())]
        self.assertEqual(self.queue.send("x").id, 41)
        self.assertEqual(self.sequences(), [1, 1])

    def test_a_lost_answer_is_not_followed_by_a_new_session(self) -> None:
        self.answers = [fails(Cut()), fails(errors.SessionExpired("ended"))]
        self.assertRaises(errors.SessionExpired, self.queue.send, "x")

    def test_a_refusal_is_raised_and_a_stored_error_gets_a_new_sequence(self) -> None:
        self.answers = [fails(errors.Forbidden("no")), fails(errors.QueueFull("full", 0, "stored"))]
        self.assertRaises(errors.Forbidden, self.queue.send, "x")
        self.queue.send("y")
        self.assertEqual(self.sequences(), [1, 2, 3])

    def test_a_silent_node_is_waited_for_once(self) -> None:
        self.leader.is_silent = True
        with patch("trine._client.connection.SILENCES_MAX", 1_000):
            self.queue.send("x")
        self.assertEqual(self.sequences(), [1])

    def test_an_interrupted_send_cannot_take_effect_after_the_next(self) -> None:
        def interrupt(_: Asked) -> None:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            raise Hang

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.getsignal(signal.SIGUSR1))
        for kind in (KeyboardInterrupt, TimeoutError, InterruptedError, OSError):

            def handler(*_: object, kind: type[BaseException] = kind) -> None:
                raise kind

            signal.signal(signal.SIGUSR1, handler)
            until_direct(lambda: self.queue.send("warm"))
            self.answers = [interrupt]
            self.assertRaises(kind, self.queue.send, "x")
            self.queue.send("y")
            first, second = (asked.header for asked in self.leader.asked[-2:])
            self.assertEqual(first.session, second.session)
            self.assertLess(first.sequence, second.acked_below)

    def test_a_session_is_left_if_an_interruption_loses_a_sequence(self) -> None:
        with patch.object(Session, "finish", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.queue.send, "x")
        PORTAL.wait(until(lambda: True))
        self.queue.send("y")
        self.assertEqual(len(self.leader.of(wire.OpenSession)), 1)

    def test_a_large_message_goes_through_the_event_loop(self) -> None:
        self.queue.send(bytes(100_000))
        self.assertEqual([asked.connection for asked in self.leader.asked], [1])

    def test_large_messages_do_not_keep_an_idle_socket_open(self) -> None:
        for share, body in ((0.6, bytes(100_000)), (1.2, b"small")):
            with patch("trine._client.sockets.lease_time", return_value=lease_time() + share * IDLE_S):
                self.queue.send(body)
        self.assertEqual([asked.connection for asked in self.leader.asked], [1, 1])

    def test_a_send_needs_no_lock_that_a_signal_handler_could_find_held(self) -> None:
        with ThreadPoolExecutor(1) as thread, PORTAL.starting:
            thread.submit(self.queue.send, bytes(100_000)).result(20)

    def test_a_node_that_gives_no_second_connection_is_not_asked_again_at_once(self) -> None:
        with patch("trine._client.sockets.IDLE_S", 0):
            self.queue.send("closes the socket")
        hellos = len(self.leader.hellos)
        self.leader.status = self.leader.status._replace(incarnation=9)
        for _ in range(3 * REQUESTS_MIN):
            self.queue.send("x")
        self.assertEqual((len(self.leader.hellos), {asked.connection for asked in self.leader.asked}), (hellos + 1, {1}))

    def test_many_threads_share_few_sockets_which_end_with_the_client(self) -> None:
        self.addCleanup(sys.setswitchinterval, sys.getswitchinterval())
        sys.setswitchinterval(1e-5)
        others = open_sockets() - 2
        with ThreadPoolExecutor(32) as threads:
            list(threads.map(self.queue.send, range(500)))
        self.queue.send("last")
        last = self.leader.asked[-1].header
        self.assertEqual((len(set(self.sequences())), last.acked_below), (501, last.sequence))
        self.assertLessEqual(len(self.leader.hellos), 1 + SOCKETS_MAX)
        self.t.close()
        self.assertLessEqual(open_sockets(), others)

    def test_a_forked_child_has_its_own_connection_and_session(self) -> None:
        if not (child := os.fork()):
            try:
                signal.alarm(30)
                self.queue.send("child")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.queue.send("parent")
        of_child, of_parent = self.leader.of(wire.Enqueue)
        self.assertEqual([asked.connection for asked in self.leader.of(wire.OpenSession)], [of_child.connection])
        self.assertEqual(of_parent.connection, self.before.connection)


@needs_nodes
class OnNodes(unittest.TestCase):
    def test_each_kind_of_send_stays_in_its_thread_and_keeps_its_order(self) -> None:
        with trine.sync.connect(ADDRESSES) as t:
            queue, topic = t.queue(f"py-{uuid.uuid4().hex}"), t.topic(f"py-{uuid.uuid4().hex}")
            ids: list[int] = []

            @t.task(queue=queue.name, keep=60)
            def task(number: int) -> None: ...

            until_direct(lambda: ids.append(queue.send("x").id))
            until_direct(lambda: ids.append(queue.send("x", headers={"a": "b"}).id))
            until_direct(lambda: ids.append(task.send(1).id))
            until_direct(lambda: ids.append(task.options(ttl=600).send(1).id))
            self.assertEqual([message.id for message in queue.peek(count=len(ids) + 1)], ids)
            topic.declare()
            until_direct(lambda: topic.publish("x"))
            self.assertTrue(task.after([task.prepare(1), task.prepare(2)]).send(3).id)
