"""`trine.sync` and the backend of Django in a process that gevent or eventlet has patched."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from ..cluster import ADDRESSES, OnNodes

PROGRAM = """
import asyncio, os, sys, time
import trine, trine.sync
from trine.django import TrineCache

addresses, tag = sys.argv[1:]
t = trine.sync.connect(addresses.replace("127.0.0.1", "localhost"), deadline=20)
cache = TrineCache(addresses, {"OPTIONS": {"prefix": tag, "deadline": 20}})

@t.cached("{key}")
def slow(key: str) -> int:
    time.sleep(0.01)
    return t.cache.add(tag + "runs")

def count() -> int:
    with t.lock(tag + "lock"):  # each greenlet is a holder of its own, and waits without stopping the others
        number = cache.get("n", 0)
        time.sleep(0.001)
        cache.set("n", number + 1)
    return slow(tag + "slow")

assert [result() for result in [spawn(count) for _ in range(8)]] == [1] * 8
assert cache.get("n") == 8
sends = [spawn(lambda: [t.queue(tag + "sent").send("x").id for _ in range(15)]) for _ in range(3)]
assert len({identity for result in sends for identity in result()}) == 45
assert t.cache.get_or_fill(tag + "filled", lambda: t.cache.get(tag + "runs")) == b"1"
assert asyncio._get_running_loop() is None, "Django would refuse each query"
try:
    with Timeout(0.05):
        t.queue(tag + "empty").get(wait=60)
    sys.exit("the wait was not interrupted")
except Timeout:
    pass
try:
    t.cache.add(tag + "n" * 5000)
    sys.exit("the error was lost")
except trine.Refused:
    pass
if not os.fork():  # as a server does that has loaded the program before
    os._exit(cache.incr("n"))
assert os.waitstatus_to_exitcode(os.waitpid(-1, 0)[1]) == 9
t.close()
"""
GEVENT = "import gevent, gevent.monkey\nfrom gevent import Timeout\ngevent.monkey.patch_all()\nspawn = lambda run: gevent.spawn(run).get\n"
EVENTLET = "import eventlet\nfrom eventlet import Timeout\neventlet.monkey_patch()\nspawn = lambda run: eventlet.spawn(run).wait\n"

# Python ends a thread that wakes during its shutdown. Inside a greenlet, that may crash the process, depending on what is left on the stack.
AT_EXIT = """
import atexit, sys, traceback
from _thread import get_ident

@atexit.register
def last():
    stacks = [traceback.extract_stack(frame) for thread, frame in sys._current_frames().items() if thread != get_ident()]
    print("in greenlets:", [stack[0] for stack in stacks if "gevent" in stack[0].filename or "eventlet" in stack[0].filename])
"""
LATE_CALL = """
import trine.sync
t = trine.sync.connect(sys.argv[1].replace("127.0.0.1", "localhost"), deadline=20)
atexit.register(lambda: print("late:", t.cache.get(sys.argv[2])))
t.cache.get(sys.argv[2])
"""
# The thread that looks for the supervisor has made a whole pause since the patch.
TWO_LOOKS = """
import os, time
looks, getppid = [], os.getppid
os.getppid = lambda: looks.append(None) or getppid()
while len(looks) < 2:
    time.sleep(0.05)
"""


class Greenlets(OnNodes):
    def test_greenlets_use_the_cluster_side_by_side(self) -> None:
        # A server may patch the process after it has imported the program.
        for number, start in enumerate((GEVENT, EVENTLET, "import trine.sync\n" + GEVENT, "import trine.sync\n" + EVENTLET)):
            with self.subTest(start):
                command = [sys.executable, "-B", "-W", "ignore", "-c", start + PROGRAM, ADDRESSES, f"{self.tag}{number}"]
                ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
                self.assertEqual((ended.returncode, ended.stderr.count("Traceback")), (0, 0), ended.stderr)

    def test_a_worker_refuses_synchronous_functions_by_the_name_of_the_library(self) -> None:
        program = "import trine\nt = trine.connect()\n@t.task(queue='greenlets')\ndef synchronous(): ...\n"
        for name, start in (("gevent", GEVENT), ("eventlet", EVENTLET)):
            with self.subTest(name), tempfile.TemporaryDirectory() as folder:
                Path(folder, "app.py").write_text(AT_EXIT + start + TWO_LOOKS + program, encoding="utf-8")
                command = [sys.executable, "-B", "-m", "trine.worker", "app:t", "--endpoints", ADDRESSES]
                ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=120, check=False)
                self.assertEqual(ended.returncode, 1, ended.stderr)
                self.assertIn(f"{name} has patched this process, so app:synchronous", ended.stderr)
                self.assertEqual(ended.stdout, "in greenlets: []\n")

    def test_no_thread_is_inside_a_greenlet_at_exit_and_late_calls_work(self) -> None:
        for start in (GEVENT, EVENTLET, "import trine.sync\n" + GEVENT, "import trine.sync\n" + EVENTLET):
            with self.subTest(start):
                command = [sys.executable, "-B", "-W", "ignore", "-c", AT_EXIT + start + LATE_CALL, ADDRESSES, self.tag]
                ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
                self.assertEqual((ended.returncode, ended.stdout), (0, "late: None\nin greenlets: []\n"), ended.stderr)
