"""The counters of a worker, and `/metrics` in the text format of Prometheus. Every sample is a sum, so those of several processes add up."""

from __future__ import annotations

import asyncio
import functools
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

from ..connection import host_and_port
from ..within import within
from .logs import say

PREFIX = "trine_worker_"
FAMILIES = {
    "jobs_total": ("counter", "Jobs that have ended, by task and outcome: done, failed, returned, snoozed, rejected, dead, cancelled, lost or given_back."),
    "job_seconds": ("histogram", "Time from the start of a job to its end, by task."),
    "jobs_running": ("gauge", "Jobs that run now."),
    "concurrency": ("gauge", "Jobs that may run at the same time, in all processes."),
    "poll_errors_total": ("counter", "Requests for jobs that failed, by queue."),
    "restarts_total": ("counter", "Processes that were replaced."),
    "outbox_oldest_seconds": ("gauge", "Age of the oldest row of the outbox that is not parked."),
    "outbox_parked_rows": ("gauge", "Rows of the outbox that were refused."),
    "outbox_up": ("gauge", "1 while the outbox can be measured."),
    "outbox_leader": ("gauge", "1 while this relay leads."),
    "outbox_sent_total": ("counter", "Rows of the outbox that this relay has sent."),
}
GAUGES = {name for name, (kind, _) in FAMILIES.items() if kind == "gauge"}
BUCKETS_S = (0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0, 300.0, 1800.0, math.inf)
# Bounds for those who ask: how many at a time, the size of a request, and the time for request and answer.
SCRAPES_MAX, REQUEST_BYTES_MAX, SCRAPE_S_MAX = 32, 16_384, 10.0


@functools.lru_cache(maxsize=4096)
def series(name: str, **labels: str) -> str:
    escapes = {ord("\\"): "\\\\", ord('"'): '\\"', ord("\n"): "\\n"}
    return name + "{" + ",".join(f'{label}="{value.translate(escapes)}"' for label, value in labels.items()) + "}"


class Metrics:
    def __init__(self, concurrency: int) -> None:
        self.samples: defaultdict[str, float] = defaultdict(float, concurrency=concurrency, jobs_running=0, restarts_total=0)

    def add(self, name: str, by: float = 1, /, **labels: str) -> None:
        self.samples[series(name, **labels)] += by

    def ended(self, task: str, outcome: str, seconds: float) -> None:
        samples, (total, buckets, of_sum, count) = self.samples, _series_of_job(task, outcome)
        for bound, bucket in buckets:
            samples[bucket] += seconds <= bound
        samples[total] += 1
        samples[of_sum] += seconds
        samples[count] += 1


@functools.lru_cache(maxsize=4096)
def _series_of_job(task: str, outcome: str) -> tuple[str, list[tuple[float, str]], str, str]:
    buckets = [(bound, series("job_seconds_bucket", task=task, le="+Inf" if bound == math.inf else str(bound))) for bound in BUCKETS_S]
    total = series("jobs_total", task=task, outcome=outcome.replace(" ", "_"))
    return total, buckets, series("job_seconds_sum", task=task), series("job_seconds_count", task=task)


def render(samples: Mapping[str, float]) -> str:
    lines = []
    for family, (kind, meaning) in FAMILIES.items():
        lines += [f"# HELP {PREFIX}{family} {meaning}", f"# TYPE {PREFIX}{family} {kind}"]
        lines += [f"{PREFIX}{name} {value:.15g}" for name, value in samples.items() if name.startswith(family)]
    return "\n".join([*lines, ""])


@asynccontextmanager
async def serving(address: str, samples: Callable[[], Mapping[str, float]]) -> AsyncIterator[None]:
    """Answers `GET /metrics` while the body runs, unless the address is empty."""
    if not address:
        yield
        return
    writers: set[asyncio.StreamWriter] = set()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        is_known = (await reader.readuntil(b"\r\n\r\n")).startswith((b"GET /metrics ", b"GET /metrics?"))
        status, body = ("200 OK", render(samples()).encode()) if is_known else ("404 Not Found", b"there is only GET /metrics\n")
        head = [f"HTTP/1.1 {status}", "Content-Type: text/plain; version=0.0.4; charset=utf-8", f"Content-Length: {len(body)}"]
        writer.write("\r\n".join([*head, "Connection: close", "", ""]).encode() + body)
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
        server = await asyncio.start_server(accept, host, port, limit=REQUEST_BYTES_MAX)
    except (OSError, OverflowError) as error:
        raise ValueError(f"cannot serve metrics at {address}: {error}") from error
    say("serving metrics", host=host, port=server.sockets[0].getsockname()[1])
    try:
        yield
    finally:
        server.close()
        for writer in writers:
            writer.close()
