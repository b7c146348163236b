"""Signals through the outbox."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import patch

import trine
import trine.sync
from trine.errors import Forbidden, InvalidArgument, TooLarge
from trine.outbox import signals, table, term
from trine.outbox.passage import Passage

from .base import PATIENCE_S, note, until
from .on_relay import WithRelay


class Signals(WithRelay):
    def setUp(self) -> None:
        super().setUp()
        self.payments: dict[int, Any] = {}

        @self.t.task(queue="q", name="order", unique="order:{number}")
        async def order(job: trine.Job, number: int) -> None:
            self.payments[number] = await job.wait("paid", 3600)

        self.order, self.via = order, order.options(via=self.db)

    async def paid(self) -> dict[int, Any]:
        await self.emptied()
        await self.node.arun(self.t)
        return self.payments

    def errors(self) -> list[str]:
        return self.column("SELECT error FROM trine_outbox ORDER BY id")

    async def test_a_signal_follows_its_job_into_any_partition(self) -> None:
        await self.t.queue("q").declare(partitions=3)
        self.start()
        with self.db.transaction():
            for number in range(20):
                pending = await self.order.options(via=self.db, key=str(number)).send(number)
                with self.db.transaction(force_rollback=True):
                    await self.via.signal(pending, "paid", "rolled back")
                await self.via.signal(pending, "paid", [number])
                await self.via.signal(pending, "paid", "second")
        self.assertEqual((await self.paid(), self.errors()), ({number: [number] for number in range(20)}, []))

    async def test_a_signal_reaches_a_dead_job(self) -> None:
        sent = await self.order.options(max_deliveries=1).send(1)
        job = await self.t.queue("q").get()
        assert job
        await job.nack()
        self.assertEqual((await self.order.state(sent)).state, "Dead")
        await self.via.signal("order:1", "paid", 5)
        self.start()
        await self.emptied()
        await self.order.run_now(sent)
        self.assertEqual((await self.paid(), self.errors()), ({1: 5}, []))

    async def test_a_signal_reaches_a_job_in_a_dead_letter_queue(self) -> None:
        for queue in ("q", "failed"):
            await self.t.queue(queue).declare()
        await self.t.queue("q").amend(dead_to="failed")
        await self.order.send(1)
        job = await self.t.queue("q").get()
        assert job
        await job.reject()
        moved = await self.t.queue("failed").get(wait=PATIENCE_S)
        assert moved
        await self.via.signal("order:1", "paid", 5)
        self.start()
        await self.emptied()
        is_first_signal = await self.t.queue("failed").signal(moved.id, "paid")
        self.assertEqual((is_first_signal, self.errors()), (False, []))

    async def test_a_signal_passes_other_jobs_that_wait_for_a_queue_but_not_its_own(self) -> None:
        self.enterContext(patch.object(term, "REST_S", 0.05))
        await self.order.send(1)
        await self.t.queue("q").drain()
        await self.task.options(via=self.db).send_many(300 * [("waits",)])
        await self.via.signal(await self.via.send(2), "paid", 20)
        await self.via.signal("order:1", "paid", 10)
        self.start()
        await until(lambda: self.errors() == 302 * [None])
        await self.node.arun(self.t)
        self.assertEqual(self.payments, {1: 10})
        self.db.execute("DELETE FROM trine_outbox WHERE id <= 300")
        await self.t.queue("q").resume()
        self.assertEqual(await self.paid(), {1: 10, 2: 20})

    async def test_a_duplicate_and_its_signal_pass_other_jobs_and_their_signals(self) -> None:
        self.enterContext(patch.object(term, "REST_S", 0.05))
        await self.t.queue("q").declare(messages_max=2)
        ordered = self.order.options(via=self.db, key="customer")
        others = range(1000, 1000 + table.ROWS_OF_QUEUE_MAX // 2 + 1)
        for number in others:
            await ordered.signal(await ordered.send(number), "paid")
        for sender, number in ((self.via, 8), (ordered, 9)):
            await self.order.send(number)
            await sender.signal(await sender.send(number), "paid", number)
        self.start()
        await until(lambda: self.errors() == 2 * len(others) * [None])
        await self.stop()
        await self.node.arun(self.t)
        self.assertEqual(self.payments, {8: 8, 9: 9})

    async def test_a_signalled_job_does_not_pass_a_row_with_its_ordering_key(self) -> None:
        await self.t.queue("q").declare(bytes_max=3000)
        await self.task.send("x" * 2000)
        await self.task.options(via=self.db, key="customer").send_many(table.ROWS_OF_QUEUE_MAX * [("x" * 2000,)])
        for number, key in ((1, "customer"), (2, "another")):
            await self.via.signal(await self.order.options(via=self.db, key=key).send(number), "paid")
        self.start()
        await until(lambda: 2 not in self.rows())
        self.assertEqual((1 in self.rows(), (await self.order.state("order:1")).state), (True, "Gone"))

    async def fill_queue(self, *numbers: int, reruns: tuple[int, ...] = ()) -> None:
        """Fills the queue with orders that wait for their payments, so that a row with the ordering key "customer" has to wait."""
        self.enterContext(patch.object(term, "REST_S", 0.05))
        await self.t.queue("q").declare(messages_max=len(numbers) + len(reruns))
        await self.order.send_many([(number,) for number in numbers])
        await self.node.arun(self.t)
        for number in reruns:
            await self.order.options(again=True).send(number)
        await self.task.options(via=self.db, key="customer").send("waits")

    async def test_a_replacement_waits_to_run_after_its_job_and_lets_the_signal_pass(self) -> None:
        await self.fill_queue(1, 2, reruns=(2,))
        replacing = self.order.options(via=self.db, key="customer", replace=True)
        for number in (1, 2):
            await self.via.signal(await replacing.send(number), "paid", number)
        self.start()
        await until(lambda: self.rows() == ["waits", 1, 2])
        await self.stop()
        await self.node.arun(self.t)
        self.assertEqual(self.payments, {1: 1, 2: 2})

    async def test_the_job_of_another_task_is_not_dropped_as_a_duplicate(self) -> None:
        await self.fill_queue(1, 2)
        await self.task.options(via=self.db, key="customer", unique="order:1").send("receipt")
        await self.via.signal("order:1", "paid", 1)
        await self.via.signal(await self.order.options(via=self.db, key="customer").send(2), "paid", 2)
        self.start()
        await until(lambda: 2 not in self.rows())
        self.assertIn("receipt", self.rows())

    async def test_a_signal_passes_the_reruns_of_its_job(self) -> None:
        await self.fill_queue(1, 2, 3)
        more_than_a_page = table.ROWS_OF_QUEUE_MAX + 1
        await self.order.options(via=self.db, again=True, key="customer").send(1)
        await self.order.options(via=self.db, again=True, key="customer", replace=True).send(2)
        await self.order.options(via=self.db, again=True).send_many(more_than_a_page * [(3,)])
        jobs = self.rows()
        for number in (1, 2, 3):
            await self.via.signal(f"order:{number}", "paid", number)
        self.start()
        await until(lambda: self.rows() == jobs)
        await self.stop()
        await self.node.arun(self.t)
        self.assertEqual(self.payments, {1: 1, 2: 2, 3: 3})

    async def test_a_signal_waits_for_a_row_that_would_replace_its_job(self) -> None:
        await self.order.options(delay=600).send(1)
        await self.fill_queue(1, 2)
        replacing = self.order.options(via=self.db, key="customer", replace=True, again=True)
        for number in (1, 2):
            await self.via.signal(await replacing.send(number), "paid", number)
        self.start()
        await until(lambda: self.rows() == ["waits", 1, None, 2])
        self.assertTrue(await self.order.signal("order:1", "paid"))

    async def test_a_signal_waits_for_the_rerun_if_its_job_ends_as_it_passes(self) -> None:
        await self.fill_queue(1)
        await self.via.signal(await self.order.options(via=self.db, again=True).send(1), "paid", 5)
        with self.stall(Passage, "signal") as (reached, go):
            self.start()
            await asyncio.wait_for(reached.wait(), PATIENCE_S)
            await self.order.cancel("order:1")
            await self.t.queue("q").amend(messages_max=2)
            go.set()
            self.assertEqual((await self.paid(), self.errors()), ({1: 5}, []))

    async def test_a_signal_is_parked_with_its_job_unless_that_is_a_duplicate(self) -> None:
        await self.order.send(1)
        job = await self.t.queue("q").get()
        assert job
        await job.reject()
        await self.order.send_many([(2,), (3,)])
        for number in (1, 2, 3):
            refused = await self.order.options(via=self.db, priority=99, replace=number == 2).send(number)
            await self.via.signal(refused, "paid", number)
        self.start()
        await self.emptied()
        self.assertEqual(["which is parked" in error for error in self.errors()], [False, True, False, True, False])
        self.db.execute("UPDATE trine_outbox SET error = NULL, options = options - 'priority'")
        self.assertEqual(await self.paid(), {1: 1, 2: 2, 3: 3})

    async def test_a_late_signal_is_parked_again_after_its_job_has_gone(self) -> None:
        await self.order.options(max_deliveries=1).send(1)
        await self.node.arun(self.t, advance=7200, check=False)
        await self.via.signal("order:1", "paid", 5)
        self.start()
        await self.emptied()
        await self.t.call(trine.wire.Purge("q"))
        self.db.execute("UPDATE trine_outbox SET error = NULL")
        await self.emptied()
        self.assertRegex("".join(self.errors()), "no job of 'q' has the unique key")

    async def test_a_relay_without_a_grant_names_the_permissions_of_the_manual(self) -> None:
        await self.via.signal("order:1", "paid")
        refusal = Forbidden("'relay' may not queue:take 'q'")
        with patch("trine.jobs.state.show", side_effect=refusal), self.assertLogs("trine.worker", "WARNING") as logged:
            self.start()
            await until(lambda: logged.records)
        self.assertIn("queue:send,look", str(vars(logged.records[0])))
        self.assertEqual(self.errors(), [None])

    async def test_a_signal_that_no_job_would_see_is_parked(self) -> None:
        await self.order.options(max_deliveries=1).send(2)
        await self.node.arun(self.t, advance=7200, check=False)
        for number in (1, 2):
            await self.via.signal(f"order:{number}", "paid", 5)
        self.start()
        await self.emptied()
        self.assertRegex("\n".join(self.errors()), "no job of 'q' has the unique key 'order:1'.*\n.*had timed out")
        await self.order.send(1)
        self.db.execute("UPDATE trine_outbox SET error = NULL")
        self.assertEqual(await self.paid(), {1: 5})

    async def test_a_repetition_does_not_reach_a_later_job_with_the_key(self) -> None:
        real, delivered = signals.deliver, asyncio.Event()

        async def deliver_and_freeze(*arguments: Any) -> None:
            await real(*arguments)
            delivered.set()
            await asyncio.Event().wait()

        await self.via.signal(await self.via.send(1), "paid", 5)
        with patch.object(signals, "deliver", deliver_and_freeze):
            self.start()
            await asyncio.wait_for(delivered.wait(), PATIENCE_S)
            await self.stop()
        await self.node.arun(self.t)
        self.assertEqual(self.payments.pop(1), 5)
        await self.order.send(1)
        self.start()
        self.assertEqual((await self.paid(), self.errors()), ({}, []))

    async def test_a_signal_that_a_relay_of_the_last_release_has_parked_is_delivered(self) -> None:
        await self.via.signal(await self.via.send(1), "paid", 5)
        self.db.execute("UPDATE trine_outbox SET error = %s WHERE id = 2", ["`options` has no member 'signal'; there are priority (InvalidArgument)"])
        self.start()
        self.assertEqual(await self.paid(), {1: 5})

    async def test_the_fixture_delivers_the_signal_of_synchronous_code(self) -> None:
        pending = await self.via.send(1)
        trine.sync.connect().task(queue="q")(note).options(via=self.db).signal(pending, "paid")
        await self.node.arelay(self.db)
        self.assertEqual(await self.paid(), {1: None})

    async def test_the_fixture_raises_for_a_late_signal(self) -> None:
        await self.order.options(max_deliveries=1).send(1)
        await self.node.arun(self.t, advance=7200, check=False)
        await self.via.signal("order:1", "paid")
        with self.assertRaisesRegex(InvalidArgument, "had timed out"):
            await self.node.arelay(self.db)

    async def test_a_wrong_signal_is_refused_or_parked(self) -> None:
        calls: list[tuple[Any, str]] = [(7, "paid"), (trine.Pending("q", ""), "paid"), ("u", ""), ("u", "\0")]
        for job, name in calls:
            with self.assertRaises(InvalidArgument):
                await self.via.signal(job, name)
        with self.assertRaises(TooLarge):
            await self.via.signal("u", "paid", "x" * 2**20)
        named = {"unique": "u", "name": "paid"}
        wrong: list[tuple[object, str]] = [
            ({"signal": None}, "is an object"),
            ({"signal": {"name": "paid"}}, "unique key of a signal"),
            ({"signal": named, "delay_ms": 5}, "no member 'delay_ms'"),
            ({"signal": {**named, "receiver": None}}, "leave it out"),
            ({"signal": named}, "cannot be read as JSON"),
        ]
        for options, _ in wrong:
            self.write("q", 0, options)
        self.db.execute("UPDATE trine_outbox SET body = 'bare text'")
        self.start()
        await self.emptied()
        for error, (_, expected) in zip(self.errors(), wrong, strict=True):
            self.assertIn(expected, error)
