"""A prefork worker of Celery, while the leader of its queue is killed."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress

from celery_tasks import app
from servers import PATIENCE_S, TIED, until
from sqs_case import CLUSTER, Case, Queue, new_name

JOBS = 20


class Worker(Case):
    def start_worker(self) -> None:
        command = [sys.executable, "-B", "-m", "celery", "--app=celery_tasks", "worker", "--pool=prefork", "--concurrency=2"]
        environment = {**os.environ, "JOBS": str(CLUSTER.folder)}
        self.worker = subprocess.Popen([*TIED, *command, f"--queues={self.queue.name}"], env=environment, start_new_session=True)
        self.addCleanup(self.end_worker)

    def end_worker(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.worker.pid, signal.SIGKILL)
        self.worker.wait()

    def count(self, kind: str) -> int:
        self.assertIsNone(self.worker.poll(), "the worker has ended")
        return len(list(CLUSTER.folder.glob(f"{kind}-*")))

    def test_jobs_with_retries_and_countdowns_outlive_the_leader(self) -> None:
        def leader() -> int | None:
            """Celery knows only node 1, so that one has to live. A calm cluster gives group 1 to node 2."""
            return node if (node := CLUSTER.leader(1)) != 1 else None

        def send(prefix: str) -> None:
            for number in range(JOBS):
                app.send_task("job", [f"{prefix}{number}", time.time() + number % 3 - 0.5], countdown=number % 3, queue=self.queue.name)

        self.queue = Queue(new_name(1))
        send("before")
        self.start_worker()
        until("the first retries", lambda: self.count("retry1"))
        CLUSTER.kill(until("another leader than node 1", leader))
        (CLUSTER.folder / "killed").touch()
        send("after")
        until("all jobs", lambda: self.count("done") == 2 * JOBS)
        self.queue.await_counts(0, 0, 0)
        self.assertEqual((self.count("retry1"), self.count("early")), (2 * JOBS, 0))
        self.worker.terminate()
        self.assertEqual(self.worker.wait(PATIENCE_S), 0)
