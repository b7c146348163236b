"""A program whose tasks do harm, each in its own way. Every call leaves a line in the file of TEST_NOTES."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import faulthandler
import fcntl
import logging
import multiprocessing
import os
import re
import resource
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import trine
import trine.sync
from trine._client import connection
from trine._leases import guards
from trine.worker import attempt, deaths

t = trine.sync.connect(os.environ.get("TRINE_ADDRESSES") or "127.0.0.1:1")
QUEUE = os.environ.get("TEST_QUEUE", "test")
leaked: list[bytes] = []
attempt.RETRY_WAIT_S = float(os.environ.get("TEST_RETRY_WAIT_S", attempt.RETRY_WAIT_S))
# With this variable, the hook for dead jobs takes that long, and no job starts before it has ended.
HOOK_S = float(os.environ.get("TEST_HOOK_S", "0"))
if HOOK_S:
    deaths.HEAD_START_S = 600


def note(*words: object) -> None:
    with open(os.environ["TEST_NOTES"], "a", encoding="utf-8") as file:
        file.write(" ".join(map(str, words)) + "\n")


def is_open() -> bool:
    return Path(os.environ["TEST_NOTES"]).with_name("open").exists()


@t.on_worker_start
def started() -> None:
    if os.environ.get("TEST_EXCLUSIVE"):  # Only one process can have this lock, like a port.
        lock_file = os.open(os.environ["TEST_NOTES"], os.O_RDONLY)
        fcntl.flock(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    if Path(os.environ["TEST_NOTES"]).with_name("die at start").exists():
        os.kill(os.getpid(), 9)
    note("start", os.getpid())
    note("supervisor", os.getppid())


@t.on_worker_stop
async def stopped() -> None:
    note("stop", os.getpid())


@t.on_dead
def dead(job: trine.sync.Job, task: str, error: BaseException) -> None:
    if isinstance(error, trine.Dead):
        time.sleep(HOOK_S)
        note("dead", task, *job.json()["args"], error.hint)
        note("hook", os.getpid())


@t.task(queue=QUEUE, name="good")
def good(job: trine.sync.Job, number: int) -> None:
    note("good", number, job.attempt, os.getpid())


@t.task(queue=QUEUE, name="neighbour")
async def neighbour(job: trine.Job, number: int) -> None:
    """Runs until the test opens the gate."""
    note("waits", number, os.getpid())
    while not is_open():
        await asyncio.sleep(0.01)
    note("good", number, job.attempt, os.getpid())


@t.task(queue=QUEUE, name="answer", keep=60)
def answer() -> int:
    """Returns its result once another job has blocked the event loop."""
    note("answers")
    while "blocks" not in Path(os.environ["TEST_NOTES"]).read_text(encoding="utf-8"):
        time.sleep(0.01)
    return 42


def segfault() -> None:
    faulthandler.disable()
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)


def fork_and_return() -> None:
    """The child leaves the function as if it were the worker, after a SIGTERM for another child."""
    if (child := os.fork()) == 0:
        return
    os.waitpid(child, 0)
    with multiprocessing.get_context("fork").Pool(1) as pool:
        raise RuntimeError(f"the child has inherited {pool.apply(inherited)}")


def inherited() -> list[str]:
    sockets = [os.fstat(one.descriptor) for one in connection.OPEN if one.descriptor >= 0]
    found = {
        "a handler": signal.getsignal(signal.SIGTERM) != signal.SIG_DFL or signal.set_wakeup_fd(-1) != -1,
        "a guard": guards._GUARDS.get(),
        "a connection": not sockets or not all(os.path.samestat(status, os.stat(os.devnull)) for status in sockets),
    }
    return [name for name, is_there in found.items() if is_there]


def leak() -> None:
    leaked.append(b"x" * 20_000_000)
    threading.Thread(target=time.sleep, args=[600], daemon=False).start()
    note("child", subprocess.Popen(["sleep", "600"]).pid)
    raise RuntimeError("it has leaked")


def hang_in_a_child() -> None:
    child = subprocess.Popen(["sleep", "600"])
    note("child", child.pid)
    child.wait()


async def block() -> None:
    note("blocks")
    time.sleep(600)  # noqa: ASYNC251


async def swallow() -> None:
    while True:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(600)


async def exit_in_a_subtask() -> None:
    async def leave() -> None:
        sys.exit(4)

    await asyncio.gather(leave())


async def cancel_all() -> None:
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        task.cancel()
    # If the function returned before its process has died, the job would count as done.
    await swallow()


HARM: dict[str, tuple[Callable[[], object], str]] = {
    "killed": (lambda: os.kill(os.getpid(), signal.SIGKILL), "ProcessDied: SIGKILL"),
    "segfault": (segfault, "ProcessDied: SIGSEGV"),
    "os._exit": (lambda: os._exit(2), "ProcessDied: the process exited with code 2"),
    "sys.exit": (lambda: sys.exit(3), "SystemExit: 3"),
    "exit-in-a-subtask": (exit_in_a_subtask, "SystemExit: 4"),
    "cancel-all": (cancel_all, "ProcessDied: the process exited with code 1"),
    "fork": (fork_and_return, "RuntimeError: the child has inherited []"),
    "leak": (leak, "RuntimeError: it has leaked"),
    "hang": (hang_in_a_child, "TimeoutError: the task took longer"),
    "hang-in-a-helper": (lambda: asyncio.to_thread(time.sleep, 600), "TimeoutError: the task took longer"),
    "hold-the-gil": (lambda: re.match("(a*)*b", "a" * 99), "TimeoutError: the task took longer"),
    "block": (block, "TimeoutError: the task took longer"),
    "swallow": (swallow, "TimeoutError: the task took longer"),
}
"""The functions, and how their reasons begin."""


@t.task(queue=QUEUE, name="harm")
def harm(job: trine.sync.Job, kind: str) -> object:
    note("harm", kind, job.attempt, os.getpid())
    return HARM[kind][0]()


@t.task(queue=QUEUE, name="talk", timeout=1)
def talk(kind: str) -> object:
    logging.getLogger("shop").info("before %s", kind)
    return HARM[kind][0]() if kind in HARM else None


@t.task(queue=QUEUE, name="overrun", timeout=1)
def overrun(job: trine.sync.Job, kind: str) -> object:
    return harm(job, kind)


def task_for(kind: str) -> str:
    return "overrun" if HARM[kind][1].startswith("TimeoutError") else "harm"


@t.task(queue=QUEUE, name="tidy", timeout=1)
def tidy() -> None:
    """Waits for a silent server, and needs a while for its clean-up."""
    ours, silent = socket.socketpair()
    with ours, silent:
        try:
            ours.recv(1)
        finally:
            time.sleep(0.5)
            note("tidied", t.cache.add(f"{QUEUE}:tidied"))


@t.task(queue=QUEUE, name="stuck", timeout=1)
def stuck(job: trine.sync.Job) -> None:
    """Its first attempt is in a call of the system until the test releases its lock on the notes."""
    note("stuck", job.attempt)
    if job.attempt == 1:
        with open(os.environ["TEST_NOTES"], "rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH)


@t.task(queue=QUEUE, name="prefork")
def prefork(job: trine.sync.Job) -> None:
    """Does what needs the main thread, and then waits until the test opens the gate."""
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    asyncio.get_event_loop().run_until_complete(asyncio.sleep(0))
    asyncio.run(asyncio.sleep(0))  # It leaves the thread without a loop.
    note("waits", "prefork", os.getpid())
    while not is_open():
        time.sleep(0.01)
    job.check()
    note("good", "prefork", job.attempt, os.getpid())


@t.task(queue=QUEUE, name="async-prefork")
async def async_prefork(job: trine.Job) -> None:
    signal.signal(signal.SIGALRM, signal.SIG_IGN)
    note("good", "async-prefork", job.attempt, os.getpid())


@t.task(queue=QUEUE, name="crash-later")
async def crash_later() -> None:
    """Crashes its process once the file `crash` exists."""
    note("armed")
    while not Path(os.environ["TEST_NOTES"]).with_name("crash").exists():
        await asyncio.sleep(0.01)
    segfault()


if os.environ.get("TEST_RELEASE") == "2":

    @t.task(queue=QUEUE, name="added")
    def added(job: trine.sync.Job, number: int) -> None:
        good(job, number)


@t.task(queue=QUEUE, name="blocker")
async def blocker(job: trine.Job) -> None:
    """Blocks the event loop until the test opens the gate."""
    note("blocks")
    while not is_open():
        time.sleep(0.01)  # noqa: ASYNC251
    note("good", "blocker", job.attempt, os.getpid())
