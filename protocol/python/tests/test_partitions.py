"""Partitions give the results of the Rust client, REST and the command line."""

from __future__ import annotations

import asyncio
import json
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import trine
import trine.sync
from trine import errors, wire
from trine.jobs.queue import Taker
from trine.worker import Worker

from .cluster import OnNodes, OnOwnNode, intercepted, taken, until

SCENARIOS = Path(__file__).resolve().parents[2] / "tests/scenarios/partitions.json"


class Partitions(OnNodes):
    async def step(self, queue: trine.Queue, step: dict[str, Any]) -> int | None:
        """Returns the number that the step has found, if it looks for one."""
        match step["do"]:
            case "declare":
                await self.t.queue(queue.name).declare(partitions=step["partitions"])
            case "wire_declare":
                await self.t.call(wire.Declare(queue.name, wire.Policy(partitions=step["partitions"])))
            case "wire_undeclare":
                await self.t.call(wire.Undeclare(queue.name))
            case "wire_send":
                await self.t.call(wire.Enqueue(queue.name, b"m"))
            case "send" if step.get("if_token"):
                async with self.t.lock(f"{{{queue.name}}}lock") as held:
                    await queue.send_many(["m"] * step["count"], if_token=held)
            case "send":
                await queue.send_many(["m"] * step["count"])
            case "send_keys":
                for key in step["keys"]:
                    await queue.send("m", key=key)
            case "take":
                self.assertIsNotNone(await queue.get())
            case "consume":
                count = 0
                while job := await queue.get():
                    await job.ack()
                    count += 1
                return count
            case "size":
                return await queue.size()
            case "partitions":
                return max(1, ((await self.t.call(wire.ShowQueue(queue.name))).policy or wire.Policy()).partitions)
            case other:
                self.fail(f"there is no step '{other}'")
        return None

    @unittest.skipUnless(SCENARIOS.exists(), "this is the package without its repository")
    async def test_each_scenario_has_its_result(self) -> None:
        for number, scenario in enumerate(json.loads(SCENARIOS.read_text(encoding="utf-8"))["scenarios"]):
            kept = self.t.queue(f"{self.tag.strip('{}')}-{number}")
            with self.subTest(scenario["name"]):
                for step in scenario["steps"]:
                    queue = self.t.queue(f"{kept.name}#{step['partition']}") if "partition" in step else kept
                    try:
                        outcome: object = await self.step(queue, step)
                    except trine.TrineError as error:
                        outcome = type(error).__name__
                    self.assertEqual(outcome, step.get("refused", step.get("is")), step)

    async def partitioned(self, count: int = 3, **policy: Any) -> trine.Queue:
        queue = self.t.queue(f"{self.tag}q")
        await queue.declare(partitions=count, **policy)
        return queue

    async def test_a_partition_that_refuses_a_key_gets_no_partitions_of_its_own(self) -> None:
        await self.partitioned(2)
        queue = await self.partitioned(3)
        right = (await queue.send("m", key="a")).queue
        wrong = next(name for name in (f"{queue.name}#0", f"{queue.name}#1") if name != right)
        with self.assertRaises(errors.QueuePartitioned):
            await self.t.queue(wrong).send("m", key="a")

    async def test_a_hand_off_and_a_send_under_a_delivery_find_the_partition(self) -> None:
        queue, first = await self.partitioned(), self.t.queue(f"{self.tag}first")
        await first.send("m")
        job = await taken(first)
        self.assertEqual({sent.queue for sent in await queue.send_many(list("abc"), if_delivery=job)}, {f"{queue.name}#0"})
        await job.hand_off(queue.name, "d", write=trine.Add(f"{self.tag}n"), headers={"h": "1"})
        self.assertEqual((await self.t.queue(f"{queue.name}#0").size(), await self.t.cache.get(f"{self.tag}n")), (4, b"1"))

    async def test_a_surplus_message_returns_while_the_wait_at_another_partition_goes_on(self) -> None:
        queue, take = await self.partitioned(), Taker.take
        for number in (0, 1):
            await self.t.queue(f"{queue.name}#{number}").send(number)
        both_taken, is_over, won = asyncio.Event(), asyncio.Event(), list[trine.Job]()

        async def take_only_in_a_wait(taker: Taker, name: str, count: int, wait_s: float, visibility_ms: int, consumer: str) -> list[trine.Job]:
            if not wait_s:
                return []
            if name.endswith("#2"):
                await is_over.wait()
                return []
            jobs = await take(taker, name, count, wait_s, visibility_ms, consumer)
            won.extend(jobs)
            if len(won) == 2:
                both_taken.set()
            return jobs

        try:
            with mock.patch.object(Taker, "take", take_only_in_a_wait):
                first = await taken(queue, visibility=600)
            await asyncio.wait_for(both_taken.wait(), 30)
            second = await taken(queue)
        finally:
            is_over.set()
        self.assertEqual({first.json(), second.json()}, {0, 1})

    async def test_a_worker_follows_each_change_of_the_number(self) -> None:
        queue, done = self.t.queue(f"{self.tag}q"), list[int]()

        @self.t.task(queue=queue.name)
        async def note(number: int) -> None:
            done.append(number)

        with mock.patch("trine.jobs.queue.ROUND_S", 0.05), mock.patch("trine.jobs.queue.WAIT_S_MAX", 0.05):
            worker = Worker(self.t)
            running = asyncio.create_task(worker.run())
            for count in (0, 2, 4, 2, 0):
                await queue.declare(partitions=count)
                done.clear()
                await note.send_many([(number,) for number in range(8)])
                await until(lambda: len(done) == 8)
                await worker.pool.until(lambda: not worker.pool.held)  # The acknowledgements follow.
            worker.stop()
            await running

    async def test_dead_messages_are_read_and_redriven_in_all_partitions(self) -> None:
        queue = await self.partitioned(max_deliveries=1)
        await queue.send_many(range(6))
        for _ in range(6):
            job = await taken(queue)
            await (job.reject if job.json() == 0 else job.nack)(f"no {job.text}")
        first = await queue.peek("Dead", count=3)
        dead = first + await queue.peek("Dead", after=first[-1])
        self.assertEqual(sorted((one.json(), one.reason) for one in dead), [(number, f"no {number}") for number in range(6)])
        with self.assertRaises(errors.QueuePartitioned):
            await queue.redrive(ids=[dead[0].id])
        self.assertEqual(await queue.redrive(ids=[]), (0, False))
        self.assertEqual(await queue.redrive(reason="Rejected"), (1, False))
        one = next(one for one in dead if one.text != "0")
        self.assertEqual(await self.t.queue(one.queue).redrive(ids=[one.id]), (1, False))
        self.assertEqual(await queue.redrive(count=3), (3, True))
        self.assertEqual(await queue.redrive(), (1, False))
        self.assertEqual([one.deliveries for one in await queue.peek()], [1] * 6)

    async def test_a_pause_and_a_purge_reach_added_partitions(self) -> None:
        queue = await self.partitioned(2)
        self.assertEqual((await queue.size(), await queue.pause()), (0, "Open"))
        other = await self.partitioned(4)
        await other.send_many(list("abcd"))
        await other.send("e", delay=600)
        self.assertIsNone(await other.get())
        self.assertEqual((await queue.purge("Delayed"), await queue.resume()), (1, "Paused"))
        self.assertEqual(len((await queue.explain()).splitlines()), 4)
        await taken(queue)
        self.assertEqual((await queue.drain(), await queue.purge(), await queue.size()), ("Open", 4, 0))

    async def test_a_policy_takes_the_forms_of_send_and_a_bad_one_leaves_nothing(self) -> None:
        queue = await self.partitioned(back_off=(1, 60), weights={"eu": 3})
        policy = (await self.t.call(wire.ShowQueue(f"{queue.name}#2"))).policy
        self.assertEqual(policy, wire.Policy(back_off={"Exponential": (1000, 60_000, 20)}, weights=(wire.TenantWeight("eu", 3),)))
        with self.assertRaises(errors.InvalidArgument):
            await queue.declare(partitions=65)
        self.assertFalse((await self.t.call(wire.ShowQueue(f"{queue.name}#3"))).line.declared)
        with self.assertRaisesRegex(ValueError, "'Dead'"):
            await queue.purge("dead")  # type: ignore[arg-type]


