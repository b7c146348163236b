"""The example of the worker's page, with Sentry's SDK and a mock of its ingest endpoint."""

from __future__ import annotations

import gzip
import json
import os
import re
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from unittest import mock

from ..cluster import ADDRESSES, needs_nodes, until
from ..test_docs import ROOT
from ..test_processes import WithWorkers

# By default, `init` imports every installed framework that Sentry knows. Here those are a thousand modules without cached bytecode, and
# on a busy machine a worker would take longer to start than the test waits for it.
WITHOUT_FRAMEWORKS = """
import functools, sentry_sdk

sentry_sdk.init = functools.partial(sentry_sdk.init, auto_enabling_integrations=False)
"""

TASKS = """
import asyncio, os, threading

QUEUE, both, arrived = os.environ["TEST_QUEUE"], threading.Barrier(2), []

@t.task(queue=QUEUE, name="synchronous", max_deliveries=1)
def synchronous(user):
    sentry_sdk.set_tag("user", user)
    both.wait()
    raise ValueError(user)

both_arrived = asyncio.Event()

@t.task(queue=QUEUE, name="async", max_deliveries=1)
async def awaits(user):
    sentry_sdk.set_tag("user", user)
    arrived.append(user)
    if len(arrived) == 2:
        both_arrived.set()
    await both_arrived.wait()
    raise ValueError(user)

@t.task(queue=QUEUE, name="snoozes")
def snoozes(user):
    raise trine.Snooze(600)

@t.task(queue=QUEUE, name="crashes", max_deliveries=1)
def crashes(user):
    os._exit(3)
"""


@needs_nodes
class Sentry(WithWorkers):
    def ingest(self) -> tuple[str, list[dict[str, Any]]]:
        """A DSN, and the events that are sent to it."""
        events: list[dict[str, Any]] = []

        class Ingest(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                _, header, item, *_ = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"]))).split(b"\n")
                if self.path == "/api/1/envelope/" and json.loads(header)["type"] == "event":
                    events.append(json.loads(item))
                self.send_response_only(200)
                self.end_headers()

        server = ThreadingHTTPServer(("127.0.0.1", 0), Ingest)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://key@127.0.0.1:{server.server_port}/1", events

    async def test_each_exception_has_the_scope_of_its_job_and_each_death_an_event(self) -> None:
        blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/guides/observe.md").read_text(encoding="utf-8"), re.MULTILINE | re.DOTALL)
        (example,) = (block for block in blocks if "sentry_sdk" in block)
        folder, (dsn, events) = tempfile.TemporaryDirectory(), self.ingest()
        self.addCleanup(folder.cleanup)
        Path(folder.name, "app.py").write_text(WITHOUT_FRAMEWORKS + example + TASKS, encoding="utf-8")

        async def send(task: str, user: str = "") -> None:
            await self.t.queue(self.queue).send({"task": task, "args": [user], "kwargs": {}})

        with mock.patch.dict(os.environ, SENTRY_DSN=dsn, TRINE_ENDPOINTS=ADDRESSES, no_proxy="127.0.0.1"):
            process = await self.start(program="app:t", folder=Path(folder.name))
        await send("snoozes")
        await self.log(process, "snoozed")
        calls = [("synchronous", "ann"), ("synchronous", "bob"), ("async", "cyd"), ("async", "dan")]
        for call in calls:
            await send(*call)
        await until(lambda: len(events) >= 8)
        await send("crashes")
        await until(lambda: len(events) >= 9)
        raised = [(event["tags"]["task"], event["tags"]["user"], event["exception"]["values"][-1]["value"]) for event in events if "exception" in event]
        self.assertCountEqual(raised, [(task, user, user) for task, user in calls])
        dead = [event for event in events if event["level"] == "fatal"]
        self.assertCountEqual([event["message"] for event in dead], [f"{task} is dead" for task in ("synchronous", "synchronous", "async", "async", "crashes")])
        self.assertIn("ProcessDied: the process exited with code 3", dead[-1]["extra"]["error"])
