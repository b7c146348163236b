"""Starts and stops programs, and reads their CPU time. Needs Linux."""

from __future__ import annotations

import os
import resource
import signal
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

STOP_S_MAX = 20
# So much of a failed program's output goes into the error.
LOG_TAIL_CHARACTERS = 1500


class Failed(Exception):
    """A side of a row could not be measured."""


class Missing(Exception):
    """A build lacks an interface, or a peer is not installed."""


@dataclass(frozen=True)
class Place:
    """The folder and the variables with which programs run."""

    folder: Path
    environment: Mapping[str, str]

    def run(self, *command: str | Path, feed: bytes = b"") -> bytes:
        ended = subprocess.run(command, cwd=self.folder, env=self.environment, input=feed, capture_output=True, check=False)
        if ended.returncode:
            said = (ended.stdout + ended.stderr).decode(errors="replace")
            raise Failed(f"{' '.join(map(str, command))} has ended with {ended.returncode}: {said[-LOG_TAIL_CHARACTERS:]}")
        return ended.stdout

    def start(self, name: str, *command: str | Path, has_pipes: bool = False) -> subprocess.Popen[str]:
        with (self.folder / f"{name}.log").open("w") as log:
            stdin, stdout = (subprocess.PIPE, subprocess.PIPE) if has_pipes else (subprocess.DEVNULL, log.fileno())
            return subprocess.Popen(command, cwd=self.folder, env=self.environment, text=True, stdin=stdin, stdout=stdout, stderr=log)

    def log_tail(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")[-LOG_TAIL_CHARACTERS:]


def stop(process: subprocess.Popen[str]) -> None:
    """A program with pipes ends when its input does, and any other by SIGTERM."""
    if process.stdin:
        with suppress(OSError):
            process.stdin.close()
    else:
        process.terminate()
    try:
        process.wait(STOP_S_MAX)
    except subprocess.TimeoutExpired:
        for pid in _family(process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        process.wait()


def _family(pid: int) -> list[int]:
    family = [pid]
    # The loop also visits the children that it appends.
    for member in family:
        with suppress(OSError):
            for children in Path(f"/proc/{member}/task").glob("*/children"):
                with suppress(OSError):
                    family += map(int, children.read_text().split())
    return family


def cpu_seconds(process: subprocess.Popen[str]) -> float:
    """Of a process and those below it."""
    total = 0.0
    for pid in _family(process.pid):
        # This is the clock of clock_getcpuclockid(3), which Python lacks. /proc counts only in steps of 10 ms.
        clock = ~pid << 3 | 2
        with suppress(OSError):
            total += time.clock_gettime(clock)
    return total


def cpu_seconds_of_ended_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
