"""Builds, starts, asks and signals the drivers that README.md defines.

A driver is a small program on the client of one language. It reads commands as lines of JSON, and prints their answers and its events.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from nodes import PATIENCE_S, plain_environment
from script import matches

ROOT = Path(__file__).absolute().parents[2]
# As a concurrency or a grace period, this leaves the setting to the library.
DEFAULT = 0
# The pause before a driver is started again, which is that of systemd.
RESTART_S = 0.1

Launch = Callable[[], Awaitable[asyncio.subprocess.Process]]


def builds_of(checkout: Path) -> dict[str, Path]:
    """The script that builds the driver of each language."""
    return {file.parts[-3]: file for file in sorted(checkout.glob("protocol/*/driver/build"))}


BUILDS = builds_of(ROOT)


async def build(languages: Iterable[str], folder: Path, *flags: str, builds: Mapping[str, Path] = BUILDS) -> dict[str, Path]:
    """The program of each language."""

    async def one(language: str) -> tuple[str, Path]:
        (folder / language).mkdir()
        # The Python driver needs the modules of this interpreter.
        building = await asyncio.create_subprocess_exec(builds[language], folder / language, *flags, env={**os.environ, "PYTHON": sys.executable})
        assert await building.wait() == 0, f"{builds[language]} has failed"
        return language, folder / language / "driver"

    return dict(await asyncio.gather(*map(one, languages)))


def _family(pid: int) -> list[int]:
    """A process and its descendants, which may have sessions of their own."""
    parents = {}
    for file in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, IndexError):
            # The file reads "PID (NAME) STATE PARENT ...", and the name may contain anything.
            _, _, after_name = (file / "stat").read_bytes().rpartition(b")")
            parents[int(file.name)] = int(after_name.split()[1])
    family = [pid]
    # The loop also visits the children that it appends.
    for member in family:
        family += [child for child, parent in parents.items() if parent == member]
    return family


class Driver:
    """A driver's process. If it `restarts`, a new one follows whenever it ends, as under a service manager, until it is told to end."""

    def __init__(self, process: asyncio.subprocess.Process, log: Path, launch: Launch, restarts: bool) -> None:
        self._process = process
        self.log = log
        self._launch = launch
        self._restarts = restarts
        self.events: list[dict[str, Any]] = []
        self._returned_events: set[int] = set()
        self._command_numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self._has_new_event = asyncio.Event()
        self._reading = asyncio.create_task(self._read_each_process())

    async def _read_each_process(self) -> None:
        await self._read()
        while self._restarts:
            await self._process.wait()
            await asyncio.sleep(RESTART_S)
            if not self._restarts:
                return
            self._process = await self._launch()
            if not self._restarts:
                # `signal` was called while the launch was awaited, and found only the old process. The new one would run for ever.
                self.signal(signal.SIGKILL)
            await self._read()

    async def _read(self) -> None:
        assert self._process.stdout
        while (line := await self._process.stdout.readline()).endswith(b"\n"):
            said = json.loads(line)
            if "n" in said:
                self._answers.pop(said.pop("n")).set_result(said)
            else:
                self.events.append(said)
                self._has_new_event.set()

    async def _unless_ended(self, awaited: asyncio.Future[Any], what: str) -> None:
        """Waits for a future, and fails if the driver ends first, or takes too long."""
        await asyncio.wait([awaited, self._reading], timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED)
        if not awaited.done():
            why = f"has ended ({self._reading.exception() or 'no more output'})" if self._reading.done() else f"has had {PATIENCE_S} s"
            raise AssertionError(f"{self.log.stem} {why} without {what}")

    async def ask(self, do: str, **fields: Any) -> Any:
        """The value of a command, or its `error` and `detail`."""
        (value,) = await self.ask_together([{"do": do, **fields}])
        return value

    async def ask_together(self, commands: list[dict[str, Any]]) -> list[Any]:
        return [await self.value_of(answer, command["do"]) for command, answer in zip(commands, self.begin(commands))]

    def begin(self, commands: list[dict[str, Any]]) -> list[asyncio.Future[Any]]:
        """The commands go in one write, so that the driver begins them at once. Returns their answers, for `value_of`."""
        assert self._process.stdin
        numbered = {next(self._command_numbers): command for command in commands}
        answers = {number: asyncio.get_running_loop().create_future() for number in numbered}
        self._answers |= answers
        self._process.stdin.write("".join(json.dumps({"n": number, **command}) + "\n" for number, command in numbered.items()).encode())
        return list(answers.values())

    async def value_of(self, answer: asyncio.Future[Any], verb: str) -> Any:
        await self._unless_ended(answer, f"an answer to {verb}")
        said = answer.result()
        return said if "error" in said else said.get("ok")

    async def says(self, pattern: Any) -> Any:
        """The first event that matches, and that no earlier call has returned."""
        while True:
            self._has_new_event.clear()
            for position, event in enumerate(self.events):
                if position not in self._returned_events and matches(pattern, event):
                    self._returned_events.add(position)
                    return event
            await self._unless_ended(asyncio.ensure_future(self._has_new_event.wait()), f"the event {pattern}")

    def signal(self, number: signal.Signals) -> None:
        """SIGTERM goes to the driver, as from a service manager. Another signal stands for a fault of the machine, and hits all processes."""
        if number in (signal.SIGTERM, signal.SIGKILL):
            self._restarts = False
        if self._process.returncode is not None:
            return
        family = [self._process.pid] if number == signal.SIGTERM else _family(self._process.pid)
        # All stop before any is killed. Otherwise one could see another die, and report that, as it never could in a power cut.
        in_order = [signal.SIGSTOP, number] if number == signal.SIGKILL else [number]
        for each in in_order:
            for pid in family:
                with suppress(ProcessLookupError):
                    os.kill(pid, each)

    async def exit_code(self) -> int:
        await asyncio.wait_for(asyncio.shield(self._reading), PATIENCE_S)
        return await asyncio.wait_for(self._process.wait(), PATIENCE_S)


