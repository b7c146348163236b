"""The bytes that are stored for a value, and the values that a writer must not trust although their classes are the annotated ones."""

from __future__ import annotations

import dataclasses
import gc
import json
import random
import unittest
import weakref
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import InitVar, dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from types import GenericAlias
from typing import Any, NamedTuple
from unittest import mock
from uuid import UUID

import trine
from trine.values import Kind, compiled, load, read, write
from trine.values.constructors import only_stores
from trine.values.hints import Scope
from trine.values.write import _read_back

from .kinds import Charge, Colour, Dated, Fee, Level, Line, Page, Point, Refund, Right, Size, Sku, Tree
from .test_values import DAY, ID, NOON, PRICE, arrived, exactly, sent, some_kind


@dataclass
class Item:
    sku: str
    count: int
    price: float
    note: str | None = None


@dataclass(kw_only=True)
class Named:
    first: int
    second: str = ""


@dataclass
class Empty:
    pass


@dataclass
class OwnInit:
    cents: int

    def __init__(self, cents: int) -> None:
        self.cents = cents + 1


class InitOfSubclass(Item):
    def __init__(self, sku: str, count: int, price: float, note: str | None = None) -> None:
        super().__init__(sku, count + 1, price, note)


@dataclass
class Salted:
    cents: int
    salt: InitVar[int]


@dataclass
class OwnSetter:
    cents: int

    def __setattr__(self, name: str, value: int) -> None:
        super().__setattr__(name, value + 1)


class Incrementing:
    def __get__(self, instance: object, owner: type) -> int:
        return 0 if instance is None else int(vars(instance)["_cents"])

    def __set__(self, instance: object, value: int) -> None:
        vars(instance)["_cents"] = value + 1


@dataclass
class Described:
    cents: Incrementing = Incrementing()


@dataclass
class Growing:
    log: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.log.append("made")


class Pair(NamedTuple):
    left: int
    right: int


class Swapped(Pair):
    def __new__(cls, left: int, right: int) -> Any:
        return super().__new__(cls, right, left)


# What release 0.5.0 stores.
GOLDEN: list[tuple[object, Any, str]] = [
    (Item('é"\\\n\x7f', -7, 1e16), Item, '{"sku":"é\\"\\\\\\n\x7f","count":-7,"price":1e+16,"note":null}'),
    (Item(Sku("a"), True, 2, Size.SMALL), Item, '{"sku":"a","count":true,"price":2.0,"note":"s"}'),
    (Item("", 2**70, 2**53 + 1, ""), Item, '{"sku":"","count":1180591620717411303424,"price":9007199254740993,"note":""}'),
    ([Named(first=1), None], list[Named | None], '[{"first":1,"second":""},null]'),
    (Empty(), Empty, "{}"),
    (Line(PRICE), Line, '{"price":"1.10","db":null,"tax":0}'),
    ([Charge(1), Fee(2)], list[Charge], '[{"cents":1},{"$trine":"tests.kinds:Fee","value":{"cents":2,"why":""}}]'),
    ([Refund(1)], list[Charge] | list[Refund], '{"$trine":"list","value":[{"cents":1}],"as":"list[Refund]"}'),
    (Tree(DAY, [Tree(DAY, [])]), Tree[date], '{"value":"2026-02-03","children":[{"value":"2026-02-03","children":[]}]}'),
    ({"day": DAY, "price": 1, "more": (1,)}, Dated, '{"day":"2026-02-03","price":"1","more":{"$trine":"tuple","value":[1]}}'),
    ((Point(1, PRICE),), Sequence[Point], '{"$trine":"tuple","value":[[1,"1.10"]]}'),
    ({-1: [0.1, -0.0, 1e-7]}, dict[int, list[float]], '{"-1":[0.1,-0.0,1e-07]}'),
    ({ID: Colour.NONE}, dict[UUID, Colour], f'{{"{ID}":{{"$trine":"tests.kinds:Colour","value":null}}}}'),
    ({"$trine": 1}, dict[str, int], '{"$trine":"dict","value":[["$trine",1]]}'),
    ({True: 1, None: 2, 1.5: 3}, dict[bool | float | None, int], '{"true":1,"null":2,"1.5":3}'),
    (OrderedDict(b=Level.LOW, a=Level.LOW), OrderedDict[str, Level], '{"b":1,"a":1}'),
    (Page(Right.READ | Right.WRITE), Page[Right], '{"item":3}'),
    ({"at": [NOON], "raw": b"\xff"}, Any, '{"at":[{"$trine":"datetime","value":"2026-02-03T12:00:00+00:00"}],"raw":{"$trine":"bytes","value":"/w=="}}'),
    ((time(4, tzinfo=timezone(timedelta(hours=1))), timedelta(-1, 0, 1), {7}), tuple[time, timedelta, set[int]], '["04:00:00+01:00",-86399.999999,[7]]'),
    (datetime(2026, 2, 3, 0, 0, 0, 1, timezone.utc), date, '{"$trine":"datetime","value":"2026-02-03T00:00:00.000001+00:00"}'),
]


