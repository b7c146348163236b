"""A process is replaced without a pause, and at the least cost to its healthy jobs: `trine-worker` on real nodes."""

from __future__ import annotations

import asyncio
import fcntl
import os
import signal
from collections import Counter
from unittest import mock

from trine import wire
from trine.errors import NotDone
from trine.worker import Worker
from trine.worker.history import is_cleared
from trine.worker.journal import Entry
from trine.worker.runner import RESUME_S

from .clock import ManualClock
from .cluster import needs_nodes, taken, until
from .test_harm import WithHarm, is_alive


@needs_nodes
class Replacement(WithHarm):
    async def start_neighbour(self, number: int) -> None:
        await self.call("neighbour", number)
        await until(lambda: any(words[0] == str(number) for words in self.notes("waits")))

    async def kill_and_run_a_new_job(self) -> None:
        os.kill(int(self.notes("waits")[-1][1]), 9)
        number = str(len(self.notes("waits")))
        await self.call("good", int(number))
        await until(lambda: any(words[0] == number for words in self.notes("good")))

    def count_processes(self) -> int:
        return sum(is_alive(pid) for (pid,) in self.notes("start"))

    async def count_ready(self) -> int:
        return (await self.t.call(wire.ShowQueue(self.queue))).line.ready

    async def test_a_timeout_restarts_no_other_job_and_stops_no_new_one(self) -> None:
        process = await self.work()
        await self.start_neighbour(0)
        await self.call("overrun", "hang")
        await self.log(process, "retiring")
        await self.call("good", 1)
        await until(lambda: self.notes("good"))
        self.open_gate()
        (reason,) = await self.dead()
        self.assertRegex(reason, "^TimeoutError")
        self.assertEqual([words[0] for words in self.notes("good")], ["1", "0"])
        self.assertEqual(len(self.notes("waits")), 1)
        await until(lambda: sum(is_alive(pid) for (pid,) in self.notes("start")) == 1)

    async def test_the_successor_calls_the_hook_for_a_job_that_ends_with_its_process(self) -> None:
        """A process of its own would give the hook only a few seconds."""
        process = await self.work()
        await self.call("overrun", "hang")
        await self.log(process, "retiring")
        await self.call("good", 0)
        await until(lambda: self.notes("hook") and self.notes("good"))
        self.assertEqual(self.notes("hook"), [self.notes("good")[0][2:]])

    async def test_a_last_attempt_that_hangs_is_dead_before_its_neighbour_ends(self) -> None:
        process = await self.work()
        await self.start_neighbour(0)
        await self.call("overrun", "hang")
        await until(lambda: self.notes("dead"))
        self.open_gate()
        self.assertEqual(len(await self.dead()), 1)
        process.terminate()
        _, log = await process.communicate()
        self.assertNotIn(b'"lost"', log)
        self.assertEqual((len(self.notes("dead")), len(self.notes("waits"))), (1, 1))

    async def test_a_function_that_stops_late_is_retried_before_its_neighbour_ends(self) -> None:
        with self.file.open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            process = await self.work()
            await self.start_neighbour(0)
            await self.call("stuck", attempts=2)
            await self.log(process, "cannot stop a task")
            self.assertEqual(self.notes("stuck"), [["1"]])
        await until(lambda: len(self.notes("stuck")) == 2)

    async def test_jobs_that_block_the_event_loop_restart_a_neighbour_once(self) -> None:
        await self.work()
        await self.start_neighbour(0)
        await self.call("overrun", "block")
        await until(lambda: self.notes("dead"))
        self.assertFalse(is_alive(self.notes("harm")[0][2]), "a retry could overlap with the function")
        await until(lambda: len(self.notes("waits")) == 2)
        await self.call("overrun", "block")
        await until(lambda: len(self.notes("dead")) == 2)
        self.open_gate()
        self.assertEqual((len(await self.dead()), len(self.notes("waits"))), (2, 2))

    async def test_a_function_that_never_stops_is_dead_in_the_end_and_restarts_no_neighbour(self) -> None:
        with self.file.open() as lock, mock.patch.dict(os.environ, TEST_RETRY_WAIT_S="0.1"):
            fcntl.flock(lock, fcntl.LOCK_EX)
            await self.work()
            await self.start_neighbour(0)
            await self.call("stuck", attempts=2)
            await until(lambda: self.notes("dead"))
            self.open_gate()
            (dead,) = await self.dead()
            self.assertIn("not retried, because it is still running", str(dead))
            self.assertEqual((self.notes("stuck"), len(self.notes("waits"))), ([["1"]], 1))

    async def test_a_job_whose_result_is_lost_with_a_blocked_process_is_not_given_back(self) -> None:
        """From its queue, it could get beside the next job that blocks."""
        process = await self.work()
        await self.call("answer")
        await until(lambda: self.notes("answers"))
        await self.call("overrun", "block")
        lines = await self.log(process, "done")
        self.assertNotIn("given back", [line["message"] for line in lines])

    async def test_a_successor_that_cannot_start_beside_the_old_process_starts_after_it(self) -> None:
        with mock.patch.dict(os.environ, TEST_EXCLUSIVE="1"):
            process = await self.work("--max-jobs", "1")
        await self.start_neighbour(0)
        await self.log(process, "cannot work")
        await self.call("good", 1)
        self.open_gate()
        await until(lambda: len(self.notes("good")) == 2 or process.returncode is not None)
        self.assertEqual([words[0] for words in self.notes("good")], ["0", "1"])

    async def test_old_and_new_processes_share_the_slots(self) -> None:
        await self.work("--concurrency", "2", "--max-jobs", "1")
        await self.start_neighbour(0)
        await self.start_neighbour(1)
        await self.call("good", 2)
        self.assertEqual((await self.count_ready(), len(self.notes("start"))), (1, 2))
        self.open_gate()
        self.assertEqual(await self.dead(), [])
        self.assertEqual((len(self.notes("waits")), len(self.notes("good"))), (2, 3))

    async def test_a_successor_gets_the_slots_of_the_jobs_that_end(self) -> None:
        process = await self.work("--concurrency", "2", "--max-jobs", "3")
        await self.start_neighbour(0)
        for number in (1, 2):
            await self.call("good", number)
        await self.log(process, "retiring")
        await self.log(process, "started")
        for _ in range(2):
            await self.call("crash-later")
        await until(lambda: self.notes("armed"))
        self.assertEqual(await self.count_ready(), 1)
        self.open_gate()
        await until(lambda: len(self.notes("armed")) == 2)
        self.file.with_name("crash").touch()
        self.assertEqual(len(await self.dead()), 2)

    async def test_many_old_processes_hold_up_no_free_slot(self) -> None:
        await self.work("--concurrency", "10", "--max-jobs", "1")
        for number in range(10):
            await self.start_neighbour(number)
        self.open_gate()
        self.assertEqual((await self.dead(), len(self.notes("waits"))), ([], 10))

    async def test_long_jobs_run_side_by_side_in_one_process_after_a_kill_and_in_two_after_another(self) -> None:
        await self.work()
        for number in range(6):
            await self.start_neighbour(number)
        await self.kill_and_run_a_new_job()
        self.assertEqual((len(self.notes("waits")), self.count_processes()), (12, 1))
        await self.kill_and_run_a_new_job()
        self.assertEqual((len(self.notes("waits")), self.count_processes()), (18, 2))
        self.open_gate()
        self.assertEqual((await self.dead(), len(self.notes("waits"))), ([], 18))

    async def test_no_new_job_joins_a_hung_one_even_while_an_earlier_process_lives(self) -> None:
        """It could meet a lock that the hung job holds, or delay the retry until that job is dead."""
        process = await self.work()
        for number in range(2):
            await self.start_neighbour(number)
            await self.call("overrun", "hang")
            await self.log(process, "retiring")
        await self.start_neighbour(2)
        self.assertEqual(len({words[1] for words in self.notes("waits")}), 3)
        self.open_gate()
        # The retired processes end now. A supervisor that is killed just then would leave their children behind, which hold our pipe.
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGINT)
        await asyncio.wait_for(process.communicate(), 60)

    async def test_the_node_tells_whether_a_running_job_is_a_suspect(self) -> None:
        queue = self.t.queue(self.queue)
        await queue.send("x")
        (job,) = await queue.get_many(1, wait=30, consumer="lost")
        self.assertIs(await is_cleared(job), True)
        for _ in range(2):
            await self.t.call(wire.Extend(self.queue, job.claim.receipt, 1))
            (job,) = await queue.get_many(1, wait=30, consumer="lost")
        self.assertIs(await is_cleared(job), False)

    async def test_a_suspect_outlasts_a_failover_but_holds_up_no_queue_through_an_outage(self) -> None:
        await self.call("neighbour", 0)
        job = await taken(self.t.queue(self.queue), visibility=600)
        entry = Entry(job.queue, job.id, job.token, job.attempt, job.claim.taken, job.claim.visibility_ms, "neighbour", None, None)
        with mock.patch.object(type(job.claim), "extend", side_effect=[NotDone("no leader"), None]):
            self.assertIsNotNone(await Worker(self.t, queues=[self.queue])._resume(entry))
        clock = ManualClock()

        async def fail_slowly() -> None:
            await clock.advance(RESUME_S / 2)
            raise NotDone("no leader")

        with mock.patch.object(type(job.claim), "extend", side_effect=fail_slowly) as extend:
            self.assertIsNone(await clock.worker(self.t, queues=[self.queue])._resume(entry))
        self.assertEqual(extend.call_count, 2)

    async def test_suspects_go_back_to_their_queue_if_the_next_process_dies_at_its_start(self) -> None:
        process = await self.work()
        await self.start_neighbour(0)
        await self.start_neighbour(1)
        self.file.with_name("die at start").touch()
        os.kill(int(self.notes("waits")[0][1]), 9)
        await self.log(process, "given back")

    async def test_the_suspects_of_an_old_process_do_not_wait_for_each_other(self) -> None:
        await self.work("--max-jobs", "2")
        await self.start_neighbour(0)
        await self.start_neighbour(1)
        await until(lambda: len(self.notes("start")) == 2)
        os.kill(int(self.notes("waits")[0][1]), 9)
        await until(lambda: len(self.notes("waits")) == 4)
        self.open_gate()
        self.assertEqual((await self.dead(), len(self.notes("good"))), ([], 2))

    async def test_the_job_that_crashes_an_old_process_is_found(self) -> None:
        process = await self.work("--max-jobs", "2")
        await self.start_neighbour(0)
        await self.call("crash-later")
        await self.log(process, "retiring")
        await self.log(process, "started")
        self.file.with_name("crash").touch()
        await until(lambda: self.notes("dead"))
        self.open_gate()
        (reason,) = await self.dead()
        self.assertIn("SIGSEGV", reason)
        self.assertEqual([words[:2] for words in self.notes("good")], [["0", "1"]])

    async def test_the_retries_of_a_crash_restart_no_long_job(self) -> None:
        await self.t.queue(self.queue).declare(back_off=3600)
        await self.work()
        sent = await self.call("harm", "segfault", attempts=2)
        while not (await self.t.call(wire.ShowQueue(self.queue))).line.delayed:
            await asyncio.sleep(0.01)
        await self.start_neighbour(0)
        await self.t.queue(self.queue).run_now(sent)
        await until(lambda: self.notes("dead"))
        self.open_gate()
        self.assertEqual((len(await self.dead()), len(self.notes("waits"))), (1, 1))

    async def test_only_a_crash_and_a_hang_die_among_a_thousand_jobs_in_a_rolling_deploy(self) -> None:
        queue = self.t.queue(self.queue)
        old = await self.work()
        await self.call("added", 1000)
        await self.log(old, "declined")
        for first, (task, kind) in ((0, ("harm", "segfault")), (500, ("overrun", "hang"))):
            await self.call(task, kind, attempts=2)
            await queue.send_many(({"task": "good", "args": [number]} for number in range(first, first + 500)), max_deliveries=1)
        with mock.patch.dict(os.environ, TEST_RELEASE="2"):
            new = await self.work()
        await self.log(new, "started")
        old.terminate()
        # A full pipe would block a worker.
        reading = [asyncio.create_task(process.stderr.read()) for process in (old, new) if process.stderr]
        reasons = await self.dead()
        new.terminate()
        await asyncio.gather(*reading)
        self.assertEqual([reason.partition(":")[0] for reason in reasons], ["ProcessDied", "TimeoutError"])
        runs = Counter(int(words[0]) for words in self.notes("good"))
        self.assertEqual(sorted(runs), list(range(1001)))
        self.assertLessEqual(max(runs.values()), 3)


