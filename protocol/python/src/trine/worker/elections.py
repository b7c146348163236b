"""Tells whether a group of the cluster was without a leader during an attempt that has timed out.

The function's own calls cannot show that: a node holds a request while it waits for a leader, just as it does for a lock that is taken. So
the worker asks the cluster, in a *look*. An outage that goes on shows as a group without a leader, and one that is over as a new Raft term.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Sequence
from typing import NamedTuple

from .. import wire
from .._client.call import AWAY_S
from .._client.client import Caller
from .._runtime.within import within
from ..errors import TrineError

# An attempt begins with a look if the last one is this old. Otherwise an election of long ago would excuse the next timeout.
LOOK_AGAIN_S = 30.0
# The asked node waits a second for the others, and before that perhaps as long for another client's look.
LOOK_S = 3.0


class View(NamedTuple):
    """What a look has found."""

    has_leaders: bool
    has_silent_node: bool


class Elections:
    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        # The term of each group's last known leader. None until a look has had an answer.
        self._terms: dict[int, int] | None = None
        self._looked_at = -math.inf
        # When a look has last found a new leader.
        self._elected_at = -math.inf

    def begin_attempt(self, queue: str) -> float:
        """Returns the time for `was_group_away`."""
        now = time.monotonic()
        if now >= self._looked_at + LOOK_AGAIN_S:
            self._looked_at = now
            self._caller.spawn(self._look(queue))
        return now

    async def was_group_away(self, queue: str, began: float) -> bool:
        view = await self._look(queue)
        if view is None or view.has_silent_node or not view.has_leaders:
            # A leader that has just lost its majority has yet to step down, and one that has just died is still named.
            await asyncio.sleep(AWAY_S)
            view = await self._look(queue) or view
        # Calls need a moment to reach a new leader, so an election just before the attempt counts too.
        return self._elected_at >= began - AWAY_S or (view is not None and not view.has_leaders)

    async def _look(self, queue: str) -> View | None:
        """None if no node has answered, which the renewals of the job have to judge."""
        try:
            nodes = (await within(self._caller.survey(queue), LOOK_S)).nodes
        except (TrineError, asyncio.TimeoutError):
            # This is no sign of an election, because a function that holds the GIL can cause it in every new process.
            return None
        terms = _terms_of_leaders(nodes)
        if self._terms is not None and not terms.items() <= self._terms.items():
            self._elected_at = time.monotonic()
        self._terms = (self._terms or {}) | terms
        asked = nodes[0]
        return View(has_leaders=len(terms) == len(asked.groups), has_silent_node=len(nodes) < len(asked.nodes))


def _terms_of_leaders(nodes: Sequence[wire.NodeStatus]) -> dict[int, int]:
    """A leader that answers speaks for itself. For a silent one, a follower's word counts, because only its link to the asked node may be
    broken. Of two leaders, the later one counts."""
    answering = {node.node for node in nodes}

    def shows_leader(replica: wire.GroupStatus) -> bool:
        names_silent_leader = replica.leader is not None and replica.leader not in answering
        return replica.role == "Leader" or (replica.role == "Follower" and names_silent_leader)

    return dict(sorted((replica.group, replica.term) for node in nodes for replica in node.groups if shows_leader(replica)))