class Refusals(OnOwnNode):
    async def test_a_change_that_would_strand_messages_touches_no_partition(self) -> None:
        queue = self.t.queue("q")
        await queue.declare(partitions=3)
        await queue.send("m")
        with intercepted(self.t, wire.Declare) as declare, self.assertRaises(errors.QueuePartitioned):
            await queue.declare()
        declare.assert_not_called()

    async def test_no_operation_needs_the_permission_to_look(self) -> None:
        queue = self.t.queue("q")
        with intercepted(self.t, wire.ShowQueue, side_effect=errors.Forbidden("no queue:look")):
            await queue.declare(partitions=3)
            await queue.pause()
            await queue.send_many(list("abc"))
            self.assertIsNone(await queue.get())
            await queue.resume()
            await taken(queue)
            self.assertEqual((len(await queue.peek()), await queue.purge()), (2, 3))

    async def test_a_purge_that_stops_half_way_does_not_claim_that_nothing_was_done(self) -> None:
        answers = [wire.Purged(7, True), errors.NoLeader("none")]
        with intercepted(self.t, wire.Purge, side_effect=answers), self.assertRaisesRegex(errors.OutcomeUnknown, "after 7 messages"):
            await self.t.queue("q").purge()

    def test_the_methods_are_there_without_await(self) -> None:
        t = trine.sync.connect()
        self.addCleanup(t.close)
        queue = t.queue("q")
        queue.declare(partitions=2)
        queue.send_many(list("ab"))
        self.assertEqual((queue.pause(), queue.get(), queue.resume()), ("Open", None, "Paused"))
        (first,) = queue.peek(count=1)
        self.assertEqual(sorted([first.text, queue.peek(after=first)[0].text]), ["a", "b"])
        self.assertEqual((queue.redrive(), queue.purge()), ((0, False), 2))


if __name__ == "__main__":
    unittest.main()
