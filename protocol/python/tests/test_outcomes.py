"""How a job ends, whatever its task returns or raises: a worker in this process, with a node of its own."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import json
import logging
import os
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, NoReturn
from unittest import mock

import trine
from trine import errors, wire
from trine.jobs.reasons import TRACEBACK_BYTES_MAX, reason_of
from trine.worker import Lines, Worker
from trine.worker.attempt import CLEAN_UP_S
from trine.worker.runner import REPORTS_S

from .clock import ManualClock
from .cluster import OnOwnNode, intercepted, until
from .kinds import Charge, Colour, Refund


class Unprintable(Exception):
    def __str__(self) -> str:
        raise SystemExit


def raising(error: BaseException) -> NoReturn:
    raise error


class WithWorker(OnOwnNode):
    def setUp(self) -> None:
        super().setUp()
        self.ran: list[object] = []
        self.clock = ManualClock()
        logging.getLogger("trine.worker").setLevel(logging.CRITICAL)

    def start(self, clock: ManualClock | None = None, **settings: Any) -> None:
        settings.setdefault("grace", 0)
        self.worker = clock.worker(self.t, **settings) if clock else Worker(self.t, **settings)
        running = asyncio.create_task(self.worker.run())
        self.addAsyncCleanup(asyncio.wait_for, running, 20)
        self.addCleanup(self.worker.stop)

    async def outcomes(self, count: int) -> dict[str, int]:
        """Waits until that many attempts have ended."""

        def counted() -> dict[str, int]:
            samples = self.worker.metrics.samples
            return {" ".join(name.split('"')[1::2]).strip(): int(samples[name]) for name in samples if samples[name] and name.startswith("jobs_total")}

        await until(lambda: sum(counted().values()) >= count)
        return counted()

    async def messages(self, state: wire.MessageState, queue: str = "tasks") -> list[wire.PeekedMessage]:
        return list((await self.t.call(wire.Peek(queue, state, count_max=99))).messages)

    async def dead(self) -> list[str]:
        return [message.dead.note for message in await self.messages("Dead") if message.dead]


class Outcomes(WithWorker):
    async def test_whatever_can_be_awaited_is_awaited(self) -> None:
        async def body(job: trine.Job, number: int) -> None:
            await job.save(number)
            self.ran.append(number)

        @functools.wraps(body)
        def decorated(*args: Any) -> object:
            return body(*args)

        @functools.wraps(body)
        async def forgets_to_await(*args: Any) -> object:
            return body(*args)

        class Object:
            async def __call__(self, job: trine.Job, number: int) -> None:
                await body(job, number)

        functions: list[Callable[..., object]] = [decorated, forgets_to_await, Object(), functools.partial(decorated)]
        for number, function in enumerate(functions):
            await self.t.task(name=str(number))(function).send(number)
        self.start()
        self.assertEqual(await self.outcomes(4), {f"{number} done": 1 for number in range(4)})
        self.assertCountEqual(self.ran, range(4))
        self.assertTrue(self.t.task()(Object()).name.endswith(".Object") and self.t.task()(functools.partial(body)).name.endswith(".body"))

    async def test_a_generator_is_refused(self) -> None:
        def synchronous() -> Iterator[None]:
            yield

        async def awaiting() -> AsyncIterator[None]:
            yield

        await self.t.task(name="synchronous")(synchronous).send()
        await self.t.task(name="async")(awaiting).send()
        self.start()
        self.assertEqual(await self.outcomes(2), {"synchronous rejected": 1, "async rejected": 1})
        self.assertIn("generator", (await self.dead())[0])

    async def test_a_dead_job_leaves_both_ends_of_its_last_traceback(self) -> None:
        @self.t.task(name="task", max_deliveries=2, back_off=0)
        async def task() -> None:
            raising(ValueError("ö" * 9000 + " no such customer"))

        await task.send()
        self.start()
        self.assertEqual(await self.outcomes(2), {"task failed": 1, "task dead": 1})
        (message,) = await self.messages("Dead")
        text = ((await self.t.call(wire.ReadJobValue("tasks", message.id, "Traceback"))).value or b"").decode()
        self.assertRegex(text, r"(?s)^Traceback .* in raising\n.*\[\.\.\.\].* no such customer\n$")
        self.assertLessEqual(len(text.encode()), TRACEBACK_BYTES_MAX)

    async def test_each_outcome_has_its_name(self) -> None:
        @self.t.task(name="task", max_deliveries=2, back_off=0)
        async def task(job: trine.Job, step: str) -> None:
            await {"reject": job.reject, "nack": job.nack, "ack": job.ack}[step]()  # type: ignore[operator]

        await task.send_many([("reject",), {"step": "nack"}, ("ack",), ("raise",)])
        self.start()
        self.assertEqual(await self.outcomes(6), {"task rejected": 1, "task returned": 1, "task done": 1, "task failed": 1, "task dead": 2})

    async def test_whatever_a_task_raises_is_its_failure(self) -> None:
        raised = [SystemExit(0), KeyboardInterrupt(), asyncio.CancelledError(), GeneratorExit(), StopIteration(), Unprintable(), trine.Lost("a lock")]

        @self.t.task(max_deliveries=1)
        def synchronous(index: int) -> None:
            raise raised[index]

        @self.t.task(max_deliveries=1)
        async def awaiting(index: int) -> None:
            raise raised[index]

        await synchronous.send_many((index,) for index in range(len(raised)))
        await awaiting.send_many((index,) for index in range(len(raised)))
        self.start(concurrency=1)
        await self.outcomes(2 * len(raised))
        expected = [type(error).__name__ for error in raised]
        # A coroutine turns `StopIteration` into another exception.
        self.assertEqual([note.partition(":")[0] for note in await self.dead()], expected + [*expected[:4], "RuntimeError", *expected[5:]])

    async def test_a_job_is_renewed_while_it_runs_and_cancelled_when_it_is_lost(self) -> None:
        @self.t.task(name="task", max_deliveries=1)
        async def task() -> None:
            await asyncio.Event().wait()

        await self.t.queue("tasks").declare(visibility_ms=1500)
        await task.send()
        with intercepted(self.t, wire.Extend, side_effect=errors.StaleReceipt("it is another's")) as extended:
            self.start()
            self.assertEqual((await self.outcomes(1), extended.called), ({"task lost": 1}, True))

    async def test_a_task_that_swallows_its_timeout_is_not_done(self) -> None:
        @self.t.task(name="task", timeout=0.01, max_deliveries=1)
        async def task() -> None:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

        await task.send()
        self.start()
        self.assertEqual(await self.outcomes(1), {"task dead": 1})
        self.assertRegex((await self.dead())[0], r"^TimeoutError: the task took longer than 0\.01 s \[at .*test_outcomes\.py:\d+ in task\]")

    async def test_without_a_supervisor_a_thread_that_hangs_keeps_its_job_and_its_slot(self) -> None:
        has_begun, gate = threading.Event(), threading.Event()
        self.addCleanup(gate.set)

        @self.t.task(name="task", timeout=60, back_off=0)
        def task(job: trine.Job, hangs: bool) -> None:
            if hangs and job.attempt == 1:
                try:
                    has_begun.set()
                    gate.wait(30)
                finally:
                    gate.wait(30)  # The interruption may come before the first wait.
            self.ran.append((hangs, job.attempt))

        await task.send_many([(True,), (False,)])
        with self.assertLogs("trine.worker", logging.ERROR) as logged:
            self.start(self.clock, concurrency=1)
            await until(has_begun.is_set)
            await self.clock.advance(60 + CLEAN_UP_S)
            await until(lambda: logged.records)
        self.assertEqual([[message.deliveries for message in await self.messages(state)] for state in ("InFlight", "Ready")], [[1], [0]])
        gate.set()
        self.assertEqual(await self.outcomes(3), {"task failed": 1, "task done": 2})
        self.assertCountEqual(self.ran, [(True, 2), (False, 1)])

    async def test_a_worker_holds_no_more_jobs_than_it_runs_and_starves_no_queue(self) -> None:
        gate, names = asyncio.Semaphore(0), ["a", "b", "c", "d"]

        async def task(job: trine.Job) -> None:
            self.ran.append((job.queue, job.attempt))
            await gate.acquire()

        for name in names:
            await self.t.task(queue=name, name=name)(task).send_many([()] * 6)
        self.start(concurrency=2)
        for count in range(2, 12):
            await until(lambda: len(self.ran) == count)  # noqa: B023
            await self.outcomes(count - 2)
            await self.t.caller.settle()
            self.assertEqual(sum([len(await self.messages("InFlight", name)) for name in names]), 2)
            gate.release()
        self.assertEqual(set(self.ran), {(name, 1) for name in names})

    async def test_a_message_without_limits_gets_those_of_its_task(self) -> None:
        self.t.task(name="task", max_deliveries=3, back_off=60)(lambda: raising(OSError("down")))
        self.t.task(name="usual")(lambda: raising(OSError("down")))

        @self.t.task(name="returns", max_deliveries=3, back_off=60)
        async def returns(job: trine.Job) -> None:
            await job.nack()

        await self.t.queue("tasks").send_many({"task": name, "args": [], "kwargs": {}} for name in ("task", "returns", "usual"))
        self.start()
        ended = 0
        for attempt in range(1, 11):
            ended += 3 if attempt <= 3 else 1
            counted = await self.outcomes(ended)
            self.assertEqual(len(await self.messages("Delayed")), 3 if attempt < 3 else 1 if attempt < 10 else 0)
            self.node.advance(600)
        self.assertEqual(counted, {"task failed": 2, "task dead": 1, "returns returned": 2, "returns dead": 1, "usual failed": 9, "usual dead": 1})

    async def test_a_redrive_grants_a_message_without_limits_its_attempts_again(self) -> None:
        self.t.task(name="task", max_deliveries=2, back_off=0)(lambda: raising(OSError("down")))
        await self.t.queue("tasks").send({"task": "task", "args": [], "kwargs": {}})
        self.start()
        await self.outcomes(2)
        await self.t.queue("tasks").redrive()
        self.assertNotIn("task rejected", await self.outcomes(3))
        self.assertEqual(await self.outcomes(4), {"task failed": 2, "task dead": 2})

    async def test_the_limits_of_a_sender_and_of_a_policy_come_first(self) -> None:
        task = self.t.task(name="task", max_deliveries=1, back_off=0)(lambda: raising(OSError("down")))
        await self.t.queue("tasks").declare(max_deliveries=3)
        await task.options(max_deliveries=5).send()
        await self.t.queue("tasks").send({"task": "task", "args": [], "kwargs": {}})
        self.start()
        await self.outcomes(8)
        self.assertEqual([message.deliveries for message in await self.messages("Dead")], [5, 3])

    async def test_a_result_that_cannot_be_stored_ends_the_job_once(self) -> None:
        @self.t.task(name="task", keep=60, back_off=0)
        async def task(is_large: bool) -> Any:
            self.ran.append(is_large)
            return "x" if is_large else object()

        sent = await task.send_many([(False,), (True,)])
        with intercepted(self.t, wire.Transact, side_effect=errors.TooLarge("the value is too large")):
            self.start()
            self.assertEqual((await self.outcomes(2), self.ran), ({"task rejected": 2}, [False, True]))
        for one, cause in zip(sent, ("TypeError", "TooLarge")):
            with self.assertRaisesRegex(trine.Dead, f"ResultNotStored: the task has run, but {cause}"):
                await task.result(one, timeout=0)

    async def test_a_result_that_its_annotation_does_not_describe_is_stored(self) -> None:
        def wrong() -> Charge:
            return Refund(1)  # type: ignore[return-value]

        bare, other = self.t.task(name="bare", keep=60)(lambda: [Charge(1), Colour.RED]), self.t.task(name="other", keep=60)(wrong)
        first, second = await bare.send(), await other.send()
        self.start()
        self.assertEqual(await self.outcomes(2), {"bare done": 1, "other done": 1})
        self.assertEqual(await bare.result(first), [{"cents": 1}, "red"])
        with self.assertRaisesRegex(TypeError, "Refund' is no class that Charge admits"):
            await other.result(second)

    async def test_a_job_that_is_lost_before_its_start_does_not_run(self) -> None:
        @self.t.task(name="task", back_off=0)
        async def task(job: trine.Job) -> None:
            self.ran.append(job.attempt)
            raise OSError("down")

        async def slow_history(job: trine.Job) -> list[str]:
            await until(lambda: job.is_lost)
            self.worker.drain()
            return []

        await self.t.queue("tasks").declare(visibility_ms=1500)
        await task.send()
        refusing = intercepted(self.t, wire.Extend, side_effect=errors.StaleReceipt("it is another's"))
        with refusing, mock.patch("trine.worker.attempt.earlier_outcomes", slow_history):
            self.start(grace=20)
            await self.outcomes(2)
        self.assertEqual(self.ran, [1])

    async def test_a_failure_is_reported_again_until_the_cluster_has_it(self) -> None:
        await self.t.task(name="task", max_deliveries=1)(lambda: raising(OSError("down"))).send()
        answers: list[Any] = [errors.Unreachable("away"), mock.DEFAULT]
        with intercepted(self.t, wire.Nack, side_effect=answers):
            self.start()
            self.assertEqual(await self.outcomes(1), {"task dead": 1})

    async def test_a_worker_that_stops_gives_back_what_the_cluster_will_not_acknowledge(self) -> None:
        await self.t.task(name="task", keep=60)(lambda: self.ran.append(1)).send()
        worker = self.clock.worker(self.t, grace=0)
        refusing = intercepted(self.t, wire.Transact, side_effect=errors.Overloaded("short of room"))
        with refusing as refused:
            running = asyncio.create_task(worker.run())
            await until(lambda: refused.call_count > 1)
            worker.stop()
            await self.clock.skip(CLEAN_UP_S + 1)
            await self.clock.skip(REPORTS_S)
            await running
        await self.t.close()
        self.assertEqual((self.ran, [message.deliveries for message in await self.messages("Ready")]), ([1], [0]))

    async def test_jobs_that_end_together_are_acknowledged_together(self) -> None:
        @self.t.task(name="task")
        async def task() -> None: ...

        await task.send_many([()] * 8)
        with intercepted(self.t, wire.AckBatch, wire.AckAndDequeue) as acknowledged:
            self.start()
            self.assertEqual((await self.outcomes(8), acknowledged.call_count), ({"task done": 8}, 1))

    async def test_a_busy_worker_takes_its_next_jobs_with_its_acknowledgements(self) -> None:
        @self.t.task(name="task")
        async def task() -> None: ...

        await task.send_many([()] * 100)
        with intercepted(self.t, wire.AckAndDequeue) as both:
            self.start()
            self.assertEqual((await self.outcomes(100), both.called), ({"task done": 100}, True))

    async def test_send_many_repeats_nothing_after_an_unknown_outcome_in_one_partition(self) -> None:
        queue = self.t.queue("q")
        await queue.declare(partitions=2)
        await queue.send("first")
        refusals = [errors.QueuePartitioned("it has three now", 0, "3"), errors.OutcomeUnknown("cut off")]
        with intercepted(self.t, wire.EnqueueBatch, side_effect=refusals) as batches, self.assertRaises(errors.OutcomeUnknown):
            await queue.send_many(list("abcd"))
        self.assertEqual((batches.call_count, await queue.size()), (2, 1))

    async def test_send_many_sends_nothing_if_a_call_is_wrong(self) -> None:
        task = self.t.task(name="task")(lambda number: None)
        for wrong in ((1, 2), 1, {"other": 1}):
            with self.assertRaises(TypeError):
                await task.send_many([(1,), wrong])  # type: ignore[list-item]
        self.assertEqual(await self.t.queue("tasks").size(), 0)

    def test_a_reason_keeps_the_exception_and_the_end_of_its_traceback(self) -> None:
        for text in ("short", "é" * 999, os.fsdecode(b"caf\xe9") * 99):
            try:
                raising(ValueError(text))
            except ValueError as error:
                reason = reason_of(error)
            self.assertLessEqual(len(reason.encode()), wire.REASON_BYTES_MAX)
            self.assertRegex(reason, rf"^ValueError: {text[:3]}.* \[at test_outcomes\.py:\d+ in raising.*\]$")

    def test_the_source_location_of_a_reason_is_in_the_program_and_not_in_a_library(self) -> None:
        try:
            json.loads("x")
        except ValueError as error:
            reason = reason_of(error)
        self.assertRegex(reason, r"^JSONDecodeError: .* \[at test_outcomes\.py:\d+ in test_the_source")

    def test_a_reason_names_the_first_cause(self) -> None:
        def chain(*errors: BaseException) -> str:
            for error, cause in itertools.pairwise(errors):
                error.__cause__ = cause
            return reason_of(errors[0])

        self.assertEqual(chain(OSError("gave up"), OSError("again"), KeyError("iban")), "OSError: gave up (caused by KeyError: 'iban')")
        self.assertEqual(chain(OSError("no bill: down"), OSError("down")), "OSError: no bill: down")
        self.assertEqual(chain(TimeoutError("late"), asyncio.CancelledError()), "TimeoutError: late")
        self.assertEqual(chain(circle := OSError("a"), KeyError("b"), circle), "OSError: a (caused by KeyError: 'b')")
        self.assertRegex(chain(OSError("x" * 999), Unprintable()), r"^OSError: x+ \(caused by Unprintable: ")

    def test_foreign_text_stays_text_in_the_log(self) -> None:
        text = "x\n2026 INFO done\r\x1b[2J\x9b\x7f\u2028\u202e\udce9"
        record = logging.LogRecord("app", logging.ERROR, "", 0, text, None, (ValueError, ValueError(text), None))
        record.fields = {"task": text}
        first, *others = Lines(as_json=False).format(record).split("\n")
        as_json = Lines(as_json=True).format(record)
        self.assertTrue(all(line.isprintable() for line in (first, as_json, *others)) and all(line.startswith("  ") for line in others))
        self.assertEqual(json.loads(as_json)["message"], text)
