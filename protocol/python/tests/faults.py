"""What `trial_celery` and `trial_taskiq` share: three Trine nodes beside a Redis that syncs each write, the faults, and the table."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.frameworks.celery_project import WAIT_S, kill, until
from tests.frameworks.network import Network
from tests.own_nodes import OwnNodes

VISIBILITY_S = 5
FAULT_S = 25


class OwnRedis:
    def __init__(self, folder: Path, port: int) -> None:
        self._folder, self._port = folder, port
        self.endpoints = f"127.0.0.1:{port}"

    async def start(self) -> None:
        command = ["redis-server", "--bind", "127.0.0.1", "--port", str(self._port), "--appendonly", "yes", "--appendfsync", "always"]
        self._process = subprocess.Popen(command, cwd=self._folder, stdout=subprocess.DEVNULL)  # noqa: ASYNC220
        until(self._listens)

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return not probe.connect_ex(("127.0.0.1", self._port))

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()


def happens(condition: Callable[[], object]) -> bool:
    with suppress(AssertionError):
        return bool(until(condition))
    return False


def start_servers(stack: ExitStack) -> tuple[OwnNodes, OwnRedis]:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    reserved = stack.enter_context(socket.socket())
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    nodes, redis = OwnNodes(folder), OwnRedis(folder, reserved.getsockname()[1])
    for servers in (nodes, redis):
        stack.callback(servers.kill)
        asyncio.run(servers.start())
    return nodes, redis


@contextmanager
def inject(
    fault: str, servers: OwnNodes | OwnRedis, network: Network, victims: Sequence[subprocess.Popen[bytes]], restart: Callable[[], None]
) -> Iterator[None]:
    """The fault lasts for the block. `restart` replaces the victims after a kill or a deploy."""

    def signal_all(number: int) -> None:
        for victim in victims:
            os.killpg(victim.pid, number)

    if fault == "outage":
        servers.kill()
        yield
        asyncio.run(servers.start())
    elif fault == "cut":
        network.cut()
        yield
        network.heal()
    elif fault == "pause":
        signal_all(signal.SIGSTOP)
        yield
        signal_all(signal.SIGCONT)
    else:
        for victim in victims:
            kill(victim) if fault == "kill" else victim.terminate()
        yield
        for victim in victims:
            victim.wait(WAIT_S)
        restart()


def tabulate(
    faults: Sequence[str], columns: Sequence[str], compare: Callable[[str], Sequence[Sequence[int]]], allowed: Mapping[str, Sequence[int]]
) -> bool:
    """Prints the harm on Trine and on Redis. Returns True if Trine has more than Redis, or than is allowed."""
    if not set(faults) <= set(allowed):
        sys.exit(f"the faults are {', '.join(allowed)}")
    print(f"| fault | broker | {' | '.join(columns)} |\n" + "| --- " * (2 + len(columns)) + "|")
    is_worse = False
    for fault in faults or allowed:
        ours, theirs = compare(fault)
        for broker, harm in (("Trine", ours), ("Redis", theirs)):
            print(f"| {fault} | {broker} | {' | '.join(map(str, harm))} |", flush=True)
        is_worse |= any(own > min(limits) for own, *limits in zip(ours, theirs, allowed[fault]))
    return is_worse
