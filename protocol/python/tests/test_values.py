"""A value arrives equal or as its annotated class, or `send` refuses."""

from __future__ import annotations

import json
import random
import re
import sys
import unittest
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, Union
from unittest import mock
from uuid import UUID
from zoneinfo import ZoneInfo, available_timezones

import trine
from trine.values import Kind, read, write
from trine.values.hints import Scope
from trine.values.untagged import dump

from . import kinds
from .kinds import (
    Charge,
    Charges,
    Closed,
    Colour,
    Dated,
    Doubled,
    Fee,
    Level,
    Line,
    Opened,
    Page,
    Point,
    Refund,
    Right,
    Row,
    Size,
    Sku,
    Tree,
)

if TYPE_CHECKING:
    import sqlite3

DAY, NOON, PRICE, ID = date(2026, 2, 3), datetime(2026, 2, 3, 12, tzinfo=timezone.utc), Decimal("1.10"), UUID(int=7)
PAGE = Path(__file__).resolve().parents[3] / "docs/reference/task-format.md"


def sent(value: object, hint: Any) -> bytes:
    return write(value, Kind(hint, Scope.of(Charge)), "it")


def arrived(value: object, hint: Any) -> Any:
    return read(json.loads(sent(value, hint)), Kind(hint, Scope.of(Charge)))


def exactly(value: Any) -> Any:
    """A value with the classes of all its parts, whatever the order of its sets."""
    if isinstance(value, (set, frozenset)):
        return type(value), sorted((exactly(part) for part in value), key=repr)
    if isinstance(value, (list, tuple, dict)):
        return type(value), [exactly(part) for part in (value.items() if isinstance(value, dict) else value)]
    return type(value), exactly(vars(value)) if isinstance(value, (Page, Tree, Line)) else repr(value)


