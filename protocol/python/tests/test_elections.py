"""Which answers of the cluster excuse a timeout. The shared scenarios have real outages."""

from __future__ import annotations

import asyncio
import unittest
from unittest import mock

from trine import errors, wire
from trine.worker import elections

NODES = [wire.NodeAddresses(name, "", "") for name in "abc"]


def survey(**views: tuple[wire.Role, str | None]) -> wire.Surveyed:
    """Each node that answers has a role in the only group, and may name a leader."""
    replicas = {node: wire.GroupStatus(0, role, 7, None, leader, 0, 0, 0, True, True, "") for node, (role, leader) in views.items()}
    return wire.Surveyed([wire.NodeStatus(node, 1, 1, "", 0, NODES, [replica]) for node, replica in replicas.items()])


HEALTHY = survey(a=("Follower", "b"), b=("Leader", "b"), c=("Follower", "b"))
BROKEN_LINK = survey(a=("Candidate", None), c=("Follower", "b"))


async def is_excused(*answers: wire.Surveyed | Exception) -> bool:
    """The first answer is for the look at the start of the attempt."""
    caller = mock.Mock(survey=mock.AsyncMock(side_effect=answers))
    known = elections.Elections(caller)
    began = known.begin_attempt("tasks")
    await caller.spawn.call_args.args[0]
    with mock.patch.object(elections, "AWAY_S", 0):
        return await known.was_group_away("tasks", began)


class Looks(unittest.IsolatedAsyncioTestCase):
    async def test_a_first_look_without_an_answer_shows_no_election(self) -> None:
        self.assertFalse(await is_excused(asyncio.TimeoutError(), HEALTHY))
        self.assertFalse(await is_excused(errors.Unreachable("no answer"), HEALTHY))

    async def test_a_silent_leader_counts_while_a_follower_names_it(self) -> None:
        self.assertFalse(await is_excused(BROKEN_LINK, BROKEN_LINK, BROKEN_LINK))
        self.assertFalse(await is_excused(BROKEN_LINK, HEALTHY))
        self.assertTrue(await is_excused(HEALTHY, BROKEN_LINK, survey(a=("Candidate", None), c=("Follower", None))))

    async def test_a_node_without_a_replica_does_not_speak_for_a_leader(self) -> None:
        stale = survey(a=("Outside", "b"), c=("Candidate", None))
        self.assertTrue(await is_excused(HEALTHY, stale, stale))

    async def test_a_leader_that_answers_speaks_for_itself(self) -> None:
        stepped_down = survey(a=("Follower", "b"), b=("Follower", None))
        self.assertTrue(await is_excused(HEALTHY, stepped_down, stepped_down))
