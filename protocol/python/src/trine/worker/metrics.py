"""The counters of a worker, and `/metrics` in the text format of Prometheus. Every sample is a sum, so those of several processes add up."""

from __future__ import annotations

import asyncio
import functools
import math
import socket
from bisect import bisect_left
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate

from .._client.connection import host_and_port
from .._runtime.threads import in_own_thread
from .._runtime.within import within
from .logs import log_event

PREFIX = "trine_worker_"
FAMILIES = {
    "jobs_total": ("counter", "Jobs that have ended, by task and outcome: done, failed, returned, snoozed, declined, rejected, dead, cancelled, lost or given_back."),
    "job_seconds": ("histogram", "Time from the start of a job to its end, by task."),
    "jobs_running": ("gauge", "Jobs that run now."),
    "concurrency": ("gauge", "Jobs that may run at the same time, in all processes."),
    "poll_errors_total": ("counter", "Requests for jobs that failed, by queue."),
    "restarts_total": ("counter", "Processes that were replaced."),
    "outbox_oldest_seconds": ("gauge", "Age of the oldest row of the outbox that is not parked."),
    "outbox_parked_rows": ("gauge", "Rows of the outbox that were refused."),
    "outbox_up": ("gauge", "1 while the outbox can be read and written."),
    "outbox_leader": ("gauge", "1 while this relay leads."),
    "outbox_sent_total": ("counter", "Rows of the outbox that this relay has sent."),
}
GAUGES = {name for name, (kind, _) in FAMILIES.items() if kind == "gauge"}
BUCKETS_S = (0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0, 300.0, 1800.0, math.inf)
# Limits for scrapes: how many at a time, the size of a request, and the time for request and answer.
SCRAPES_MAX = 32
REQUEST_BYTES_MAX = 16_384
SCRAPE_S_MAX = 10.0
_LABEL_ESCAPES = {ord("\\"): "\\\\", ord('"'): '\\"', ord("\n"): "\\n"}


@functools.lru_cache(maxsize=4096)
def series(name: str, **labels: str) -> str:
    """The name of a time series, such as `poll_errors_total{queue="mail"}`."""
    pairs = [f'{label}="{value.translate(_LABEL_ESCAPES)}"' for label, value in labels.items()]
    return name + "{" + ",".join(pairs) + "}"


@dataclass(slots=True)
class _Durations:
    """How long the jobs of one task with one outcome have taken."""

    seconds: float = 0
    counts: list[int] = field(default_factory=lambda: [0] * len(BUCKETS_S))
    """For each bucket, the jobs that fit no earlier one."""


class Metrics:
    def __init__(self, concurrency: int) -> None:
        self.counters: defaultdict[str, float] = defaultdict(float, concurrency=concurrency, jobs_running=0, restarts_total=0)
        self._durations: defaultdict[tuple[str, str], _Durations] = defaultdict(_Durations)

    def add(self, name: str, by: float = 1, /, **labels: str) -> None:
        self.counters[series(name, **labels)] += by

    def expect(self, task: str) -> None:
        """Begins the main counters of a task at 0. Prometheus sees no increase in a new series, and would miss the first failure."""
        for outcome in ("done", "failed", "dead", "rejected"):
            self.add("jobs_total", 0, task=task, outcome=outcome)

    def ended(self, task: str, outcome: str, seconds: float) -> None:
        durations = self._durations[task, outcome]
        durations.counts[bisect_left(BUCKETS_S, seconds)] += 1
        durations.seconds += seconds

    @property
    def samples(self) -> defaultdict[str, float]:
        """The current value of each series."""
        samples = self.counters.copy()
        for (task, outcome), durations in list(self._durations.items()):
            for bound, count in zip(BUCKETS_S, accumulate(durations.counts), strict=True):
                samples[series("job_seconds_bucket", task=task, le="+Inf" if bound == math.inf else str(bound))] += count
            jobs = sum(durations.counts)
            samples[series("jobs_total", task=task, outcome=outcome.replace(" ", "_"))] += jobs
            samples[series("job_seconds_sum", task=task)] += durations.seconds
            samples[series("job_seconds_count", task=task)] += jobs
        return samples


def render(samples: Mapping[str, float]) -> str:
    lines = []
    for family, (kind, meaning) in FAMILIES.items():
        lines.append(f"# HELP {PREFIX}{family} {meaning}\n")
        lines.append(f"# TYPE {PREFIX}{family} {kind}\n")
        for name, value in samples.items():
            if name.startswith(family):
                lines.append(f"{PREFIX}{name} {value:.15g}\n")
    return "".join(lines)


def _response(status: str, body: bytes) -> bytes:
    head = (
        f"HTTP/1.1 {status}\r\n"
        "Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Connection: close\r\n"
        "\r\n"
    )
    return head.encode() + body


@asynccontextmanager
async def serving(address: str, samples: Callable[[], Mapping[str, float]]) -> AsyncIterator[None]:
    """Answers `GET /metrics` while the body runs, unless the address is empty."""
    if not address:
        yield
        return
    writers: set[asyncio.StreamWriter] = set()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await reader.readuntil(b"\r\n\r\n")
        if request.startswith((b"GET /metrics ", b"GET /metrics?")):
            response = _response("200 OK", render(samples()).encode())
        else:
            response = _response("404 Not Found", b"there is only GET /metrics\n")
        writer.write(response)
        writer.close()
        await writer.wait_closed()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.add(writer)
        try:
            if len(writers) <= SCRAPES_MAX:
                await within(answer(reader, writer), SCRAPE_S_MAX)
        except (OSError, EOFError, asyncio.LimitOverrunError, asyncio.TimeoutError):
            writer.transport.abort()
        finally:
            writers.discard(writer)
            writer.close()

    host, port = host_and_port(address)
    try:
        # asyncio would look a name up in its default pool.
        look_up = partial(socket.getaddrinfo, host or None, 0, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        hosts = [str(found[0]) for *_, found in await in_own_thread(look_up, "trine-lookup")]
        server = await asyncio.start_server(accept, hosts, port, limit=REQUEST_BYTES_MAX)
    except (OSError, OverflowError) as error:
        raise ValueError(f"cannot serve metrics at {address}: {error}") from error
    bound_port = server.sockets[0].getsockname()[1]  # The address may ask for port 0.
    log_event("serving metrics", host=host, port=bound_port)
    try:
        yield
    finally:
        server.close()
        for writer in writers:
            writer.close()
