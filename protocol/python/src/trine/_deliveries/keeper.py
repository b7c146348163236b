"""Renews a worker's deliveries from a second process, the *keeper*.

A task that holds the GIL stops the client's thread too. So a worker that runs tasks in its own interpreter tells a keeper over a pipe which
deliveries it holds. The keeper renews them until the worker ends.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress

from .._client.client import Caller, Settings
from .._runtime.clock import lease_time
from ..app import connect
from ..errors import TrineError
from .lease import CHECK_S, Lease, renew


class Keeper:
    """The worker's end of the pipe."""

    def __init__(self, settings: Settings, log: logging.Logger) -> None:
        self._log = log
        theirs, ours = os.pipe()
        program = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"
        # Its own session keeps Ctrl-C from it.
        command = [sys.executable, "-c", program, *map(str, sys.path)]
        self._process = subprocess.Popen(command, stdin=theirs, stdout=subprocess.PIPE, start_new_session=True)
        os.close(theirs)
        # The pipes of a `Popen` that gevent has patched work in one thread only.
        self._pipe = os.fdopen(ours, "w")
        tls_dir = str(settings.tls.path) if settings.tls else ""
        self._write([settings.endpoints, settings.credentials.hex(), tls_dir])
        self.is_ready = False

    def wait_until_ready(self) -> None:
        """Blocks until the process has started. What is written to the pipe before is not lost."""
        assert self._process.stdout
        if not self.is_ready:
            self._process.stdout.readline()
            self.is_ready = True

    async def await_ready(self) -> None:
        assert self._process.stdout
        loop, descriptor, has_output = asyncio.get_running_loop(), self._process.stdout.fileno(), asyncio.Event()
        loop.add_reader(descriptor, has_output.set)
        try:
            await has_output.wait()
        finally:
            loop.remove_reader(descriptor)
        self.wait_until_ready()

    def add(self, leases: Sequence[Lease]) -> None:
        if leases:
            self._write({"add": [(lease.queue, lease.id, lease.token, lease.visibility_ms, lease.renewed) for lease in leases]})

    def remove(self, leases: Sequence[Lease]) -> None:
        self._write({"remove": [(lease.queue, lease.id, lease.token) for lease in leases]})

    def _write(self, value: object) -> None:
        if self._pipe.closed:
            return
        try:
            print(json.dumps(value), file=self._pipe, flush=True)
        except OSError as error:
            self._log.error("the process that renews deliveries while a task holds the GIL has ended, so restart this worker: %s", error)
            with suppress(OSError):
                self._pipe.close()

    def close(self) -> None:
        self._pipe.close()
        self._process.kill()
        self._process.wait()
        assert self._process.stdout
        self._process.stdout.close()


async def _connect(caller: Caller) -> None:
    """A renewal may be needed only after the endpoints have been replaced. A client that is connected follows the cluster meanwhile."""
    with suppress(TrineError):
        await caller.groups()


def main() -> None:
    """The keeper's process. The first line of its input says how to connect, and each further one adds or removes leases."""
    # systemd signals all processes of a service, and the worker's warm shutdown may take long.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    worker = os.getppid()
    endpoints, credentials, tls_dir = json.loads(sys.stdin.readline())
    caller = connect(endpoints, credentials=bytes.fromhex(credentials), tls_dir=tls_dir, near_bytes=0).caller
    leases: dict[tuple[str, int], Lease] = {}

    def read() -> None:
        for change in map(json.loads, sys.stdin):
            for queue, message_id, token, visibility_ms, renewed in change.get("add", ()):
                leases[queue, message_id] = Lease(queue, message_id, token, visibility_ms, renewed, False)
            for queue, message_id, token in change.get("remove", ()):
                if (lease := leases.get((queue, message_id))) and lease.token == token:
                    del leases[lease.key]

    async def keep() -> None:
        # A process that a task has forked may keep the pipe open after the worker's death.
        caller.spawn(_connect(caller))
        while reader.is_alive() and os.getppid() == worker:
            now = lease_time()
            await renew(caller, [lease for lease in leases.copy().values() if lease.is_due(now, 1 / 3)])
            await asyncio.sleep(CHECK_S)
        os._exit(0)  # An orderly exit would need the lock of stdin, which the reader may hold.

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    print("ready", flush=True)
    asyncio.run(keep())
