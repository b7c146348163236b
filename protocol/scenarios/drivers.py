"""Builds, starts, asks and signals the drivers that README.md defines."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from nodes import PATIENCE_S, plain_environment
from script import matches

BUILDS = {file.parts[-3]: file for file in sorted(Path(__file__).absolute().parents[1].glob("*/driver/build"))}


async def build(languages: Iterable[str], folder: Path, *flags: str) -> dict[str, Path]:
    """The program of each language."""

    async def one(language: str) -> tuple[str, Path]:
        (folder / language).mkdir()
        # The Python driver needs the modules of this interpreter.
        building = await asyncio.create_subprocess_exec(BUILDS[language], folder / language, *flags, env={**os.environ, "PYTHON": sys.executable})
        assert await building.wait() == 0, f"{BUILDS[language]} has failed"
        return language, folder / language / "driver"

    return dict(await asyncio.gather(*map(one, languages)))


def _family(pid: int) -> list[int]:
    """A process and its descendants, which may have sessions of their own."""
    parents = {}
    for file in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, IndexError):
            parents[int(file.name)] = int((file / "stat").read_bytes().rpartition(b")")[2].split()[1])
    family = [pid]
    for member in family:
        family += [child for child, parent in parents.items() if parent == member]
    return family


class Driver:
    def __init__(self, process: asyncio.subprocess.Process, log: Path) -> None:
        self._process, self.log = process, log
        self.events: list[dict[str, Any]] = []
        self._heard: set[int] = set()
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self._news = asyncio.Event()
        self._reading = asyncio.create_task(self._read())

    async def _read(self) -> None:
        assert self._process.stdout
        while (line := await self._process.stdout.readline()).endswith(b"\n"):
            said = json.loads(line)
            if "n" in said:
                self._answers.pop(said.pop("n")).set_result(said)
            else:
                self.events.append(said)
                self._news.set()

    async def _unless_ended(self, awaited: asyncio.Future[Any], what: str) -> None:
        await asyncio.wait([awaited, self._reading], timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED)
        if not awaited.done():
            why = f"has ended ({self._reading.exception() or 'no more output'})" if self._reading.done() else f"has had {PATIENCE_S} s"
            raise AssertionError(f"{self.log.stem} {why} without {what}")

    async def ask(self, do: str, **fields: Any) -> Any:
        """The value of a command, or its `error` and `detail`."""
        assert self._process.stdin
        number = next(self._numbers)
        answer = self._answers[number] = asyncio.get_running_loop().create_future()
        self._process.stdin.write(json.dumps({"n": number, "do": do, **fields}).encode() + b"\n")
        await self._unless_ended(answer, f"an answer to {do}")
        said = answer.result()
        return said if "error" in said else said.get("ok")

    async def says(self, pattern: Any) -> Any:
        """The first event that matches, and that no earlier call has returned."""
        while True:
            self._news.clear()
            for place, event in enumerate(self.events):
                if place not in self._heard and matches(pattern, event):
                    self._heard.add(place)
                    return event
            await self._unless_ended(asyncio.ensure_future(self._news.wait()), f"the event {pattern}")

    def signal(self, number: signal.Signals) -> None:
        """SIGTERM goes to the driver, as from a service manager. Another signal stands for a fault of the machine, and hits all processes."""
        if self._process.returncode is not None:
            return
        family = [self._process.pid] if number == signal.SIGTERM else _family(self._process.pid)
        for each in [signal.SIGSTOP, number] if number == signal.SIGKILL else [number]:
            for pid in family:
                with suppress(ProcessLookupError):
                    os.kill(pid, each)

    async def exit_code(self) -> int:
        code = await asyncio.wait_for(self._process.wait(), PATIENCE_S)
        await self._reading
        return code


class Drivers:
    """Starts drivers, with their logs in a folder."""

    def __init__(self, programs: Mapping[str, Path], folder: Path) -> None:
        self._programs, self._folder = programs, folder
        self.started: list[Driver] = []

    async def start(self, language: str, name: str, environment: Mapping[str, str], *arguments: object) -> Driver:
        file, pipe = self._folder / f"{name}.log", asyncio.subprocess.PIPE
        variables = {**plain_environment(), **environment, "DRIVER_NAME": name}
        with file.open("ab") as log:
            command = [str(word) for word in (self._programs[language], *arguments)]
            process = await asyncio.create_subprocess_exec(*command, env=variables, stdin=pipe, stdout=pipe, stderr=log, limit=2**24)
        self.started.append(Driver(process, file))
        return self.started[-1]


@asynccontextmanager
async def drivers(programs: Mapping[str, Path], folder: Path) -> AsyncIterator[Drivers]:
    made = Drivers(programs, folder)
    try:
        yield made
    finally:
        for driver in made.started:
            driver.signal(signal.SIGKILL)
        await asyncio.gather(*(driver.exit_code() for driver in made.started), return_exceptions=True)
    for driver in made.started:
        # A race detector reports at the exit, which a killed driver never reaches.
        assert b"DATA RACE" not in driver.log.read_bytes(), f"{driver.log} reports a data race"


def in_a_folder(main: Callable[[Path], Coroutine[Any, Any, bool]]) -> None:
    """Runs a program, and keeps its logs unless it succeeds."""
    folder, has_passed = Path(tempfile.mkdtemp(prefix="scenarios-")), False
    try:
        has_passed = asyncio.run(main(folder))
    finally:
        if has_passed:
            shutil.rmtree(folder)
        else:
            print(f"the logs are in {folder}")
    sys.exit(not has_passed)
