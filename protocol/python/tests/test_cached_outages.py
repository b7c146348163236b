"""While the cluster cannot serve, `cached` and `get_or_fill` run their function and store nothing."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from unittest.mock import patch

import trine
import trine.sync
from trine import errors, wire
from trine._client.call import Call

from .cluster import eventually
from .node import Asked
from .test_routes import WithNodes, done, lists

STORED = wire.Got(b'"stored"', wire.Version(1, 0), "S", "LocalCache")
ABSENT = wire.Got(None, wire.Version(0, 0), "I", "MainMemory")


class Outages(WithNodes):
    async def asyncSetUp(self) -> None:
        self.got = STORED
        self.refusals: dict[type, errors.TrineError] = {}
        self.runs = 0
        self.only = await self.node("node1", 1, self.answer)
        lists(self.only, "node1", node1=(self.only.address, 1))
        self.t = trine.connect(self.only.address, deadline=1)
        self.addAsyncCleanup(self.t.close)
        self.sync_t = trine.sync.connect(self.only.address, deadline=1)
        self.addAsyncCleanup(asyncio.to_thread, self.sync_t.close)
        quiet = patch.object(logging.getLogger("trine.cache"), "disabled", True)
        quiet.start()
        self.addCleanup(quiet.stop)

    def answer(self, asked: Asked) -> object:
        if refusal := self.refusals.get(type(asked.message)):
            raise refusal
        filling = wire.Filling(None, 7) if self.got is ABSENT else wire.Filling(self.got, 0)
        answers = {wire.Get: self.got, wire.GetCopy: wire.CopyGot(self.got, None), wire.GetOrFill: filling}
        return answers.get(type(asked.message)) or done(asked)

    def compute(self) -> str:
        self.runs += 1
        return "computed"

    def helpers(self) -> list[Callable[[], Awaitable[str]]]:
        """Each way to compute a missing value. A call that waited for its lease would outlast the test."""

        @self.t.cached("k", lease=300)
        async def in_loop() -> str:
            return self.compute()

        @self.sync_t.cached("k", lease=300)
        def in_thread() -> str:
            return self.compute()

        async def fill_in_loop() -> str:
            return (await self.t.cache.get_or_fill("k", self.compute, lease=300)).decode().strip('"')

        def fill_in_thread() -> str:
            return self.sync_t.cache.get_or_fill("k", self.compute, lease=300).decode().strip('"')

        return [fill_in_loop, lambda: asyncio.to_thread(in_thread), in_loop, lambda: asyncio.to_thread(fill_in_thread)]

    async def all_return(self, expected: str) -> bool:
        results = await asyncio.wait_for(asyncio.gather(*(helper() for helper in self.helpers())), 30)
        return set(results) == {expected}

    async def compute_without_a_request(self) -> bool:
        with patch.object(Call, "run", autospec=True, side_effect=Call.run) as run:
            self.assertTrue(await self.all_return("computed"))
        return not run.called

    async def test_without_any_node_the_function_runs_at_once_and_an_invalidation_fails(self) -> None:
        self.assertTrue(await self.all_return("stored"))
        await self.only.stop()
        self.assertTrue(await self.all_return("computed"))
        self.assertEqual(self.runs, 4)
        await eventually(self.compute_without_a_request)
        with self.assertRaises(errors.Unreachable):
            await self.t.cached("k")(lambda: 1).invalidate()
        await self.only.start(again=True)
        await eventually(lambda: self.all_return("stored"))
        self.assertEqual(self.only.of(wire.WriteKeys) + self.only.of(wire.Put), [])

    async def test_without_a_majority_the_function_runs_at_once(self) -> None:
        healthy = self.only.status
        self.only.status = healthy._replace(groups=[group._replace(leader=None, ready=False) for group in healthy.groups])
        self.refusals = dict.fromkeys((wire.Get, wire.GetCopy, wire.GetOrFill), errors.NoLeader("no majority"))
        await eventually(self.compute_without_a_request)
        self.only.status, self.refusals = healthy, {}
        await eventually(lambda: self.all_return("stored"))

    async def test_an_outage_after_the_read_or_after_the_run_costs_no_result_and_no_second_run(self) -> None:
        self.got = ABSENT
        for requests in ([wire.GetOrFill], [wire.WriteKeys, wire.Put]):
            self.refusals, self.runs = dict.fromkeys(requests, errors.NoLeader("an election")), 0
            self.assertEqual((await self.all_return("computed"), self.runs), (True, 4))

    async def test_a_refusal_and_an_error_of_the_function_are_raised(self) -> None:
        self.refusals = dict.fromkeys((wire.Get, wire.GetCopy, wire.GetOrFill), errors.Forbidden("not for you"))
        for helper in self.helpers():
            with self.assertRaises(errors.Forbidden):
                await helper()
        self.got, self.refusals = ABSENT, {}
        with patch.object(self, "compute", side_effect=errors.Unreachable("of its own")) as compute:
            for helper in self.helpers():
                with self.assertRaisesRegex(errors.Unreachable, "of its own"):
                    await helper()
        self.assertEqual(compute.call_count, 4)
