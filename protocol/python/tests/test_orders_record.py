"""The judge of `trial_steps` finds each fault that is planted in a record."""

from __future__ import annotations

import io
import json
import unittest

from .orders import STEPS
from .orders_record import Record


def shortfalls(last_step: str, stored: int) -> str:
    """last_step: Events with their tokens, such as `runs 1, ran 1`. Each token has a process of its own."""
    events = [(f"{what} 1", step) for step in STEPS[:-1] for what in ("runs", "ran", "got")] + [(event, STEPS[-1]) for event in last_step.split(", ")]
    lines = []
    for event, step in events:
        what, token, *text = event.split()
        lines.append(json.dumps([what, 0, step, int(token), int(token), 0, text[0] if text else step if what == "runs" else token]) + "\n")
    return "\n".join(Record(io.StringIO("".join(lines))).read().shortfalls({0: ["1", "1", "1", 0, "1", str(stored)]}))


class Judge(unittest.TestCase):
    def test_a_step_may_run_again_until_it_is_stored(self) -> None:
        self.assertEqual(shortfalls("runs 1, runs 2, ran 1, insisted 1 StaleReceipt, ran 2, got 2", 2), "")

    def test_each_fault_is_found(self) -> None:
        for events, stored, found in (
            ("runs 1, ran 1, runs 2, ran 2, got 2 1", 1, "has run again"),
            ("runs 1, ran 1, got 1, runs 1", 1, "has run again"),
            ("runs 1, begins 2, ran 1, got 2 1", 1, "a late worker's result is stored"),
            ("runs 1, runs 2, ran 2, ran 1, insisted 1 accepted", 2, "has accepted a late"),
            ("runs 1, ran 1, got 1, runs 2, ran 2, got 2", 2, "another value"),
            ("runs 1 one, runs 2 other, ran 2", 2, "key has changed"),
            ("runs 1 ship, ran 1", 1, "has the idempotency key of"),
            ("runs 1, ran 1", 2, "no run has returned"),
        ):
            with self.subTest(events):
                self.assertIn(found, shortfalls(events, stored))