class Written(unittest.TestCase):
    def test_the_bytes_stay_the_same(self) -> None:
        for value, hint, text in GOLDEN:
            with self.subTest(text):
                self.assertEqual(sent(value, hint).decode(), text)

    def test_a_long_text_has_the_bytes_that_json_gives(self) -> None:
        for filler in ("x", "é", "漢", "🙂", '"'):
            for odd in ("", '\\"\n\r\t\\n', *map(chr, range(0x30)), "\\", "\x7f", "\u2028"):
                text = f"{odd}{filler * 5000}{odd}"
                self.assertEqual(sent(text, str), json.dumps(text, ensure_ascii=False).encode(), (filler, odd))

    def test_a_list_of_integers_has_the_bytes_that_json_gives(self) -> None:
        for numbers in ([], [0], [-1, 2**70, 7], [1, True]):
            self.assertEqual(sent(numbers, list[int]), json.dumps(numbers, separators=(",", ":")).encode())

    def test_a_message_stays_the_same(self) -> None:
        def function(item: Named, *more: int, day: date) -> None: ...

        body = trine.connect().task(name='"é"')(function).definition.pack((Named(first=1), 2), {"day": DAY})
        arguments = '"args":[{"first":1,"second":""},2],"kwargs":{"day":"2026-02-03"}'
        self.assertEqual(body.decode(), f'{{"task":"\\"é\\"",{arguments},"sent_with_max_deliveries":10,"sent_with_default":"both"}}')

    def test_a_constructor_that_changes_a_value_is_noticed(self) -> None:
        values = [OwnInit(1), InitOfSubclass("a", 1, 1.0), Salted(1, 2), OwnSetter(1), Described(1), Growing(), Swapped(1, 2)]
        for value in values:
            before = repr(value)
            with self.subTest(before), self.assertRaisesRegex(TypeError, r"^it cannot be sent as list\["):
                sent([value], GenericAlias(list, type(value)))
            self.assertEqual(repr(value), before)

    def test_a_constructor_that_only_stores_is_recognized(self) -> None:
        for cls in (Item, Named, Empty, Fee, Line, Page, Point):
            self.assertTrue(only_stores(cls), cls)

    def test_a_constructor_that_is_replaced_gets_the_fields_by_name(self) -> None:
        def by_name(self: object, second: int, first: int) -> None:
            vars(self).update(first=first, second=second)

        for was_read_before in (False, True):
            cls = dataclasses.make_dataclass("Replaced", [("first", int), ("second", int)])
            value, kind = cls(1, 2), Kind(cls)
            stored = write(value, kind, "it")
            if was_read_before:
                load(stored, kind)
            with mock.patch.object(cls, "__init__", by_name):
                self.assertEqual(load(stored, kind), value)
            self.assertEqual(load(stored, kind), value)

    def test_a_refusal_names_the_part_that_would_change(self) -> None:
        with self.assertRaisesRegex(TypeError, r": OwnInit\(cents=2\) would arrive as OwnInit\(cents=3\)$"):
            sent(Page([None] * 100 + [OwnInit(1)]), Page[list[OwnInit | None]])

    def test_a_number_or_text_that_json_lacks_is_refused_wherever_it_stands(self) -> None:
        samples: list[tuple[object, Any]] = [(float("nan"), float), (float("-inf"), float), (10**5000, int), ("\udcff", str)]
        for part, hint in samples:
            places = [(Page(part), GenericAlias(Page, hint)), ([None, part], GenericAlias(list, hint)), ({"a": (part,)}, Any)]
            for value, outer in [*places, ([part], GenericAlias(list, hint))]:
                with self.subTest(outer), self.assertRaises(ValueError):
                    sent(value, outer)

    def test_a_value_is_not_sent_if_it_is_too_deep_to_be_read(self) -> None:
        tree, refused = Tree(1, []), 0
        kind = Kind(Tree[int], Scope.of(Tree))
        for depth in range(1, 500):
            tree = Tree(1, [tree])
            if depth % 25 == 0:
                try:
                    stored = write(tree, kind, "it")
                except TypeError as error:
                    self.assertIn("nested too deeply", str(error))
                    refused += 1
                else:
                    self.assertIsInstance(load(stored, kind), Tree)
        self.assertTrue(0 < refused < 17, refused)

    def test_an_annotation_does_not_keep_the_classes_of_all_its_values(self) -> None:
        kind = Kind(str)
        with mock.patch.object(compiled, "CLASSES_MAX", 8):
            for _ in range(20):
                self.assertEqual(write(type("Text", (str,), {})("a"), kind, "it"), b'"a"')
        self.assertLessEqual(max(map(len, kind.writers.values())), 8)

    def test_what_was_compiled_ends_with_its_annotation(self) -> None:
        kind = Kind(list[Item])
        load(write([Item("a", 1, 1.0)], kind, "it"), kind)
        watched = weakref.ref(kind)
        del kind
        gc.collect()
        self.assertIsNone(watched())

    def test_a_field_may_have_the_name_of_anything_in_compiled_code(self) -> None:
        names = ["value", "plain", "part0", "cls", "type", "quote", "größe"]
        cls = dataclasses.make_dataclass("Names", [(name, Decimal) for name in names])
        value = cls(*map(Decimal, range(len(names))))
        self.assertEqual(arrived(value, cls), value)

    def test_trusting_a_value_gives_what_reading_all_of_it_back_gives(self) -> None:
        refused = 0
        for seed in range(1500):
            chance = random.Random(seed)
            hint, make = some_kind(chance, 3, strangers=0.15)
            value, kind = make(), Kind(hint, Scope.of(Charge))
            try:
                expected = _read_back(kind, value).encode()
            except Exception:  # noqa: BLE001 - `write` turns each into a TypeError
                refused += 1
                self.assertRaises(TypeError, write, value, kind, f"seed {seed}")
            else:
                self.assertEqual(write(value, kind, f"seed {seed}"), expected, f"seed {seed}: {hint}")
                self.assertEqual(exactly(load(expected, kind)), exactly(read(json.loads(expected), kind)), f"seed {seed}: {hint}")
        self.assertTrue(30 < refused < 750, refused)
