"""Dead-letter queues, large headers, and the commands for queues that have no method."""

from __future__ import annotations

import asyncio
import unittest
from unittest import mock

import trine
from trine import errors, wire
from trine._client.requests import group_of, level_of
from trine.placement import Ring, hashed

from .cluster import taken
from .node import Asked, Cut, Node
from .test_verbs import WithWorker


class Calls(unittest.IsolatedAsyncioTestCase):
    def test_a_command_goes_to_the_group_of_its_first_name_or_of_its_number(self) -> None:
        ring = Ring(3)
        own, other = ring.group("queue", "q#0"), ring.group("queue", "q#1")
        for request in (wire.Receive(wire.Dequeue("q#0")), wire.StartMove("q#0", "q#1"), wire.Amend("q#0", [{"DeadTo": "q#1"}])):
            self.assertEqual(group_of(ring, request), own)
        self.assertEqual(group_of(ring, wire.ListSources(other, "q#0")), other)

    async def test_a_receive_is_repeated_in_a_session_unless_it_waits(self) -> None:
        def answer(_: Asked) -> wire.ReceivedMessages:
            if len(node.of(wire.Receive)) % 2:
                raise Cut
            return wire.ReceivedMessages((), (), 0)

        node = await Node(answer).start()
        self.addAsyncCleanup(node.stop)
        async with trine.connect(node.address) as t:
            for wait_ms in (0, wire.WAIT_MS_MAX):
                await t.call(wire.Receive(wire.Dequeue("q", wait_ms=wait_ms)))
        first, again, waiting, _ = (asked.header for asked in node.of(wire.Receive))
        self.assertTrue(first.session and not waiting.session)
        self.assertEqual((first.session, first.sequence), (again.session, again.sequence))
        self.assertGreater(waiting.remaining_ms, wire.WAIT_MS_MAX)

    async def test_a_request_states_the_level_of_its_newest_setting(self) -> None:
        node = await Node(lambda _: wire.Amended(False, wire.Policy(), wire.QueueLimits())).start()
        self.addAsyncCleanup(node.stop)
        async with trine.connect(node.address) as t:
            with mock.patch.dict(wire.NEWER_SETTINGS, DeadMsMax=7, AgeingMs=8):
                await t.queue("q").amend(fair=True)
                await t.queue("q").amend(fair=True, dead_ms_max=1)
                await t.queue("q").amend(ageing_ms=1, dead_ms_max=1)
        self.assertEqual([asked.level for asked in node.of(wire.Amend)], [6, 7, 8])

    def test_a_burial_states_its_level_so_that_no_node_ignores_it_and_removes_the_messages(self) -> None:
        self.assertEqual(level_of(wire.ChangeMessages("q", (), None, bury=True)), 6)

    def test_an_addition_to_an_existing_key_states_its_level_so_that_no_node_makes_the_key(self) -> None:
        addition = wire.WriteKey({"Add": wire.Add("n", 1)})
        self.assertEqual((level_of(addition), level_of(addition._replace(if_exists=True))), (0, 7))


