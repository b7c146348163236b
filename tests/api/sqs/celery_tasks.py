"""The application of with_celery.py. Each finished job leaves a file in the folder JOBS."""

import os
import time
from pathlib import Path
from typing import Any

from celery import Celery  # type: ignore[import-untyped]
from servers import SQS
from sqs_case import CLUSTER

app = Celery(broker=f"sqs://test:test@{CLUSTER.address(SQS, 1)}")
app.conf.broker_transport_options = {"region": "eu-west-1", "visibility_timeout": 15, "wait_time_seconds": 1, "polling_interval": 0.1}
app.conf.task_acks_late = True


def job(task: Any, name: str, not_before: float) -> None:
    """Fails twice, and for as long as the leader lives. So every job is under way when the leader dies."""
    folder = Path(os.environ["JOBS"])
    if time.time() < not_before:
        (folder / f"early-{name}").touch()
    if task.request.retries < 2 or not (folder / "killed").exists():
        (folder / f"retry{task.request.retries}-{name}").touch()
        raise task.retry(args=[name, time.time() + 0.5], countdown=1)
    (folder / f"done-{name}").touch()


app.task(name="job", bind=True, max_retries=None)(job)
