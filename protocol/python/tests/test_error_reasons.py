"""An error has its reason from its hint or from the field after that, and never from its words."""

from __future__ import annotations

import unittest

from trine import errors, wire
from trine._client import phrases
from trine._client.codec import packer
from trine._client.connection import answer_of

from .cluster import OnNodes, taken


def reason_of(kind: type[errors.TrineError], message: str, *hint_and_reason: str) -> str:
    error = answer_of(wire.Enqueue("q", b""), wire.ERROR, packer()((kind.code, message, 0, *hint_and_reason)), "node1")
    assert isinstance(error, kind)
    return error.reason


class Reasons(unittest.TestCase):
    def test_a_reason_needs_no_words(self) -> None:
        self.assertEqual(reason_of(errors.QueueFull, "reworded", "short_of_space"), "short_of_space")
        self.assertEqual(reason_of(errors.QueueFull, "reworded", "stored", "group_full"), "group_full")

    def test_any_other_hint_is_no_reason(self) -> None:
        self.assertEqual(reason_of(errors.LockHeld, "held", "group_full"), "")
        self.assertEqual(reason_of(errors.QueueFull, "short of space", "of_a_newer_node"), "")

    def test_the_notes_that_workers_leave_each_other_are_as_released(self) -> None:
        notes = (phrases.DIED, phrases.REPLACED, phrases.NOT_STORED, phrases.MOVING)
        self.assertEqual(notes, ("ProcessDied", ", and its process is replaced", "[not stored] ", "[moving to the cache] "))

    def test_words_make_no_reason(self) -> None:
        self.assertEqual(reason_of(errors.QueueFull, "the group holds 3 messages", "stored"), "")
        self.assertEqual(reason_of(errors.InvalidArgument, "'needs feature level' is no name", ""), "")


class OfNodes(OnNodes):
    async def test_an_ended_send_has_its_reason_as_the_hint(self) -> None:
        queue = self.t.queue(self.tag)
        first, second = (f"trine:seq:00000000000000aa:{number:012x}:{number:012x}:00000000" for number in (1, 2))
        await queue.send("second", dedup_id=second)
        with self.assertRaises(errors.InvalidArgument) as raised:
            await queue.send("first", dedup_id=first)
        self.assertEqual((raised.exception.hint, raised.exception.reason), ("send_ended", "send_ended"))

    async def test_a_rejection_can_flag_an_unstored_result(self) -> None:
        queue = self.t.queue(self.tag)
        await queue.send("job")
        job = await taken(queue)
        await job.claim.reject_unstored("NaN")
        (message,) = (await self.t.call(wire.Peek(self.tag, "Dead"))).messages
        assert message.dead
        self.assertEqual((message.dead.reason, message.dead.note), ("Rejected", "NaN"))
