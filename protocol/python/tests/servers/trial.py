"""Runs a Django site under each web server, with host names as its endpoints, through a recycle, a freeze and a full outage.

The servers run side by side, so that they share the long waits. None may kill a worker that hangs, which would hide the fault.
"""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import tempfile
import unittest
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import trine

from ..cluster import taken, until
from ..own_nodes import OwnNodes
from .gateway import Gateway

# Longer than a session lasts.
FREEZE_S = 65
PATIENCE_S = 90
REQUESTS_MAX = 30

PROJECT = "tests.servers.project"
GUNICORN = f"gunicorn {PROJECT}:wsgi --bind fd://FD --max-requests {REQUESTS_MAX} --timeout 3600 --graceful-timeout 3600"
BARE_UWSGI = f"uwsgi --http-socket fd://FD --max-requests {REQUESTS_MAX} --worker-reload-mercy 3600"
BARE_UWSGI += " --master --enable-threads --need-app --min-worker-lifetime 0"
UWSGI = f"{BARE_UWSGI} --module {PROJECT}:wsgi"
UVICORN = f"uvicorn {PROJECT}:asgi --fd FD --limit-max-requests {REQUESTS_MAX} --lifespan off"


class Row(NamedTuple):
    name: str
    command: str
    view: str = "order"
    mounted_at: str = ""


TABLE = (
    Row("gunicorn-sync", GUNICORN),
    Row("gunicorn-threads", f"{GUNICORN} --threads 4"),
    Row("gunicorn-gevent", f"{GUNICORN} --worker-class gevent"),
    Row("gunicorn-preload", f"{GUNICORN} --preload"),
    Row("gunicorn-preload-gevent", f"{GUNICORN} --preload --worker-class gevent"),
    Row("gunicorn-async-view", GUNICORN, "async-order"),
    Row("uwsgi", UWSGI),
    Row("uwsgi-threads", f"{UWSGI} --threads 4"),
    Row("uwsgi-busy-master", UWSGI),
    Row("uwsgi-mount", f"{BARE_UWSGI} --manage-script-name --mount /shop={PROJECT}:wsgi", mounted_at="/shop"),
    Row("uwsgi-mule", f"{UWSGI} --mule={PROJECT}:mule"),
    Row("uwsgi-lazy", f"{UWSGI} --lazy-apps"),
    Row("uvicorn", UVICORN),
    Row("uvicorn-async-view", UVICORN, "async-order"),
)


class Site:
    """A server with one worker. The test owns its listening socket, so a request waits while there is no worker."""

    def __init__(self, row: Row, endpoints: str, folder: Path) -> None:
        self.row, self.log = row, folder / f"{row.name}.log"
        self.orders, self.worker = 0, ""
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._environment = {**os.environ, "TRINE_ENDPOINTS": endpoints, "SITE": row.name, "HOME": tempfile.mkdtemp(dir=folder)}
        self.start()

    def start(self) -> None:
        descriptor = self._listener.fileno()
        program, *arguments = self.row.command.replace("FD", str(descriptor)).split()
        command = [str(Path(sys.executable).with_name(program)), *arguments]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self._environment, pass_fds=[descriptor], start_new_session=True
            )

    def signal(self, number: int) -> None:
        os.killpg(self.process.pid, number)

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            self.signal(signal.SIGKILL)
        self.process.wait()
        self._listener.close()

    async def get(self, view: str) -> str:
        """Thaws the server once the request is waiting, as a serverless platform does."""
        reader, writer = await asyncio.open_connection(*self._listener.getsockname())
        try:
            writer.write(f"GET {self.row.mounted_at}/{view} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
            self.signal(signal.SIGCONT)
            return (await reader.read()).decode().partition("\r\n\r\n")[2]
        finally:
            writer.close()


class WebServers(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.nodes = OwnNodes(Path(folder.name))
        self.addCleanup(self.nodes.kill)
        await self.nodes.start()
        self.gateways = [Gateway(address) for address in self.nodes.endpoints.split(",")]
        endpoints = []
        for gateway in self.gateways:
            server = await gateway.listen()
            self.addCleanup(server.close)
            endpoints.append(f"localhost:{server.sockets[0].getsockname()[1]}")
        self.sites: list[Site] = []
        for row in TABLE:
            self.sites.append(Site(row, ",".join(endpoints), Path(folder.name)))
            self.addCleanup(self.sites[-1].kill)

    async def test_each_server_works_after_a_recycle_a_freeze_and_an_outage(self) -> None:
        await self.each("start", self.order)
        await self.each("mule", self.hear_from_mule)
        await self.each("recycle", self.recycle)

        await self.each("before the freeze", self.write)
        for site in self.sites:
            site.signal(signal.SIGSTOP)
        for gateway in self.gateways:
            gateway.forget()
        await asyncio.sleep(FREEZE_S)
        await self.each("thaw", self.write)
        await self.each("after the freeze", self.order)

        self.nodes.kill()
        await self.each("outage", self.fail_to_order)
        await self.nodes.start()
        await self.each("recovery", self.recover)
        await self.each("jobs", self.check_jobs)

    async def each(self, phase: str, step: Callable[[Site], Awaitable[None]]) -> None:
        """A site that fails is reported with its log, and the others go on."""
        results = await asyncio.gather(*(asyncio.wait_for(step(site), PATIENCE_S) for site in self.sites), return_exceptions=True)
        for site, error in zip(list(self.sites), results, strict=True):
            with self.subTest(server=site.row.name, phase=phase):
                if error:
                    self.sites.remove(site)
                    raise AssertionError(f"{error!r}\n{site.log.read_text()[-3000:]}") from error

    async def write(self, site: Site) -> None:
        self.assertEqual(await site.get("write"), "written")

    async def order(self, site: Site) -> None:
        site.orders += 1
        self.assertEqual(await site.get(site.row.view), str(site.orders))

    async def hear_from_mule(self, site: Site) -> None:
        if "--mule" in site.row.command:
            async with trine.connect(self.nodes.endpoints, deadline=30) as t:
                await taken(t.queue(f"{site.row.name}-mule"))

    async def recycle(self, site: Site) -> None:
        (old,) = {await site.get("pid") for _ in range(REQUESTS_MAX - site.orders)}
        if int(old) == site.process.pid:  # The server leaves the restart to its supervisor.
            await until(lambda: site.process.poll() == 0)
            site.start()
        await until(lambda: not Path("/proc", old).exists())
        site.worker = await site.get("pid")
        await self.order(site)

    async def fail_to_order(self, site: Site) -> None:
        # The first request may overtake the news that its connection has ended.
        self.assertIn(await site.get(site.row.view), ("Unreachable", "OutcomeUnknown"))
        self.assertEqual(await site.get(site.row.view), "Unreachable")

    async def recover(self, site: Site) -> None:
        self.assertEqual(await site.get("await-cache"), str(site.orders))
        await self.order(site)
        self.assertEqual(await site.get("pid"), site.worker, "the worker was replaced")

    async def check_jobs(self, site: Site) -> None:
        async with trine.connect(self.nodes.endpoints, deadline=30) as t:
            jobs = await t.queue(site.row.name).get_many(REQUESTS_MAX)
        self.assertEqual([int(job.body) for job in jobs], list(range(1, site.orders + 1)))