def called(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """The result of the function for the message of a call."""
    task = trine.connect().task(name="task")(function)
    message = json.loads(task.definition.pack(args, kwargs))
    bound = task.definition.unpack(message["args"], message["kwargs"])
    return function(*bound.args, **bound.kwargs)


class Values(unittest.TestCase):
    def test_a_value_arrives_with_its_class(self) -> None:
        taxed = Line(PRICE)
        taxed.tax = 7
        samples: list[tuple[object, Any]] = [
            (Refund(5), Charge | Refund), (Charge(5), Refund | Charge | None), (Fee(5, "late"), Charge), ([Refund(5)], list[Charge] | list[Refund]),
            (Page(Refund(5)), Page[Charge] | Page[Refund]), (Closed("closed"), Opened | Closed), (Charges([Charge(1)]), Charges),
            (Tree(DAY, [Tree(DAY, [])]), Tree[date]), (Page(PRICE), Page), (taxed, Line), ([PRICE, [[PRICE]]], kinds.Nested), (ID, kinds.UserId),
            ({"price": PRICE}, Row), ({"price": PRICE, "day": DAY}, Dated), (PRICE, Annotated[Decimal, "euros"]), (Size.SMALL, Literal[Size.SMALL]),
            (DAY, Literal["now"] | date), ("now", Literal["now"] | date), (NOON, date), (DAY, datetime | date), (DAY, date | str),
            ("2026-02-03", date | str), (Level.LOW, int | Level), (1, int | Level), (True, int), (1, float | int), (True, float), (2**53 + 1, float),
            (Colour.NONE, Colour | None), (Colour.PAIR, Colour), (Right.READ | Right.WRITE, Right), (Sku("a"), Sku), (Sku("a"), str | Sku),
            (Decimal("NaN"), Decimal), (-0.0, float), (PRICE, float), (None, date), (b"a", str), ((DAY,), Sequence[date]),
            ({DAY}, Iterable[date]), (frozenset({DAY}), AbstractSet[date]), ((1, 2, 3), tuple[int, int]), ((), tuple[()]), ({Level.LOW: 1}, dict[Level, int]),
            ({1: "a", "1": "b"}, dict[int | str, str]), ({True: 1, None: 2, 1.5: 3}, dict), ({(1, DAY): 2}, Mapping[tuple[int, date], int]),
            ({Charge(1): ID}, dict[Charge, UUID]), ({"$trine": "date", "value": "2026-02-03"}, Any), (Counter("aab"), Counter[str]),
            (OrderedDict(a=DAY), OrderedDict[str, date]), ([b"\xff", (1,), {2}, {3: NOON}, PRICE, ID, time(4), timedelta(5)], Any),
        ]  # fmt: skip
        for value, hint in samples:
            with self.subTest(value=value, hint=hint):
                self.assertEqual(exactly(arrived(value, hint)), exactly(value))

    @unittest.skipUnless(available_timezones(), "no time zones here")
    def test_a_time_keeps_its_zone(self) -> None:
        zone = ZoneInfo("Europe/Berlin")
        for value in (NOON.astimezone(zone), datetime(2026, 10, 25, 2, 30, tzinfo=zone, fold=1), datetime(2026, 3, 29, 2, 30, tzinfo=zone)):
            self.assertEqual(repr(arrived(value, datetime)), repr(value))

    def test_an_equal_value_of_the_annotated_class_will_do(self) -> None:
        samples: list[tuple[object, Any, object]] = [
            (2, float, 2.0), (Size.SMALL, str, "s"), (Level.LOW, Any, 1), (1, Level, Level.LOW), (defaultdict(int, a=1), dict[str, int], {"a": 1}),
        ]  # fmt: skip
        for value, hint, equal in samples:
            self.assertEqual(exactly(arrived(value, hint)), exactly(equal))

    def test_a_value_of_another_class_arrives_as_the_annotated_one_as_in_the_last_release(self) -> None:
        samples: list[tuple[object, Any, object]] = [
            (str(ID), UUID, ID), (ID, str, str(ID)), (DAY, str | None, "2026-02-03"), ([str(ID)], list[UUID] | None, [ID]), ("1.10", Decimal, PRICE),
            (180, timedelta, timedelta(minutes=3)), ("red", Colour, Colour.RED), (Colour.RED, str, "red"), ({"cents": 1}, Fee, Fee(1)),
            (Charge(1), dict[str, Any], {"cents": 1}), (Page("1.10"), Page[Decimal], Page(PRICE)), ({"item": {"cents": 1}}, Page[Charge], Page(Charge(1))),
            ((DAY,), list[date], [DAY]), ({1}, list[int], [1]), ([1, 1], set[int], {1}), ([1, "1.10"], Point, Point(1, PRICE)),
            ({1: ID}, dict[str, str], {"1": str(ID)}), ({"1": 2}, dict[int, int], {1: 2}), ({"price": "1.10"}, Row, {"price": PRICE}),
        ]  # fmt: skip
        for value, hint, asked in samples:
            with self.subTest(value=value, hint=hint):
                before = repr(value)
                self.assertEqual((exactly(arrived(value, hint)), repr(value)), (exactly(asked), before))
                self.assertNotIn(b"$trine", sent(value, hint))
        self.assertEqual(arrived((Refund(1),), list[Charge | Refund]), [Refund(1)])
        self.assertEqual(arrived({1: "a", "1": "b"}, dict[str, str]), {1: "a", "1": "b"})

    def test_what_would_arrive_as_something_else_is_refused(self) -> None:
        endless: list[object] = []
        endless.append(endless)
        samples: list[tuple[object, Any]] = [
            (object(), Any), (Charge(1), Any), (Colour.RED, Any), (Refund(1), Charge), ({"euros": 1}, Charge), ("7", UUID), ("data", bytes),
            ((Refund(1),), list[Charge]), (Doubled(1), Doubled),
            (timedelta.max, timedelta), (endless, list), (iter([1]), Iterable[int]), (Charge(1), "Unknown"),
        ]  # fmt: skip
        for value, hint in samples:
            with self.subTest(hint), self.assertRaisesRegex(TypeError, "it cannot be sent as"):
                sent(value, hint)
        for value in (float("nan"), [float("inf")], "\udcff"):
            with self.assertRaises(ValueError):
                sent(value, Any)
        with self.assertRaisesRegex(TypeError, "object cannot be sent"):
            dump([object()])

    def test_a_tree_of_unions_is_read_once(self) -> None:
        plain: object = {"cents": 1}
        for _ in range(10):
            plain = {"left": plain, "op": "*"}
        with mock.patch.object(Doubled, "__post_init__") as made:
            self.assertIsInstance(read(plain, Kind(kinds.Sum | kinds.Product)), kinds.Product)
        self.assertEqual(made.call_count, 1)

    def test_a_tag_names_only_what_the_annotation_admits(self) -> None:
        for hint in (Any, Charge):
            with self.assertRaisesRegex(TypeError, "no class that"):
                read({"$trine": "tests.kinds:Refund", "value": {"cents": 1}}, Kind(hint))

    def test_each_parameter_has_its_own_annotation(self) -> None:
        def task(day: date, /, *prices: Decimal, db: sqlite3.Connection | None = None, to: list[UUID | sqlite3.Row], **more: Charge) -> object:
            return day, prices, db, to, more

        self.assertEqual(called(task, DAY, PRICE, to=[ID], day=Charge(1)), (DAY, (PRICE,), None, [ID], {"day": Charge(1)}))
        with self.assertRaisesRegex(TypeError, "the argument `fee` cannot be sent as Charge"):
            called(task, DAY, to=[], fee=Refund(1))

    def test_the_syntax_of_this_python_is_understood(self) -> None:
        programs = {
            (3, 10): "def task(a: 'tuple[Later, Missing]'): return a\n@dataclass\nclass Later: price: Decimal\nvalue = Later(PRICE), ID",
            (3, 12): "type Many[T] = list[T | Many[T]]\n@dataclass\nclass Box[T]: it: T\ndef task(a: Many[Box[Decimal]]): return a\nvalue = [[Box(PRICE)]]",
            (3, 14): "def task(a: tuple[Later, Missing | None]): return a\nmade = t.task()(task)\n@dataclass\nclass Later: price: Decimal; db: Missing\n"
            "value = Later(PRICE, None), ID\nassert made.definition.unpack(json.loads(made.definition.pack((value,), {}))['args'], {}).args == (value,)",
        }
        for version, program in programs.items():
            if sys.version_info >= version:
                names = {**vars(kinds), "PRICE": PRICE, "ID": ID, "json": json, "t": trine.connect()}
                exec(compile(program, "program", "exec", dont_inherit=True), names)  # noqa: S102 - older Pythons cannot parse it
                self.assertEqual(called(names["task"], names["value"]), names["value"])

    def test_what_the_last_release_wrote_is_read_and_written_alike(self) -> None:
        samples: list[tuple[str, object, Any]] = [
            ('"2026-02-03"', DAY, date | None), ('"2026-02-03T12:00:00+00:00"', NOON, datetime), ('"04:05:00"', time(4, 5), time),
            ("180.0", timedelta(minutes=3), timedelta), ('"00000000-0000-0000-0000-000000000007"', ID, UUID), ('"1.10"', PRICE, Decimal),
            ('"AP8="', b"\0\xff", bytes), ('["red"]', [Colour.RED], list[Colour]), ('{"7":[1,"1.10"]}', {7: Point(1, PRICE)}, dict[int, Point]),
            ('[1,"2026-02-03"]', (1, DAY), tuple[int, date]), ('["é"]', {"é"}, set[str]), ('{"cents":5}', Charge(5), Charge | Point | None),
            ('"text"', "text", date | str), ('{"any":[1,2.0,null,true]}', {"any": [1, 2.0, None, True]}, Any), ("null", None, date | None),
        ]  # fmt: skip
        for text, value, hint in samples:
            with self.subTest(text):
                self.assertEqual((exactly(read(json.loads(text), Kind(hint))), sent(value, hint).decode()), (exactly(value), text))
        # It has written these too, which now get a tag.
        for text, value, hint in (('{"cents":5}', Charge(5), Charge | Refund), ('{"cents":5}', Fee(5), int | Fee), ("[1]", [1], Any)):
            self.assertEqual(read(json.loads(text), Kind(hint)), value)

    @unittest.skipUnless(PAGE.exists(), "this is the package without its repository")
    def test_the_examples_of_the_format_are_what_is_written(self) -> None:
        rows = re.findall(r"^\| `(.+?)` \| `(.+?)` \|", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
        self.assertGreater(len(rows), 12)
        for annotation, text in rows:
            kind = Scope(globals()).kind(annotation)
            written = write(read(json.loads(text), kind, strict=True), kind, "it")
            self.assertEqual(written.decode().replace("tests.kinds:", ""), text)

    def test_any_value_of_any_annotation_arrives(self) -> None:
        for seed in range(1500):
            chance = random.Random(seed)
            hint, make = some_kind(chance, 3)
            value = make()
            self.assertEqual(exactly(arrived(value, hint)), exactly(value), f"seed {seed}: {hint}")

    def test_a_value_of_another_annotation_arrives_equal_or_as_asked_or_is_refused(self) -> None:
        refused = 0
        for seed in range(1000):
            chance = random.Random(seed)
            hint, value = some_kind(chance, 2)[0], some_kind(chance, 2)[1]()
            try:
                sent(value, hint)
            except TypeError:
                refused += 1
            else:
                found, kind = arrived(value, hint), Kind(hint, Scope.of(Charge))
                self.assertTrue(found == value or kind.admitting(type(found)), f"seed {seed}: {hint}")
                self.assertEqual(exactly(arrived(found, hint)), exactly(found), f"seed {seed}: {hint}")
        self.assertTrue(100 < refused < 900, refused)


SCALARS: dict[Any, list[Any]] = {
    int: [0, 1, -7, 2**70], bool: [True, False], float: [1.0, 0.1, 1e300], type(None): [None], bytes: [b"", b"\xff"], UUID: [ID],
    str: ["", "1", "null", "red", "$trine", "2026-02-03", "1.10", "é\n"], Decimal: [PRICE, Decimal(1)], date: [DAY, NOON], time: [time(1, 2, 3, 4)],
    datetime: [NOON, NOON.replace(tzinfo=None)], timedelta: [timedelta(0, 1), timedelta(-400, 0, 1)], Colour: list(Colour),
    Charge: [Charge(1), Fee(1)], Refund: [Refund(1)], Point: [Point(1, PRICE)], Any: [1, "1", (1,), b"1", DAY, None],
}  # fmt: skip


def some_kind(chance: random.Random, depth: int, strangers: float = 0) -> tuple[Any, Callable[[], Any]]:
    """An annotation, and a function that makes values of it. `strangers` is the share of their scalars that are of any class."""
    if not depth or chance.random() < 0.15:
        scalar = chance.choice(list(SCALARS))
        return scalar, lambda: chance.choice(SCALARS[chance.choice(list(SCALARS)) if strangers and chance.random() < strangers else scalar])
    (a, make_a), (b, make_b), (key, make_key) = (some_kind(chance, inner, strangers) for inner in (depth - 1, depth - 1, 0))
    of: Any = {"list": list, "tuple": tuple, "set": set, "dict": dict, "Union": Union, "Page": Page, "Sequence": Sequence}

    def some() -> range:
        return range(chance.randrange(3))

    union = of["Union"][a, b], lambda: chance.choice([make_a, make_b])()
    return chance.choice([
        union, union, union,
        (of["list"][a], lambda: [make_a() for _ in some()]),
        (of["Sequence"][a], lambda: tuple(make_a() for _ in some())),
        (of["tuple"][a, b], lambda: (make_a(), make_b())),
        (of["set"][key], lambda: {make_key() for _ in some()}),
        (of["dict"][key, a], lambda: {make_key(): make_a() for _ in some()}),
        (of["Page"][a], lambda: Page(make_a())),
    ])  # fmt: skip
