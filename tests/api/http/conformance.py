#!/usr/bin/env python3
"""Compares three new nodes with their `/openapi.json`. Needs `pip install schemathesis`, and takes some minutes.

    tests/api/http/conformance.py target/debug/trine [OPTIONS OF `schemathesis run`]
"""

import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

FAMILIES = (4101, 4201, 7000, 8000, 9000)
NODES = 3
READY_WITHIN_S = 60

# A valid wait would make most cases take half a minute. It becomes a short valid one; an invalid one stays as it is.
HOOKS = """
import schemathesis

@schemathesis.hook
def before_call(context, case, kwargs):
    longest = {"/v1/queue/receive": 30_000, "/v1/queue/result": 30_000, "/v1/queue/events": 30_000}
    longest = (longest | {"/v1/lock/acquire": 86_400_000}).get(case.path, 55_000)
    if isinstance(case.body, dict):
        waits_by_default = case.path in ("/v1/cache/fill", "/v1/cache/watch", "/v1/queue/result")
        wait = case.body.get("wait_ms", 10_000 if waits_by_default else 0)
        if type(wait) in (int, float) and 100 < wait <= longest and wait == int(wait):
            case.body["wait_ms"] = 100
"""

# Released routes keep their answers, also where schemathesis expects others.
CONFIG = """
# Each run sends the same requests, unless `--seed` asks for others.
seed = 1

# `GET` is server-sent events, which the description leaves out because generated clients cannot read them.
[[operations]]
include-path = "/v1/queue/events"
checks.unsupported_method.enabled = false

# 400 if another node wrote the key.
[[operations]]
include-path = "/cache/writeback"
checks.positive_data_acceptance.expected-statuses = ["200", "400"]

# 422 for a token that was never issued. The other codes are among those that schemathesis expects by default.
[[operations]]
include-path = "/lock/release"
checks.positive_data_acceptance.expected-statuses = ["200", "403", "404", "409", "422"]
"""


def free_offset() -> int:
    """A number to add to the default ports so that all are free."""
    for offset in random.sample(range(10_000, 20_000), 100):
        try:
            for port in (family + node + offset for family in FAMILIES for node in range(NODES)):
                socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return offset
    sys.exit("found no free ports")


def await_ready(nodes: subprocess.Popen[bytes], address: str) -> None:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + READY_WITHIN_S
    while nodes.poll() is None and time.monotonic() < deadline:
        try:
            with direct.open(f"{address}/readyz", timeout=5) as answer:
                if json.load(answer)["status"] == "ready":
                    return
        except OSError:
            time.sleep(0.1)
    sys.exit("the nodes did not get ready")


@contextmanager
def cluster(trine: Path, folder: str, *options: str) -> Iterator[str]:
    """Runs a new cluster in this folder, and gives an HTTP address of it."""
    offset = free_offset()
    address = f"http://127.0.0.1:{8000 + offset}"
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TRINE_")}
    up = [str(trine), "up", "--port-offset", str(offset), *options]
    with subprocess.Popen(up, cwd=folder, env=environment, stdout=subprocess.DEVNULL) as nodes:
        try:
            await_ready(nodes, address)
            yield address
        finally:
            nodes.terminate()


def check(trine: Path, options: list[str]) -> int:
    """Runs schemathesis, which has all checks on by default, against a new cluster."""
    with tempfile.TemporaryDirectory() as folder, cluster(trine, folder) as address:
        Path(folder, "hooks.py").write_text(HOOKS)
        Path(folder, "schemathesis.toml").write_text(CONFIG)
        run = [sys.executable, "-m", "schemathesis.cli", "run", f"{address}/openapi.json", *options]
        return subprocess.call(run, cwd=folder, env=os.environ | {"SCHEMATHESIS_HOOKS": "hooks", "no_proxy": "127.0.0.1"})


def main() -> int:
    if len(sys.argv) < 2 or not Path(sys.argv[1]).is_file():
        sys.exit(__doc__)
    # A cluster each: the complete API would drain the queue of `/enqueue`, whose 503 then counts as a server error.
    trine = Path(sys.argv[1]).resolve()
    codes = [check(trine, [f"--{which}-operation-id-regex", "^v1_", *sys.argv[2:]]) for which in ("include", "exclude")]
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())
