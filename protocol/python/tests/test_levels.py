"""A cluster that is too old gives one error, and the client has one command for each purpose."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NoReturn

import trine
from trine import errors, wire
from trine._client.order import unordered
from trine._client.requests import ordered_queue

from .cluster import OnNodes, intercepted, taken
from .node import Asked
from .test_routes import WithNodes

ADVICE = "upgrade the nodes first, then run `trine cluster upgrade`"


class TooOld(WithNodes):
    async def test_a_node_that_lacks_level_6_gets_no_command(self) -> None:
        for version, build in (("0.4.0", wire.Build(1, 5, "0.4.0")), ("0.1.0", wire.Build(0, 0, ""))):
            node = await self.node("node1", 1)
            node.status = node.status._replace(version=version, build=build)
            async with trine.connect(node.address) as t:
                with self.assertRaisesRegex(errors.InvalidArgument, f"needs feature level 6, and node1 runs Trine {version}: {ADVICE}") as raised:
                    await t.queue("q").send("m")
            self.assertEqual((raised.exception.reason, node.asked), ("needs_level", []))

    async def test_a_refusal_reaches_the_caller_and_no_other_command_is_tried(self) -> None:
        calls: dict[type, Callable[[trine.Trine], Awaitable[object]]] = {
            wire.SendJob: lambda t: t.queue("q").send("m", keep=60),
            wire.EnqueueBatch: lambda t: t.queue("q").send_many(["a", "b"]),
            wire.ShowJob: lambda t: t.queue("q").result(41),
            wire.Publish: lambda t: t.topic("t").publish("m"),
            wire.DescribeTopic: lambda t: t.topic("t").show(),
            wire.WriteKeys: lambda t: t.cache.set_many({"a": 1, "b": 2}),
            wire.WriteKey: lambda t: t.cache.set("a", 1, write_back=True),
            wire.WatchPrefix: lambda t: anext(t.cache.watch_keys("a")),
        }
        for refusal in (errors.InvalidArgument("the cluster has 5", 0, "needs_level"), errors.UnknownCommand("0x0217")):

            def refuse(_: Asked, refusal: errors.TrineError = refusal) -> NoReturn:
                raise refusal

            for command, call in calls.items():
                with self.subTest(refusal=refusal, command=command):
                    node = await self.node("node1", 1, refuse)
                    async with trine.connect(node.address) as t:
                        with self.assertRaisesRegex(type(refusal), f"{ADVICE}.*{refusal.message}") as raised:
                            await call(t)
                    self.assertEqual(raised.exception.reason, refusal.hint)
                    self.assertEqual([type(asked.message) for asked in node.asked if type(asked.message) is not wire.OpenSession], [command])


class Commands(OnNodes):
    async def test_a_send_is_an_enqueue_if_it_is_plain_and_otherwise_a_send_job(self) -> None:
        queue = self.t.queue(self.tag)
        with intercepted(self.t, wire.Enqueue, wire.SendJob, wire.Submit, wire.Transact, wire.HandOff) as sends:
            await queue.send("plain")
            await queue.send("with options", priority=1, dedup_id="a")
            job = await taken(queue)
            await queue.send("m", headers={"a": "b"})
            await queue.send("m", unique="k")
            await queue.send("m", keep=60)
            await queue.send("m", if_delivery=job)
            await job.hand_off(queue.name, "next")
        commands = [type(each.args[0]) for each in sends.call_args_list]
        self.assertEqual(commands, [wire.Enqueue] * 2 + [wire.SendJob] * 4 + [wire.Transact])

    def test_a_send_job_keeps_its_place_among_the_sends_unless_it_opts_out(self) -> None:
        send = wire.SendJob(wire.Submit(wire.Enqueue("q", b"")))
        with unordered():
            self.assertIsNone(ordered_queue(send))
        self.assertEqual(ordered_queue(send), "q")
