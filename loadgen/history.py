#!/usr/bin/env python3
"""Measures one node with a growing history: its memory, its restart, lookups, and a text search beside sends.

    python3 loadgen/history.py target/release/trine --jobs 1000000 10000000

Each job is a Celery task with two arguments, whose id is its key. Lookups and the search ask for the oldest job. Figures are medians.
"""

from __future__ import annotations

import argparse
import http.client
import json
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

BATCH = 250
PORTS = (14101, 14201, 18000)


def post(route: str, body: object) -> Any:
    with closing(http.client.HTTPConnection("127.0.0.1", PORTS[2], timeout=60)) as connection:
        connection.request("POST", f"/v1/{route}", json.dumps(body))
        response = connection.getresponse()
        if response.status != 200:
            raise OSError(f"{route}: {response.read()!r}")
        return json.load(response)


def start(binary: str, folder: str) -> subprocess.Popen[bytes]:
    """Returns when the node can search."""
    member = ",".join(["n", *(f"127.0.0.1:{port}" for port in PORTS)])
    node = subprocess.Popen([binary, "serve", *f"--node n --member {member} --cluster-id 1 --log error".split(), "--data-dir", folder])
    while node.poll() is None:
        with suppress(OSError):
            post("job/search", {"ids": [1]})
            return node
        time.sleep(0.01)
    raise SystemExit("the node has ended")


def body_of(order: int) -> str:
    return f'{{"task":"app.ship","headers":{{"id":"order:{order}","argsrepr":"({order}, user{order}@example.org)"}}}}\n[]'


def finish_batch(first: int) -> None:
    messages = [{"body": {"text": body_of(order)}} for order in range(first, first + BATCH)]
    post("queue/send-batch", {"queue": "orders", "messages": messages})
    taken = post("queue/receive", {"queue": "orders", "count_max": BATCH, "consumer": "web1:4711"})["messages"]
    post("queue/ack-batch", {"queue": "orders", "receipts": [message["receipt"] for message in taken]})


def find(**criteria: object) -> Any:
    """The only match, after the search has read all pages."""
    jobs = []
    while True:
        page = post("job/search", criteria)
        jobs += page["jobs"]
        if "next" not in page:
            (job,) = jobs
            return job
        criteria["after"] = page["next"]


def timed(action: Callable[[], object], runs: int = 1) -> float:
    times = []
    for _ in range(runs):
        began = time.perf_counter()
        action()
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1000


def sends_during(action: Callable[[], object]) -> str:
    times = []
    with ThreadPoolExecutor() as pool:
        running = pool.submit(timed, action, 3)
        while not running.done():
            times.append(timed(lambda: post("queue/send", {"queue": "{orders}probe", "body": {"text": "1"}, "ttl_ms": 100})))
    percentiles = statistics.quantiles(times, n=100)
    return f"{running.result():.0f} ms; a send {percentiles[49]:.2f} ms, p99 {percentiles[98]:.2f} ms"


def memory_mib(node: subprocess.Popen[bytes]) -> int:
    return int(re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{node.pid}/status").read_text())[0]) // 1024


def report_searches() -> None:
    oldest = find(unique="order:0")["id"]
    print(
        f"  by id {timed(lambda: find(ids=[oldest], queue='orders'), 9):.1f} ms, by key {timed(lambda: find(unique='order:0'), 9):.1f} ms"
    )
    print("  no search for", sends_during(lambda: time.sleep(1)))
    print("  text search in", sends_during(lambda: find(text="User0@example.org")), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trine")
    parser.add_argument("--jobs", type=int, nargs="+", default=[1_000_000], help=f"ascending multiples of {BATCH}")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=".") as folder, ThreadPoolExecutor(3) as pool:
        node = start(options.trine, folder)
        try:
            for done, jobs in zip([0, *options.jobs], options.jobs, strict=False):
                list(pool.map(finish_batch, range(done, jobs, BATCH)))
                loaded_mib = memory_mib(node)
                node.terminate()
                node.wait()
                began = time.perf_counter()
                node = start(options.trine, folder)
                restart_s = time.perf_counter() - began
                disk_mib = sum(path.stat().st_size for path in Path(folder).glob("history/*/*.*")) >> 20
                print(
                    f"{jobs:,} jobs in {disk_mib} MiB: memory {loaded_mib} MiB, and {memory_mib(node)} MiB after a restart of {restart_s:.2f} s"
                )
                report_searches()
        finally:
            node.kill()
            node.wait()


if __name__ == "__main__":
    main()
