"""A stored outcome outlasts the removal of a field, and is never taken for another class."""

from __future__ import annotations

import unittest
from dataclasses import dataclass
from typing import Any, Literal

from trine.values import Kind, UnknownField, read, read_stored


@dataclass
class Charge:
    cents: int


@dataclass
class Refund:
    cents: int
    reason: str = ""


@dataclass
class Card:
    kind: Literal["card"]


@dataclass
class Bank:
    kind: Literal["bank"]
    debug: str


@dataclass
class Dispute:
    cents: int
    court: str
    added: str


@dataclass
class Pending:
    pass


CHARGE = {"cents": 5, "debug": "removed"}
REFUND = {**CHARGE, "reason": "late"}


class StoredValues(unittest.TestCase):
    def test_a_removed_field_is_ignored_wherever_its_class_stands(self) -> None:
        cases: list[tuple[Any, object, object]] = [
            (Charge | None, CHARGE, Charge(5)),
            (Charge | str, CHARGE, Charge(5)),
            (list[Charge] | Charge, CHARGE, Charge(5)),
            (dict[str, tuple[Charge, ...]], {"a": [CHARGE]}, {"a": (Charge(5),)}),
            (Charge | Refund, REFUND, Refund(5, "late")),
            (list[Charge] | list[Refund], [REFUND], [Refund(5, "late")]),
            (Charge | Refund, {"$trine": "Refund", "value": CHARGE}, Refund(5)),
            (Bank | Card, {"kind": "card", "debug": "removed"}, Card("card")),
        ]
        for hint, stored, value in cases:
            with self.subTest(hint):
                self.assertEqual(read_stored(stored, Kind(hint)), value)
        with self.assertRaises(UnknownField):
            read(CHARGE, Kind(Charge))

    def test_an_object_that_is_not_clearly_one_member_of_a_union_stays_a_dictionary(self) -> None:
        dispute = {"cents": 5, "court": "Bern"}
        cases: list[tuple[Any, object]] = [
            (Charge | Refund, {"euros": 5}),
            (Charge | Refund, CHARGE),
            (Charge | Pending, {"euros": 5}),
            (Charge | Dispute, dispute),
            (list[Charge] | list[Dispute], [dispute]),
        ]
        for hint, stored in cases:
            with self.subTest(hint):
                self.assertEqual(read_stored(stored, Kind(hint)), stored)

    def test_a_literal_that_no_member_has_is_passed_on(self) -> None:
        self.assertEqual(read_stored({"kind": "debit"}, Kind(Card | Bank)).kind, "debit")
