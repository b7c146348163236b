"""In each of Celery's pools, a task starts only while its worker owns it. This takes minutes, so `with_celery_starts` runs a selection."""

from __future__ import annotations

import signal
import subprocess
import unittest
from typing import Any

from tests.cluster import ADDRESSES, needs_nodes
from tests.frameworks.celery_project import WAIT_S, Project, until
from tests.frameworks.network import Network
from trine._client.session import OFFERED_TIMEOUT_MS
from trine.wire import Dequeue

EARLY, LATE = "gated_acked_early", "gated"


@needs_nodes
class WithBusyWorker(unittest.TestCase):
    pool = "prefork"

    def start(self, *options: str, visibility_s: int = 3600, **settings: Any) -> subprocess.Popen[bytes]:
        """A worker with one slot."""
        self.project = Project(task_ignore_result=True, broker_transport_options={"visibility_timeout": visibility_s}, **settings)
        self.addCleanup(self.project.close)
        self.network = self.project.enter_context(Network(ADDRESSES))
        return self.project.start(f"--pool={self.pool}", "--concurrency=1", *options, network=self.network.ports)

    def occupy(self, running: str, waiting: str) -> None:
        """The worker runs `a`, and has prefetched `b` and `c`."""
        self.project.send(running, "a")
        for label in "bc":
            self.project.open_gate(label)
            self.project.send(waiting, label)
        self.project.await_run("a")
        self.await_line(ready=0, in_flight=2 + (running == LATE))

    def await_line(self, *, ready: int, in_flight: int) -> None:
        until(lambda: (line := self.project.line()).ready == ready and line.in_flight == in_flight)

    def starts(self) -> list[str]:
        return [run for run in self.project.runs() if not run.endswith("ended")]

    def take_over(self, count: int) -> None:
        """Stands in for another worker."""
        for _ in range(count):
            (job,) = self.project.queue.get_many(1, wait=WAIT_S)
            self.project.queue.ack_many([job])

    def assert_goes_on_after(self, *starts: str) -> None:
        self.network.heal()
        self.project.send("note", "last")
        self.project.await_run("last")
        self.project.await_empty()
        self.assertEqual((self.starts(), self.project.line().dead), ([*starts, "last"], 0))

    def hold_answer_to_ack(self) -> None:
        """The cluster removes `b`, and the worker does not hear of it."""
        self.occupy(EARLY, EARLY)
        self.network.answers_pass.clear()
        self.project.open_gate("a")
        until(lambda: self.project.line().in_flight < 2)
        self.assertEqual(self.starts(), ["a"])

    def check_cut(self, task: str) -> None:
        self.start(visibility_s=3)
        self.occupy(task, task)
        self.network.cut()
        self.project.open_gate("a")
        self.take_over(2 + (task == LATE))
        self.network.refuse()
        self.assert_goes_on_after("a")

    def check_end_of_lease(self, *, cancels: bool) -> None:
        """The worker is cut off while `a` runs, and another one takes the message."""
        self.start(visibility_s=3, worker_cancel_long_running_tasks_on_connection_loss=cancels)
        task_id = self.project.send(LATE, "a").id
        self.project.await_run("a")
        self.network.cut()
        self.take_over(1)
        is_stopped = cancels and self.pool not in ("solo", "threads")
        until(lambda: f"gated[{task_id}] was removed from its queue, or may go to another worker" in self.project.log())
        self.assertIn("It is cancelled" if is_stopped else "It goes on", self.project.log())
        if not is_stopped:
            self.project.open_gate("a")
        self.network.refuse()
        self.assert_goes_on_after("a")
        self.assertEqual("a ended" in self.project.runs(), not is_stopped)

    def check_warm_shutdown(self, **settings: Any) -> None:
        worker = self.start(**settings)
        self.occupy(LATE, EARLY)
        worker.terminate()
        self.await_line(ready=2, in_flight=1)
        self.project.open_gate("a")
        self.assertEqual(worker.wait(WAIT_S), 0)
        self.await_line(ready=2, in_flight=0)
        self.assertEqual(self.project.runs(), ["a", "a ended"])


class Solo(WithBusyWorker):
    pool = "solo"

    def test_a_worker_that_is_cut_off_starts_nothing(self) -> None:
        self.check_cut(EARLY)

    def test_a_late_acknowledgement_precedes_the_next_start(self) -> None:
        self.check_cut(LATE)

    def test_a_task_with_acks_late_does_not_start_after_its_timeout(self) -> None:
        self.start(visibility_s=3)
        self.occupy(EARLY, LATE)
        self.network.refuse()
        self.take_over(2)
        self.project.open_gate("a")
        self.project.await_run("a ended")
        self.assert_goes_on_after("a")

    def test_a_task_whose_lease_ends_is_named_and_on_request_cancelled(self) -> None:
        for cancels in (False, True):
            self.check_end_of_lease(cancels=cancels)

    def test_a_task_starts_once_although_the_answer_is_lost(self) -> None:
        self.start(visibility_s=3)
        self.hold_answer_to_ack()
        self.network.refuse()
        self.take_over(1)
        self.assert_goes_on_after("a", "b")

    def test_a_warm_shutdown_returns_prefetched_tasks_at_once(self) -> None:
        self.check_warm_shutdown()

    def test_a_warm_shutdown_runs_an_acknowledged_task(self) -> None:
        worker = self.start()
        self.hold_answer_to_ack()
        worker.terminate()
        until(lambda: "Warm shutdown" in self.project.log())
        self.network.heal()
        self.assertEqual((worker.wait(WAIT_S), self.project.runs()), (0, ["a", "a ended", "b", "b ended"]))
        self.await_line(ready=1, in_flight=0)

    def test_a_cold_shutdown_sends_an_acknowledged_task_again(self) -> None:
        worker = self.start()
        self.hold_answer_to_ack()
        worker.send_signal(signal.SIGQUIT)
        until(lambda: "Cold shutdown" in self.project.log())
        self.network.heal()
        worker.wait(WAIT_S)
        self.project.start("--pool=solo")
        self.assert_goes_on_after("a", "c", "b")


