"""Records what the clients of one queue and its dead-letter queue have seen, and judges that.

A body is "GROUP NUMBER". Times are of one monotonic clock. A request takes
effect at some instant after it was asked, and before its answer if it gets one; only what fits no such instants is a violation.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple


class Message(NamedTuple):
    id: str
    body: str


class Receive(NamedTuple):
    asked: float
    answered: float
    messages: list[Message]


def by_group(messages: list[Message]) -> dict[str, list[Message]]:
    groups = defaultdict(list)
    for message in messages:
        groups[message.body.split()[0]].append(message)
    return groups


@dataclass
class Ledger:
    is_fifo: bool
    sent: list[Message] = field(default_factory=list)
    """The acknowledged messages, in order."""
    repeated: set[str] = field(default_factory=set)
    """The bodies whose send was repeated. A standard queue may have them under another id too."""
    receives: list[Receive] = field(default_factory=list)
    deleting: dict[Message, float] = field(default_factory=dict)
    """When its first delete was asked."""
    deleted: dict[Message, float] = field(default_factory=dict)
    """When a delete was confirmed well within the visibility timeout. A later one may succeed and do nothing."""
    left: list[Message] = field(default_factory=list)
    """The queue's messages after the load."""
    dead: list[Message] = field(default_factory=list)
    """The dead letters, in order."""

    def ends(self) -> Counter[str]:
        fates = dict.fromkeys(self.deleting, "deleted") | dict.fromkeys(self.left, "in its queue") | dict.fromkeys(self.dead, "dead")
        return Counter(fates.get(message, "lost") for message in self.sent)

    def violations(self) -> Iterator[str]:
        sent, dead = set(self.sent), set(self.dead)
        last_asked = {message: receive.asked for receive in sorted(self.receives) for message in receive.messages}
        yield from (f"lost: {message}" for message in sent - dead - set(self.left) - set(self.deleting))
        yield from (f"one id for two messages: {it}" for it, count in Counter(message.id for message in sent).items() if count > 1)
        for message in (dead | set(last_asked)) - sent:
            if self.is_fifo or message.body not in self.repeated:
                yield f"never sent: {message}"
        for message, at in self.deleted.items():
            if message in dead or last_asked[message] > at:
                yield f"back after its delete: {message}"
        if self.is_fifo:
            # A message is in its queue at least until its last receive, and until its delete unless it dies.
            stays = {it: max(last_asked.get(it, 0), 0 if it in dead else self.deleting.get(it, math.inf)) for it in sent}
            yield from self.disorder(stays)

    def disorder(self, stays: dict[Message, float]) -> Iterator[str]:
        groups = by_group(self.sent)
        position = {message: index for group in groups.values() for index, message in enumerate(group)}
        stay_of = {name: [stays[message] for message in group] for name, group in groups.items()}
        # A crash may double a dead letter.
        for _, answered, messages in [*self.receives, Receive(0, math.inf, list(dict.fromkeys(self.dead)))]:
            for name, run in by_group([message for message in messages if message in position]).items():
                start = 0
                for message in run:
                    if position[message] < start or max(stay_of[name][start : position[message]], default=0) > answered:
                        yield f"out of order: {message} in {[it.body for it in run[:10]]}"
                    start = position[message] + 1
