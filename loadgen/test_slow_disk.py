"""Tests of slow_disk.c. `.ci/python` runs them. They count delays, because a busy machine can make any call slow."""

import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

PRELUDE = """
import ctypes, glob, mmap, os, struct, threading, time
[path] = [path for path in glob.glob(f"/proc/{os.getppid()}/fd/*") if "memfd:slow-disk" in os.readlink(path)]
report = os.open(path, os.O_RDONLY)
def delayed(thread=os.getpid()):
    return struct.unpack("Q", os.pread(report, 8, 8 + 8 * thread))[0]
plain = os.open("plain", os.O_RDWR | os.O_CREAT)
os.write(plain, b"x")
"""


@unittest.skipUnless(sys.platform == "linux", "it needs seccomp")
class SlowDisk(unittest.TestCase):
    folder: Path
    launcher: Path

    @classmethod
    def setUpClass(cls) -> None:
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        cls.folder = Path(folder.name)
        cls.launcher = cls.folder / "slow-disk"
        source = Path(__file__).with_name("slow_disk.c")
        subprocess.run(["cc", "-Wall", "-Wextra", "-Werror", "-pthread", "-o", cls.launcher, source], check=True)

    def launch(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.launcher, *words], cwd=self.folder, capture_output=True, text=True, timeout=60, check=False)

    def python(self, *lines: str, delay_ms: int = 20) -> str:
        ended = self.launch(str(delay_ms), sys.executable, "-S", "-c", "\n".join([PRELUDE, *lines]))
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stdout.strip()

    def test_each_kind_of_sync_is_delayed_once(self) -> None:
        for call in [
            "os.fsync(plain)",
            "os.fdatasync(plain)",
            "mmap.mmap(plain, 1).flush()",
            "ctypes.CDLL(None).sync_file_range(plain, 0, 0, 7)",
            "os.pwritev(plain, [b'x'], 0, os.RWF_DSYNC)",
            "os.write(os.open('plain', os.O_WRONLY | os.O_SYNC), b'x')",
            "os.writev(os.open('plain', os.O_WRONLY | os.O_DSYNC), [b'x'])",
            "os.pwrite(os.open('plain', os.O_WRONLY | os.O_DSYNC), b'x', 0)",
            "os.pwritev(os.open('plain', os.O_WRONLY | os.O_DSYNC), [b'x'], 0)",
        ]:
            printed = self.python("start = time.monotonic()", call, "print(delayed(), time.monotonic() - start >= 0.02)")
            self.assertEqual(printed, "1 True", call)

    def test_other_writes_are_not_delayed_whatever_their_descriptor(self) -> None:
        self.assertEqual(self.python("os.pwritev(plain, [b'x'], 0)", "os.write(os.dup2(plain, 960), b'x')", "print(delayed())"), "0")

    def test_syncing_files_are_opened_where_the_command_means_them(self) -> None:
        printed = self.python(
            "os.makedirs('a/b'); os.chdir('a'); flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_DSYNC",
            "one, two = os.open('one', flags), os.open('two', flags, dir_fd=os.open('b', os.O_RDONLY))",
            "os.write(one, b'1'); os.write(two, b'2'); os.write(one, b'3')",
            "try: os.open('one', flags)",
            "except FileExistsError: print(delayed(), os.get_inheritable(one))",
        )
        self.assertEqual(printed, "3 False")
        self.assertEqual([(self.folder / name).read_text() for name in ["a/one", "a/b/two"]], ["13", "2"])

    def test_concurrent_syncs_wait_at_the_same_time(self) -> None:
        printed = self.python(
            "threads = [threading.Thread(target=os.fsync, args=[plain], daemon=True) for _ in range(20)]",
            "for thread in threads: thread.start()",
            "while not all(delayed(thread.native_id) for thread in threads): os.sched_yield()",
            "print(all(thread.is_alive() for thread in threads))",
            delay_ms=10_000,
        )
        self.assertEqual(printed, "True")

    def test_the_command_gets_signals_and_sets_the_exit_code(self) -> None:
        self.assertEqual(self.launch("2", "sh", "-c", "exit 7").returncode, 7)
        self.assertEqual(self.launch("2", "sh", "-c", "kill $PPID; exec sleep 100").returncode, 128 + signal.SIGTERM)
        self.assertEqual(self.launch("2", "no such program").returncode, 127)

    def test_wrong_arguments_are_refused(self) -> None:
        for line in ["", "2", "2ms true", "0 true", "-1 true", "10001 true"]:
            ended = self.launch(*line.split())
            self.assertEqual((ended.returncode, "usage" in ended.stderr), (2, True), line)