class Threads(Solo):
    pool = "threads"

    def test_an_exception_that_escapes_from_celery_frees_its_slot(self) -> None:
        self.start()
        self.project.send("run_out_of_memory")
        self.assert_goes_on_after()


class Eventlet(Threads):
    pool = "eventlet"


class Gevent(Threads):
    pool = "gevent"

    def test_a_time_limit_frees_the_slot(self) -> None:
        self.start()
        self.project.send(EARLY, "a", time_limit=1)
        self.assert_goes_on_after("a")


class Prefork(Solo):
    pool = "prefork"

    def test_each_end_of_a_process_frees_its_slot(self) -> None:
        self.start()
        self.project.send("exit_process")
        self.project.send(EARLY, "a", time_limit=1)
        terminated, revoked = self.project.send(EARLY, "b"), self.project.send(LATE, "c")
        self.project.await_run("b")
        revoked.revoke()
        terminated.revoke(terminate=True)
        self.assert_goes_on_after("a", "b")

    def test_waiting_tasks_are_reserved_and_use_a_grown_pool(self) -> None:
        self.start()
        self.occupy(EARLY, EARLY)
        control = self.project.app.control
        until(lambda: [len(tasks) for tasks in control.inspect(limit=1, timeout=WAIT_S).reserved().values()] == [2])
        control.pool_grow()
        self.project.await_run("c")

    def test_the_autoscaler_sees_waiting_tasks(self) -> None:
        self.start("--autoscale=2,0")
        for label in "ab":
            self.project.send(EARLY, label)
        until(lambda: sorted(self.starts()) == ["a", "b"])

    def test_a_warm_shutdown_returns_tasks_that_wait_for_their_rate_limit(self) -> None:
        self.check_warm_shutdown(task_annotations={EARLY: {"rate_limit": "1/h"}})

    def test_a_task_that_runs_through_a_restart_of_the_consumer_frees_its_slot(self) -> None:
        self.start("--include=tests.frameworks.celery_restart", "--loglevel=INFO")
        self.occupy(EARLY, EARLY)
        until(lambda: any(self.project.app.control.inspect(limit=1, timeout=WAIT_S).active().values()))
        self.project.app.control.broadcast("restart_consumer")
        until(lambda: self.project.log().count("Connected to") == 2)
        self.project.open_gate("a")
        self.assert_goes_on_after("a", "b", "c")

    def test_a_task_that_a_timer_keeps_through_a_restart_of_the_consumer_starts_once(self) -> None:
        self.start("--include=tests.frameworks.celery_restart", task_annotations={LATE: {"rate_limit": "12/m"}})
        for label in "ab":
            self.project.open_gate(label)
            self.project.send(LATE, label)
        self.project.await_run("a ended")
        until(lambda: not self.project.line().ready)
        # Celery forgets the old limit's list of tasks, and does not cancel its timer.
        self.project.app.control.rate_limit(LATE, 0)
        self.project.app.control.broadcast("restart_consumer")
        self.project.await_run("b")
        self.project.send("note", "after the timer", countdown=6)
        self.project.await_run("after the timer")
        self.assert_goes_on_after("a", "b", "after the timer")

    def test_a_remote_shutdown_returns_prefetched_tasks_at_once(self) -> None:
        self.start()
        self.occupy(EARLY, EARLY)
        self.project.app.control.shutdown()
        self.await_line(ready=2, in_flight=0)

    def test_a_warm_shutdown_needs_no_cluster_if_nothing_is_in_doubt(self) -> None:
        worker = self.start()
        self.occupy(EARLY, EARLY)
        self.network.refuse()
        until(lambda: "cannot receive" in self.project.log())
        self.project.open_gate("a")
        until(lambda: "cannot start" in self.project.log())
        worker.terminate()
        self.assertEqual((worker.wait(WAIT_S), self.starts()), (0, ["a"]))

    def test_deploys_during_a_backlog_run_each_task_once(self) -> None:
        worker, labels = self.start("--max-tasks-per-child=1"), [str(number) for number in range(300)]
        for label in labels:
            self.project.send("note", label)
        before = 0
        for _ in range(4):
            until(lambda: len(self.starts()) >= min(before + 3, len(labels)))  # noqa: B023
            worker.terminate()
            worker.wait(WAIT_S)
            before, worker = len(self.starts()), self.project.start()
        until(lambda: set(self.starts()) == set(labels))
        self.project.await_empty()
        self.assertCountEqual(self.starts(), labels)

    def test_a_task_is_dead_if_the_answer_has_expired_with_its_session(self) -> None:
        self.start(visibility_s=3)
        self.hold_answer_to_ack()
        self.network.refuse()
        self.take_over(1)
        # A delivery times out by the same clock as a session.
        timer = self.project.t.queue(f"{self.project.prefix}timer")
        timer.send("")
        self.project.t.call(Dequeue(timer.name, OFFERED_TIMEOUT_MS + 5000, 1, 0, ""))
        self.assertTrue(timer.get(wait=2 * WAIT_S))
        self.network.heal()
        (dead,) = until(lambda: self.project.queue.peek("Dead"))
        self.assertIn("may have run before", dead.reason)
        self.project.queue.redrive()
        self.assert_goes_on_after("a", "b")
