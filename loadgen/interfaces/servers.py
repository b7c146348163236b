"""Three nodes of `trine up`, and one Redis that syncs each write."""

from __future__ import annotations

import json
import re
import shutil
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.error import HTTPError

from processes import Failed, Place, cpu_seconds, stop

NATIVE_PORT, HTTP_PORT = 4101, 9000
# The nodes leave the ports from 8000 free, so an offset that suits them also suits Redis.
REDIS_PORT = 8000
PATIENCE_S = 60
# A server has settled once it uses less than this share of a core, for example after a snapshot. It gets a limited time for that.
SETTLED_SHARE, SETTLE_STEP_S, SETTLE_S_MAX = 0.25, 0.02, 2
IDLE_SAMPLE_S = 1

_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Server:
    def __init__(self, place: Place, name: str, command: list[str | Path], check: Callable[[], object]) -> None:
        self._place = place
        self._name = name
        self._command = command
        self._check = check
        self.idle_share = 0.0
        """The share of a core that it takes without a client."""
        self._start()

    def _start(self) -> None:
        self._process = self._place.start(self._name, *self._command)
        end = time.monotonic() + PATIENCE_S
        while self._process.poll() is None and time.monotonic() < end:
            with suppress(Failed):
                self._check()
                return
            time.sleep(0.1)
        self.stop()
        raise Failed(f"{self._name} has not started: {self._place.log_tail(self._name)}")

    def stop(self) -> None:
        stop(self._process)

    def cpu_seconds(self) -> float:
        return cpu_seconds(self._process)

    def _share_during(self, seconds: float) -> float:
        before = self.cpu_seconds()
        time.sleep(seconds)
        return (self.cpu_seconds() - before) / seconds

    def settle(self) -> None:
        end = time.monotonic() + SETTLE_S_MAX
        while self._share_during(SETTLE_STEP_S) > SETTLED_SHARE and time.monotonic() < end:
            pass

    def measure_idle_share(self) -> None:
        self.settle()
        self.idle_share = self._share_during(IDLE_SAMPLE_S)

    def requests(self) -> float:
        """The requests that it has served, if it counts them."""
        return 0

    def forget(self, name: str) -> None:
        """Deletes what a row has stored under this name."""
        raise NotImplementedError


class Nodes(Server):
    def __init__(self, place: Place, trine: Path, port_offset: int) -> None:
        self._trine = trine
        self._urls = self.variables(port_offset)["TRINE_URLS"].split(",")
        flags = ["--fresh", "--data-dir", "nodes", "--port-offset", str(port_offset), "--no-sqs", "--no-compat-ports"]
        super().__init__(place, "nodes", [trine, "up", *flags], lambda: place.run(trine, "health"))

    @staticmethod
    def variables(port_offset: int) -> dict[str, str]:
        offsets = range(port_offset, port_offset + 3)
        return {
            "TRINE_ENDPOINTS": ",".join(f"127.0.0.1:{NATIVE_PORT + offset}" for offset in offsets),
            "TRINE_URLS": ",".join(f"http://127.0.0.1:{HTTP_PORT + offset}" for offset in offsets),
        }

    def start_afresh(self) -> None:
        self.stop()
        self._start()

    def post(self, route: str, **request: object) -> Any:
        try:
            with _WITHOUT_PROXY.open(f"{self._urls[0]}/v1/{route}", json.dumps(request).encode(), PATIENCE_S) as response:
                return json.load(response)
        except HTTPError as error:
            raise Failed(f"{route}: {error.read().decode()}") from error

    def requests(self) -> float:
        total = 0.0
        for url in self._urls:
            with _WITHOUT_PROXY.open(f"{url}/metrics", timeout=PATIENCE_S) as response:
                total += sum(map(float, re.findall(r"^trine_requests_total\S* (\S+)$", response.read().decode(), re.MULTILINE)))
        return total

    def forget(self, name: str) -> None:
        # Many rows have no queue.
        with suppress(Failed):
            self._place.run(self._trine, "queue", "rm", name)
        self.post("cache/delete-prefix", prefix=name)


class Redis(Server):
    def __init__(self, place: Place, port_offset: int) -> None:
        if not shutil.which("redis-server"):
            raise Failed("the peers need redis-server and redis-cli on the PATH")
        self._port = str(REDIS_PORT + port_offset)
        settings = ["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--auto-aof-rewrite-percentage", "0"]
        super().__init__(place, "redis", ["redis-server", "--bind", "127.0.0.1", "--port", self._port, *settings], lambda: self.cli("ping"))

    @staticmethod
    def variables(port_offset: int) -> dict[str, str]:
        return {"REDIS_URL": f"redis://127.0.0.1:{REDIS_PORT + port_offset}"}

    def cli(self, *arguments: str, feed: bytes = b"") -> bytes:
        return self._place.run("redis-cli", "-p", self._port, *arguments, feed=feed)

    def forget(self, name: str) -> None:
        self.cli("flushall")
        # Its log would otherwise keep gigabytes of the large rows.
        self.cli("bgrewriteaof")
