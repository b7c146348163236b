"""Three nodes on loopback for a program that kills them. The binary is that of TRINE, and TRINE_PORT_OFFSET moves the usual ports."""

from __future__ import annotations

import asyncio
import os
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import trine
from trine.placement import Ring

NAMES = ("node1", "node2", "node3")
READY_S = 120.0
LEVEL = 6


class OwnNodes:
    def __init__(self, folder: Path) -> None:
        self._folder, offset = folder, int(os.environ.get("TRINE_PORT_OFFSET", "0"))
        self._addresses = {name: [f"127.0.0.1:{port + offset + number}" for port in (4101, 4201, 9000)] for number, name in enumerate(NAMES)}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.endpoints = ",".join(client for client, *_ in self._addresses.values())

    async def start(self, level: int = LEVEL) -> None:
        """Starts the nodes that do not run, and waits until all are ready and have this feature level."""
        self.launch()
        for name in NAMES:
            await self._ready(name, level)

    def launch(self) -> None:
        members = [f"--member={name},{','.join(addresses)}" for name, addresses in self._addresses.items()]
        environment = {name: value for name, value in os.environ.items() if name == "TRINE_THREADS" or not name.startswith("TRINE_")}
        for name in set(NAMES) - set(self._processes):
            command = [os.environ.get("TRINE", "trine"), "serve", f"--node={name}", f"--data-dir={self._folder / name}", "--cluster-id=57e9", *members]
            with self._log(name).open("a") as log:
                self._processes[name] = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    async def leader(self, queue: str) -> str:
        groups = (await self._ready(NAMES[0])).groups
        return groups[Ring(len(groups)).group("queue", queue)].leader or ""

    def kill(self, *names: str) -> None:
        """Without a name, kills all."""
        for name in names or list(self._processes):
            process = self._processes.pop(name)
            process.kill()
            process.wait()

    def _log(self, name: str) -> Path:
        return self._folder / f"{name}.log"

    async def _ready(self, name: str, level: int = LEVEL) -> trine.wire.NodeStatus:
        until = time.monotonic() + READY_S
        while self._processes[name].poll() is None and time.monotonic() < until:
            with suppress(trine.TrineError):
                async with trine.connect(self._addresses[name][0]) as t:
                    status = await t.status()
                if all(group.ready and group.leader for group in status.groups) and status.level >= level:
                    return status
            await asyncio.sleep(0.1)
        raise RuntimeError(f"{name} is not ready:\n{self._log(name).read_text()[-4000:]}")