class Profiles(WithWorker):
    async def test_a_worker_retries_the_message_and_hands_it_off(self) -> None:
        headers, onward = {"stamps": "x" * wire.VALUE_BYTES_MAX}, self.t.queue(f"{self.tag}b")

        @self.t.task(queue=self.queue.name, back_off=0)
        async def forward(job: trine.Job) -> None:
            if job.attempt == 1:
                raise ValueError("not yet")
            await onward.send_many(["copy"], headers=job.headers, if_delivery=job, atomic=True)
            await job.hand_off(onward.name, "next")

        await forward.send()
        (call,) = await self.queue.peek()
        await self.queue.purge()
        await self.queue.send_many([call.body], headers=headers)
        self.work()
        self.assertTrue((await taken(onward)).headers == headers)
        self.assertEqual((await taken(onward)).text, "next")

    async def test_new_partitions_move_their_dead_messages_too(self) -> None:
        failed = self.t.queue(f"{self.tag}failed")
        await failed.declare()
        await self.queue.amend(dead_to=failed.name)
        await self.queue.declare(partitions=2)
        second = self.t.queue(f"{self.queue.name}#1")
        await second.send("m")
        await (await taken(second)).reject("broken")
        headers = (await taken(failed)).headers
        self.assertEqual((headers["trine:died_in"], headers["trine:died_of"]), (second.name, "broken"))
        await self.queue.amend(dead_to=None)
        profile = (await self.t.call(wire.ShowQueue(second.name))).profile
        self.assertEqual(profile and profile.dead_to, "")

    async def test_a_job_that_moves_back_keeps_its_bookmark_and_answers_to_its_first_id(self) -> None:
        failed = self.t.queue(f"{self.tag}failed")
        await failed.declare()
        await self.queue.amend(dead_to=failed.name)
        sent = await self.queue.send("m", headers={"trine:died_in": "forged", "own": "1"})
        job = await taken(self.queue)
        self.assertEqual(job.headers, {"own": "1"})
        await job.save(7)
        await job.reject("broken")
        letter = await taken(failed)
        self.assertEqual(await letter.bookmark(0), 7)
        await self.t.call(wire.GiveBack(failed.name, [wire.Receipt(letter.id, letter.token)]))
        while not (status := await self.queue.state(sent)).moved_to:
            await asyncio.sleep(0.01)
        self.assertEqual((status.state, status.reason, status.moved_to), ("Dead", "broken", (failed.name, letter.id)))
        await self.t.call(wire.StartMove(failed.name))
        job = await taken(self.queue)
        self.assertEqual((await job.bookmark(0), await self.queue.progress(sent), (await self.queue.state(sent)).progress), (7, 7, 7))
        await job.ack(result="printed")
        self.assertEqual(await self.queue.result(sent), "printed")

    async def test_the_first_id_finds_a_job_that_has_come_back_to_other_partitions(self) -> None:
        failed = self.t.queue(f"{self.tag}failed")
        await failed.declare()
        await self.queue.amend(dead_to=failed.name)
        sent = await self.queue.send("m")
        await (await taken(self.queue)).reject("broken")
        while not (await self.queue.state(sent)).moved_to:
            await asyncio.sleep(0.01)
        await self.queue.declare(partitions=2)
        await self.t.call(wire.StartMove(failed.name))
        await (await taken(self.queue)).ack(result="printed")
        while await failed.size():
            await asyncio.sleep(0.01)
        self.assertEqual(((await self.queue.state(sent)).state, await self.queue.result(sent)), ("Done", "printed"))

    async def test_a_moved_job_answers_to_its_unique_key_and_its_first_id(self) -> None:
        failed = self.t.queue(f"{self.tag}failed")
        await failed.declare()
        await self.queue.amend(dead_to=failed.name)
        sent = await self.queue.send("m", unique="u")
        await (await taken(self.queue)).reject("broken")
        letter = await taken(failed)
        with self.assertRaisesRegex(trine.Dead, "broken"):
            await self.queue.result("u")
        self.assertEqual((await self.queue.signal("u", "paid"), await self.queue.cancel(sent)), (True, True))
        self.assertEqual((await failed.state(letter.id)).state, "Cancelled")

    async def test_a_unique_key_prefers_its_holder_to_a_dead_job_in_another_partition(self) -> None:
        await self.queue.declare(partitions=2)
        dead = await self.queue.send("m", unique="u")
        await (await taken(self.queue)).reject("broken")
        key = next(key for key in "abcdefgh" if hashed(key) % 2 != hashed("u") % 2)
        holder = await self.queue.send("m", unique="u", key=key)
        self.assertEqual((await self.queue.state("u")).queue, holder.queue)
        self.assertTrue(await self.queue.cancel("u"))
        status = await self.queue.state("u")
        self.assertEqual((status.state, status.queue), ("Dead", dead.queue))

    async def test_a_run_is_received_from_a_declared_queue_and_retimed(self) -> None:
        receive = wire.Receive(wire.Dequeue(self.queue.name, 600_000, 10, wait_ms=20_000), "Declared", runs=True)
        with self.assertRaises(errors.NoSuchQueue):
            await self.t.call(receive)
        await self.queue.declare()
        await self.queue.send_many(["a", "b"], key="k")
        for count in (1, 2):
            run = (await self.t.call(receive)).deliveries
            self.assertEqual([(one.body, one.deliveries) for one in run], [(b"a", count), (b"b", count)])
            await self.t.call(wire.Retime(self.queue.name, [wire.NewTimeout(wire.Receipt(one.id, one.token), 0) for one in run]))