class Launcher:
    """Starts drivers, with their logs in a folder."""

    def __init__(self, programs: Mapping[str, Path], folder: Path) -> None:
        self._programs = programs
        self._folder = folder
        self.started: list[Driver] = []

    async def start(self, language: str, name: str, environment: Mapping[str, str], *arguments: object, restart: bool = False) -> Driver:
        file = self._folder / f"{name}.log"
        pipe = asyncio.subprocess.PIPE
        variables = {**plain_environment(), **environment, "DRIVER_NAME": name}
        command = [str(word) for word in (self._programs[language], *arguments)]

        async def launch() -> asyncio.subprocess.Process:
            with file.open("ab") as log:
                return await asyncio.create_subprocess_exec(*command, env=variables, stdin=pipe, stdout=pipe, stderr=log, limit=2**24)

        self.started.append(Driver(await launch(), file, launch, restarts=restart))
        return self.started[-1]


@asynccontextmanager
async def drivers(programs: Mapping[str, Path], folder: Path) -> AsyncIterator[Launcher]:
    """Yields a launcher, and kills all its drivers afterwards."""
    launcher = Launcher(programs, folder)
    try:
        yield launcher
    finally:
        for driver in launcher.started:
            driver.signal(signal.SIGKILL)
        await asyncio.gather(*(driver.exit_code() for driver in launcher.started), return_exceptions=True)
    for driver in launcher.started:
        # A race detector reports at the exit, which a killed driver never reaches.
        assert b"DATA RACE" not in driver.log.read_bytes(), f"{driver.log} reports a data race"


def run_in_temporary_folder(main: Callable[[Path], Coroutine[Any, Any, bool]]) -> None:
    """Runs a program, and keeps its logs unless it succeeds."""
    folder = Path(tempfile.mkdtemp(prefix="scenarios-"))
    has_passed = False
    try:
        has_passed = asyncio.run(main(folder))
    finally:
        if has_passed:
            shutil.rmtree(folder)
        else:
            print(f"the logs are in {folder}")
    sys.exit(not has_passed)
