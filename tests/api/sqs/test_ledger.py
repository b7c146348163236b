"""The judge of the run under faults finds each kind of violation."""

import dataclasses
import unittest
from typing import Any

from ledger import Ledger, Message, Receive

A, B, C, D = (Message(f"id{number}", f"g {number}") for number in range(4))
FIRST, SECOND, LAST = Receive(1, 2, [A, B]), Receive(5, 6, [B, C]), Receive(7, 8, [D])
GOOD = Ledger(True, [A, B, C, D], receives=[FIRST, SECOND, LAST], deleting={A: 3}, deleted={A: 4}, left=[D], dead=[B, C, B])


def found(**changes: Any) -> set[str]:
    return {violation.split(":")[0] for violation in dataclasses.replace(GOOD, **changes).violations()}


class Judge(unittest.TestCase):
    def test_a_good_history_passes(self) -> None:
        self.assertEqual((found(), GOOD.ends()), (set(), {"deleted": 1, "dead": 2, "in its queue": 1}))

    def test_lost_and_returned_messages_are_found(self) -> None:
        self.assertEqual(found(left=[]), {"lost"})
        self.assertIn("lost", found(dead=[B]))
        self.assertEqual(found(dead=[A, B, C]), {"back after its delete"})
        self.assertEqual(found(receives=[FIRST, Receive(5, 6, [A, B, C]), LAST]), {"back after its delete"})
        self.assertIn("one id for two messages", found(sent=[*GOOD.sent, Message(A.id, "g 4")]))

    def test_only_a_repeated_send_to_a_standard_queue_may_double_a_message(self) -> None:
        dead = [B, C, Message("other", C.body)]
        self.assertEqual(found(dead=dead, is_fifo=False), {"never sent"})
        self.assertEqual(found(dead=dead, repeated={C.body}), {"never sent"})
        self.assertEqual(found(dead=dead, repeated={C.body}, is_fifo=False), set())

    def test_disorder_is_found_within_and_between_receives_and_among_dead_letters(self) -> None:
        for wrong in [Receive(5, 6, [C, B]), Receive(1, 2, [A, C]), Receive(1, 2, [B]), Receive(9, 10, [C])]:
            self.assertEqual(found(receives=[*GOOD.receives, wrong]), {"out of order"}, wrong)
        self.assertEqual(found(dead=[C, B]), {"out of order"})
