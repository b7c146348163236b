"""In each of Celery's pools, the history learns how a task has ended. `with_celery_history` runs a selection."""

from __future__ import annotations

import os
import signal
import subprocess
import unittest
from base64 import b64encode
from typing import Any

from tests.cluster import needs_nodes
from tests.frameworks.celery_project import WAIT_S, Project, until
from trine import wire

EARLY, LATE = "gated_acked_early", "gated"


@needs_nodes
class AnyPool(unittest.TestCase):
    """The ends that every pool has. The tests of a class share one worker."""

    pool = "solo"
    project: Project
    worker: subprocess.Popen[bytes]

    @classmethod
    def setUpClass(cls) -> None:
        cls.project = Project(worker_lost_wait=0.1)
        cls.addClassCleanup(cls.project.close)
        cls.worker = cls.project.start(f"--pool={cls.pool}", "--hostname=one@test")

    def ended(self, result: Any, *states: str) -> wire.JobRecord:
        """Waits until the messages of a task have these states, and returns the record of the first."""
        t, search = self.project.t, wire.SearchJobs(wire.JobFilter(self.project.queue.name, unique=result.id))
        jobs: list[wire.JobRecord] = []

        def have_ended() -> bool:
            jobs[:] = sorted(t.call(search).jobs, key=lambda job: job.id)
            return tuple(job.state for job in jobs) == states

        try:
            until(have_ended)
        except AssertionError:
            self.fail(f"expected {states}, and found {jobs}")
        return t.call(wire.ShowJobRecord(jobs[0].queue, jobs[0].id)).job or self.fail("no record")

    def test_a_success_has_its_result_unless_that_is_ignored(self) -> None:
        kept, ignored = (self.project.send("echo", [17], ignore_result=ignores) for ignores in (False, True))
        self.assertEqual([self.ended(result, "done").result for result in (kept, ignored)], ["[17]", ""])

    def test_a_failure_has_its_error_and_traceback(self) -> None:
        early, late = self.project.app.send_task("echo"), self.project.send("fail")
        self.assertRegex(self.ended(early, "failed").error, "^TypeError")
        (attempt,) = self.ended(late, "failed").attempts
        self.assertEqual((attempt.worker, attempt.error), ("one@test", "LookupError: no such order"))
        self.assertIn(", in fail\n", attempt.traceback)

    def test_a_retry_is_no_failure(self) -> None:
        for result in (self.project.send("retry_acked_early"), self.project.send("retry", 0)):
            self.ended(result, "retried", "retried", "done")

    def test_an_expired_task_is_cancelled(self) -> None:
        self.assertEqual(self.ended(self.project.send("echo", 1, expires=0.000_001), "cancelled").error, "expired")

    def test_a_large_task_has_the_start_of_its_arguments(self) -> None:
        result = self.project.send("echo", f"order 17 {b64encode(os.urandom(wire.VALUE_BYTES_MAX + 1)).decode()}", ignore_result=True)
        self.assertIn("order 17", self.ended(result, "done").arguments)

    def test_when_it_stops_the_worker_reports_its_last_task_and_leaves_the_list(self) -> None:
        # Its name makes this the last test.
        def listed() -> list[wire.WorkerProcess]:
            return [line.worker for line in self.project.t.call(wire.ListWorkers(self.project.queue.name)).workers]

        result = self.project.send(EARLY, "last")
        self.project.await_run("last")
        job = self.ended(result, "acknowledged")
        (shown,) = until(lambda: [worker for worker in listed() if [each[:3] for each in worker.running] == [(job.queue, job.id, EARLY)]])
        self.assertEqual((shown.name, shown.queues, shown.concurrency), ("one@test", (job.queue,), 1 if self.pool == "solo" else 2))
        self.worker.send_signal(signal.SIGTERM)
        self.project.open_gate("last")
        self.worker.wait(WAIT_S)
        self.ended(result, "done")
        self.assertEqual(listed(), [])


class Threads(AnyPool):
    pool = "threads"


class Eventlet(AnyPool):
    pool = "eventlet"

    def test_a_terminated_task_is_cancelled(self) -> None:
        for task in (EARLY, LATE):
            result = self.project.send(task, task)
            self.project.await_run(task)
            result.revoke(terminate=True)
            self.assertEqual(self.ended(result, "cancelled").error, "terminated")


class Gevent(Eventlet):
    pool = "gevent"

    def test_a_hard_time_limit_is_a_failure(self) -> None:
        for result in [self.project.send(task, "never", time_limit=0.3) for task in (EARLY, LATE)]:
            (attempt,) = self.ended(result, "failed").attempts
            self.assertRegex(attempt.error, "^TimeLimitExceeded")
            self.assertGreater(attempt.ended_ms - attempt.began_ms, 100)


class Prefork(Gevent):
    pool = "prefork"

    def test_a_lost_process_is_a_failure(self) -> None:
        early, late = self.project.send("exit_process"), self.project.send("die_once")
        self.assertRegex(self.ended(early, "failed").error, "^WorkerLostError")
        self.assertEqual([attempt.outcome for attempt in self.ended(late, "done").attempts], ["failed", "done"])
