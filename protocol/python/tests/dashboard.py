"""Grafana's row of tasks: a real Prometheus scrapes a worker, and each query has to show more than 0."""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import urlopen

from trine.worker.metrics import serving

from .cluster import eventually
from .test_verbs import WithWorker

DASHBOARDS = Path(__file__).resolve().parents[3] / "grafana/dashboards"


def reserve_address(stack: ExitStack) -> str:
    """A socket that is bound and does not listen keeps others from getting the port."""
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reserved.getsockname()[1]}"


def start_prometheus(stack: ExitStack, target: str) -> str:
    folder, address = stack.enter_context(tempfile.TemporaryDirectory()), reserve_address(stack)
    job = {"job_name": "workers", "scrape_interval": "200ms", "static_configs": [{"targets": [target]}]}
    Path(folder, "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error", f"--web.listen-address={address}"]
    stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder)).kill)
    return address


def shows_something(prometheus: str, query: str) -> bool:
    try:
        with urlopen(f"http://{prometheus}/api/v1/query?query={quote(query.replace('$__rate_interval', '1m'))}") as answer:
            return any(float(series["value"][1]) > 0 for series in json.load(answer)["data"]["result"])
    except OSError as error:
        if isinstance(error, HTTPError) and error.code != 503:
            raise
        return False  # It is still starting.


class Tasks(WithWorker):
    async def test_each_panel_shows_something_even_for_a_single_failure(self) -> None:
        panels = [panel for file in DASHBOARDS.iterdir() for panel in json.loads(file.read_text())["panels"]]
        queries = [target["expr"] for panel in panels for target in panel.get("targets", ()) if "trine_worker_" in target["expr"]]
        self.assertTrue(queries)

        @self.t.task(queue=self.queue.name, max_deliveries=1)
        async def divide(by: int) -> float:
            return 1 / by

        @self.t.task(queue=self.queue.name)
        async def hang() -> None:
            await asyncio.Event().wait()

        async def until_shown(query: str) -> None:
            with self.subTest(query):
                await eventually(lambda: asyncio.to_thread(shows_something, prometheus, query))

        worker = self.work()
        await hang.send()
        await divide.send(1)
        with ExitStack() as stack:
            target = reserve_address(stack)
            prometheus = start_prometheus(stack, target)
            async with serving(target, lambda: worker.metrics.samples):
                await until_shown("trine_worker_job_seconds_count")
                await divide.send_many([(0,), (1,)])
                for query in queries:
                    await until_shown(query)
