"""A wait without a limit outlasts an outage of any length."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import trine
from trine import errors, wire
from trine._runtime.clock import lease_time

from .cluster import until
from .node import Answer, Asked
from .test_failover import fails
from .test_routes import WithNodes

GRANTED = wire.Granted(5, 10_000)


class Standby(WithNodes):
    async def asyncSetUp(self) -> None:
        self.answers: list[Answer] = []
        self.only = await self.node("node1", 1, self.answer)
        self.t = trine.connect(self.only.address, deadline=20)
        self.addAsyncCleanup(self.t.close)

    def answer(self, asked: Asked) -> object:
        if isinstance(asked.message, wire.Release):
            return wire.Released(True)
        return self.answers.pop(0)(asked)

    async def token_of_term(self) -> int:
        async with self.t.election("seat").lead() as held:
            held.check()
            return held.token

    async def test_a_candidate_and_an_observer_may_start_during_an_outage(self) -> None:
        for start, answer in [(self.token_of_term, GRANTED), (lambda: anext(self.t.election("seat").follow()), wire.Observed("a", 5, b""))]:
            await self.t.close()
            self.only._refuse, self.answers = errors.Unreachable("down"), [lambda _, answer=answer: answer]  # type: ignore[misc]
            self.t = trine.connect(self.only.address, deadline=0.5)
            self.addAsyncCleanup(self.t.close)
            with self.assertLogs("trine") as logs:
                waiting = asyncio.ensure_future(start())
                await until(lambda: logs.output or waiting.done())  # noqa: B023
                self.only._refuse = None
                self.assertIn(await waiting, (5, trine.Leader("a", b"", 5)))

    async def test_a_refusal_or_a_limit_ends_the_wait(self) -> None:
        for refusal, wait in [(errors.Unauthenticated("who"), None), (errors.Unreachable("down"), 0.1)]:
            self.only._refuse = refusal
            t = trine.connect(self.only.address, deadline=20 if wait is None else 0.1)
            self.addAsyncCleanup(t.close)
            with self.assertRaises(type(refusal)):
                await t.lock("seat", wait=wait).acquire()

    async def test_a_candidate_waits_behind_the_grant_of_its_expired_session(self) -> None:
        lapsed = [fails(errors.StillWaiting("")), fails(errors.SessionExpired("")), fails(errors.Deadlock("me waits for me"))]
        self.answers = [*lapsed, lambda _: GRANTED]
        self.assertEqual(await self.token_of_term(), 5)

    async def test_a_grant_that_an_outage_has_held_up_is_renewed_or_asked_for_again(self) -> None:
        renewed: list[Answer] = [lambda _: GRANTED]
        expired: list[Answer] = [fails(errors.LockNotHeld("")), lambda _: wire.Granted(6, 10_000)]
        for after_grant, token in [(renewed, 5), (expired, 6)]:
            behind_s = [100.0]

            def grant_late(_: Asked, behind_s: list[float] = behind_s) -> object:
                behind_s[0] = 0
                return GRANTED

            self.answers = [grant_late, *after_grant]
            with patch("trine._client.call.lease_time", lambda behind_s=behind_s: lease_time() - behind_s[0]):
                self.assertEqual(await self.token_of_term(), token)
