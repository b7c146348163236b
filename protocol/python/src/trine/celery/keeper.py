"""Renews the deliveries of a Celery worker, so that they stay hidden from other workers while their tasks run.

In every pool but prefork, a task that holds the GIL stops the client's thread too. The worker therefore starts a *keeper*, and tells it over
a pipe which deliveries it holds. The keeper renews them until the worker ends.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

from .. import wire
from .._client.client import Caller
from .._runtime.clock import lease_time
from ..app import connect
from ..errors import TrineError
from ..jobs.batches import errors_of
from .process import LOG, connect_options
from .url import Url

CHECK_S = 0.1


@dataclass(eq=False)
class Lease:
    queue: str
    id: int
    token: int
    visibility_ms: int
    renewed: float
    is_lost: bool

    @property
    def key(self) -> tuple[str, int]:
        return self.queue, self.id

    @property
    def receipt(self) -> wire.Receipt:
        return wire.Receipt(self.id, self.token)

    def is_due(self, now: float, fraction: float) -> bool:
        """Whether this part of its visibility timeout has passed."""
        return not self.is_lost and now > self.renewed + fraction * self.visibility_ms / 1000


L = TypeVar("L", bound=Lease)


def by_queue(leases: Iterable[L]) -> Iterator[list[L]]:
    """As many at a time as one command takes."""
    queues: dict[str, list[L]] = {}
    for lease in leases:
        queues.setdefault(lease.queue, []).append(lease)
    for same in queues.values():
        for start in range(0, len(same), wire.BATCH_MAX):
            yield same[start : start + wire.BATCH_MAX]


async def renew(caller: Caller, leases: Iterable[Lease]) -> None:
    """Tries once. After a failure, the leases are still due."""

    async def renew_part(part: Sequence[Lease]) -> None:
        asked = lease_time()
        timeouts = [wire.NewTimeout(lease.receipt, lease.visibility_ms) for lease in part]
        with suppress(TrineError):
            refused = errors_of((await caller.call(wire.Retime(part[0].queue, timeouts))).refused)
            for index, lease in enumerate(part):
                # The message may have been delivered to this worker again during the request. A refusal of its old receipt must not mark
                # the new one as lost.
                if lease.receipt == timeouts[index].receipt:
                    lease.renewed, lease.is_lost = asked, index in refused

    await asyncio.gather(*map(renew_part, by_queue(leases)))


class Keeper:
    """The worker's end of the pipe."""

    def __init__(self, url: Url) -> None:
        theirs, ours = os.pipe()
        program = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"
        # Its own session keeps Ctrl-C from it.
        command = [sys.executable, "-c", program, *map(str, sys.path)]
        self._process = subprocess.Popen(command, stdin=theirs, stdout=subprocess.PIPE, start_new_session=True)
        os.close(theirs)
        # The pipes of a `Popen` that gevent has patched work in one thread only.
        self._pipe = os.fdopen(ours, "w")
        self._write(connect_options(url))
        assert self._process.stdout
        with self._process.stdout as ready:
            ready.readline()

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
            LOG.error("the process that renews deliveries while a task holds the GIL has ended, so restart this worker: %s", error)
            with suppress(OSError):
                self._pipe.close()

    def close(self) -> None:
        self._pipe.close()
        self._process.kill()
        self._process.wait()


def main() -> None:
    """The keeper's process. The first line of its input has the options for `connect`, and each further one adds or removes leases."""
    # systemd signals all processes of a service, and the worker's warm shutdown may take long.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    worker = os.getppid()
    caller = connect(**json.loads(sys.stdin.readline())).caller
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
        while reader.is_alive() and os.getppid() == worker:
            now = lease_time()
            await renew(caller, [lease for lease in leases.copy().values() if lease.is_due(now, 1 / 3)])
            await asyncio.sleep(CHECK_S)
        os._exit(0)  # An orderly exit would need the lock of stdin, which the reader may hold.

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    print("ready", flush=True)
    asyncio.run(keep())