@needs_nodes
class OneSlot(WithHarm):
    async def test_functions_of_both_kinds_have_the_main_thread_and_are_renewed(self) -> None:
        await self.t.queue(self.queue).declare(visibility_ms=3000)
        tasks = ("prefork", "async-prefork", "prefork", "prefork")
        for task in tasks:
            await self.call(task)
        process = await self.work("--concurrency", "1")
        await until(lambda: self.notes("waits"))
        await self.t.call(wire.SetFlow(self.queue, "Paused"))
        self.assertIsNone(await self.t.queue(self.queue).get(wait=3.5))
        await self.t.call(wire.SetFlow(self.queue, "Open"))
        self.open_gate()
        self.assertEqual(await self.dead(), [])
        self.assertEqual([words[:2] for words in self.notes("good")], [[task, "1"] for task in tasks])
        process.terminate()
        self.assertEqual((await process.wait(), len(self.notes("start")), len(self.notes("stop"))), (0, 1, 1))

    async def test_a_timeout_ends_a_blocking_call_and_leaves_time_to_clean_up(self) -> None:
        await self.call("tidy")
        await self.work("--concurrency", "1")
        (reason,) = await self.dead()
        self.assertRegex(reason, r"^TimeoutError: .* \[at harmful\.py:\d+ in tidy\]$")
        self.assertEqual(self.notes("tidied"), [["1"]])
