"""A Celery application with its own prefix, its worker processes, and nodes that a test may kill."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, TypeVar

import trine.sync
from tests.cluster import ADDRESSES, REDIS_SERVER
from tests.frameworks import celery_app
from trine._runtime.portal import PORTAL
from trine.celery.process import caller_of
from trine.celery.url import parse

A = TypeVar("A")

WAIT_S = 60


def until(condition: Callable[[], A]) -> A:
    end = time.monotonic() + WAIT_S
    while not (value := condition()):
        assert time.monotonic() < end, f"it did not happen within {WAIT_S} s"
        time.sleep(0.02)
    return value


class Project(ExitStack):
    def __init__(self, addresses: str = ADDRESSES, token: str = "", tls_dir: str = "", query: str = "", prefix: str = "", **settings: Any) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        (self.folder / "runs").touch()
        self.prefix = prefix or f"celery-{uuid.uuid4().hex[:8]}."
        self.url = f"trine://{token and f':{token}@'}{addresses.replace(',', '/')}?prefix={self.prefix}{tls_dir and f'&tls_dir={tls_dir}'}{query}"
        self._settings = {"broker_url": self.url, "result_backend": self.url, "folder": str(self.folder), **settings}
        self.callback(lambda: PORTAL.wait(caller_of(parse(self.url)).close()))
        self.app = self.enter_context(celery_app.make(self._settings))
        self.t = self.enter_context(trine.sync.connect(addresses, credentials=token, tls_dir=tls_dir, deadline=WAIT_S))
        self.queue = self.t.queue(f"{self.prefix}celery")

    def call(self, name: str, *args: object, **options: object) -> Any:
        return self.app.signature(name, args, **options)

    def send(self, name: str, *args: object, **options: object) -> Any:
        return self.call(name, *args).apply_async(**options)

    def start(self, *options: str, mingles: bool = False, **settings: object) -> subprocess.Popen[bytes]:
        return self.celery("worker", "--concurrency=2", *options, *([] if mingles else ["--without-mingle"]), **settings)

    def celery(self, *arguments: str, **settings: object) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "celery", f"--app={celery_app.__name__}", *arguments]
        # As in a container, the next worker finds none of its files.
        temporary = tempfile.mkdtemp(dir=self.folder)
        variables = {**os.environ, "SETTINGS_OF_TEST": json.dumps(self._settings | settings), "C_FORCE_ROOT": "1", "TMPDIR": temporary}
        with (self.folder / "log").open("a") as log:
            worker = self.enter_context(subprocess.Popen(command, env=variables, stdout=log, stderr=log, start_new_session=True))
        self.callback(kill, worker)
        return worker

    def log(self) -> str:
        return (self.folder / "log").read_text()

    def runs(self) -> list[str]:
        return (self.folder / "runs").read_text().splitlines()

    def await_run(self, label: str) -> None:
        until(lambda: label in self.runs())

    def open_gate(self, label: str) -> None:
        (self.folder / label).touch()

    def line(self) -> trine.wire.QueueLine:
        return self.t.call(trine.wire.ShowQueue(self.queue.name)).line

    def await_empty(self) -> None:
        until(lambda: (line := self.line()).ready + line.delayed + line.in_flight == 0)


def kill(worker: subprocess.Popen[bytes]) -> None:
    """Kills its pool too."""
    if worker.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()


class SecureNodes(ExitStack):
    """Three nodes with TLS, a small cache, and an identity that has the permissions which the manual lists."""

    NAMES = ("node1", "node2", "node3")

    def __init__(self, shares: str = "") -> None:
        super().__init__()
        self._folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self._run("cert", "authority")
        for name in self.NAMES:
            self._run("cert", "node", name)
        self.ca = str(self._folder / "ca.crt")
        authority = (self._folder / "authority.pem").read_text()
        Path(self.ca).write_text(re.findall(r"(?s)-----BEGIN CERTIFICATE.*?END CERTIFICATE-----\n", authority)[0])
        made = self._run("access", "token", "shop")
        self.token = made.stdout.strip()
        digest = next(line for line in made.stderr.splitlines() if "sha256:" in line)
        may = '["queue:send,take,look,manage celery-*", "cache:read,write,look celery-*"]'
        (self._folder / "access.toml").write_text(f'mode = "enforce"\n[identity.shop]\n{digest}\nmay = {may}\nshares = {{ {shares} }}\n')
        self._addresses = {name: [self._reserve() for _ in range(3)] for name in self.NAMES}
        self.endpoints = ",".join(addresses[0] for addresses in self._addresses.values())
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._main_memory = [f"--main-memory={self._start_redis()}"] if REDIS_SERVER else []

    def _start_redis(self) -> str:
        path = self._folder / "redis.sock"
        command = [REDIS_SERVER, "--port", "0", "--unixsocket", str(path), "--save", ""]
        self.callback(self.enter_context(subprocess.Popen(command, cwd=self._folder, stdout=subprocess.DEVNULL)).kill)
        until(path.exists)
        return f"redis+unix://{path}"

    def _reserve(self) -> str:
        """A socket that is bound and does not listen keeps others from getting the port, also while its node is down."""
        reserved = self.enter_context(socket.socket())
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{reserved.getsockname()[1]}"

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([os.environ["TRINE"], *arguments], cwd=self._folder, env={}, capture_output=True, text=True, check=True)

    def start(self, *names: str, reserve_mib: int = 0, cache_mib: int = 2) -> None:
        members = [f"--member={name},{','.join(addresses)}" for name, addresses in self._addresses.items()]
        for name in names:
            security = [f"--tls-dir={name}.pem", "--tls-peer=demand", "--tls-client=demand", "--access=access.toml"]
            command = [os.environ["TRINE"], "serve", f"--node={name}", f"--data-dir={name}", "--cluster-id=ce1e", *members, *security]
            command += [f"--memory-reserve={reserve_mib}", f"--cache-mb={cache_mib}", *self._main_memory]
            node = subprocess.Popen(command, cwd=self._folder, env={}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            self._processes[name] = self.enter_context(node)
            self.callback(node.kill)

    def kill(self, *names: str) -> None:
        for name in names:
            self._processes[name].kill()
            self._processes[name].wait()
