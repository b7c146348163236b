"""`trine.sync`, from several threads."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor

import trine
import trine.sync
from trine import wire

from .cluster import ADDRESSES, needs_nodes, new_tag


@needs_nodes
class Fork(unittest.TestCase):
    def test_a_child_works_although_its_parent_was_in_the_middle_of_a_call(self) -> None:
        program = """if True:
            import os, signal, sys, trine._runtime.portal, trine.sync
            trine._runtime.portal.PORTAL.starting.acquire()
            if os.fork():
                os.wait()
            else:
                signal.alarm(10)
                print(trine.sync.connect(sys.argv[1]).cache.add(sys.argv[2], ttl=60))
        """
        self.assertEqual(subprocess.check_output([sys.executable, "-B", "-c", program, ADDRESSES, new_tag()]), b"1\n")


@needs_nodes
class Objects(unittest.TestCase):
    def setUp(self) -> None:
        self.tag = new_tag()
        self.t = self.connect()
        self.addCleanup(self.t.close)

    def connect(self) -> trine.sync.Trine:
        return trine.sync.connect(ADDRESSES)

    def test_queues(self) -> None:
        queue = self.t.queue(f"{self.tag}a")
        for number in range(3):
            queue.send({"n": number})
        got = []
        for job in queue:
            with job:
                got.append(job.json()["n"])
            if len(got) == 3:
                break
        self.assertEqual(got, [0, 1, 2])
        queue.send("x")
        with self.assertRaises(ZeroDivisionError), queue.get(wait=20) or self.fail("no job"):
            _ = 1 / 0
        (job,) = queue.get_many(5, wait=20)
        self.assertEqual(job.attempt, 2)
        with self.t.lock(f"{self.tag}l") as lock:
            job.hand_off(queue.name, "y", release=lock)
        self.assertEqual(queue.size(), 1)
        self.assertEqual(queue.ack_many(queue.get_many(5)), [])

    def test_threads_take_turns(self) -> None:
        lock, inside = self.t.lock(f"{self.tag}l"), threading.Semaphore(1)

        def work(_: int) -> int:
            with lock as held:
                self.assertTrue(inside.acquire(blocking=False))
                inside.release()
                return held.token

        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(len(set(threads.map(work, range(8)))), 8)

    def test_a_lost_lock_is_told_at_the_end(self) -> None:
        name = f"{self.tag}l"
        with self.assertRaises(trine.Lost), self.t.lock(name):
            self.t.call(wire.ForceRelease(name))
            with self.t.lock(name, holder="another"):
                pass

    def test_the_cache_and_elections(self) -> None:
        key = f"{self.tag}k"
        self.assertEqual(self.t.cache.get_or_fill(key, lambda: self.t.cache.add(f"{self.tag}n", 7)), b"7")
        self.assertEqual(list(self.t.cache.keys(self.tag)), sorted([key, f"{self.tag}n"]))
        with self.t.election(f"{self.tag}e").lead("here", name="ann"):
            leader = next(iter(self.t.election(f"{self.tag}e").follow()))
            assert leader
            self.assertEqual((leader.name, leader.note), ("ann", b"here"))

    def test_a_lost_lock_is_told_before_the_next_write(self) -> None:
        with self.assertRaises(trine.Lost), self.t.lock(self.tag, lease=0.3) as lock:
            self.t.call(wire.ForceRelease(self.tag))
            while not lock.is_lost:
                time.sleep(0.01)
            self.t.cache.add(self.tag)
        self.assertEqual(self.t.cache.add(self.tag), 1)

    def test_headers_bookmarks_and_results(self) -> None:
        queue = self.t.queue(self.tag)
        sent = queue.send("x", headers={"a": "b"})
        with queue.get(wait=20) or self.fail("no job") as job:
            job.save(self.t.cache.add(f"{job.tag()}n", 7, if_delivery=job))
            self.assertEqual((job.headers, job.bookmark(0), queue.progress(sent)), ({"a": "b"}, 7, 7))
            job.ack(result=[1])
        self.assertEqual(queue.result(sent), [1])

    def test_a_cached_function_runs_in_the_thread_of_its_caller(self) -> None:
        threads = []

        @self.t.cached("{key}")
        def count(key: str) -> int:
            threads.append(threading.current_thread())
            return 6 // (len(threads) - 1)

        with self.assertRaises(ZeroDivisionError):
            count(self.tag)
        self.assertEqual([count(self.tag) for _ in range(3)], [6] * 3)
        count.invalidate(self.tag)
        self.assertEqual((self.t.near.get(self.tag), count(self.tag), self.t.near.read(self.tag).value), (None, 3, b"3"))
        self.assertEqual(threads, [threading.current_thread()] * 3)

    def test_tasks(self) -> None:
        @self.t.task(queue=f"{self.tag}t")
        def double(number: int) -> int:
            return 2 * number

        self.assertEqual(double(4), 8)
        self.assertFalse(double.send(4).duplicate)
        self.assertFalse(double.options(delay=60).send(4).duplicate)


if __name__ == "__main__":
    unittest.main()
