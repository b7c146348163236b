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

    def test_an_object_that_fits_no_member_of_a_union_or_several_is_an_error(self) -> None:
        with self.assertRaisesRegex(TypeError, "cents"):
            read_stored({"euros": 5}, Kind(Charge | Refund))
        with self.assertRaisesRegex(TypeError, "fits several"):
            read_stored(CHARGE, Kind(Charge | Refund))
