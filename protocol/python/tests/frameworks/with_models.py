"""Models of pydantic, attrs and msgspec as arguments, results and cache values."""

from __future__ import annotations

import enum
import importlib
import itertools
import json
import random
import unittest
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Generic, Literal, TypeVar
from unittest import mock
from uuid import UUID

import attrs
import pydantic
from pydantic import BaseModel, Field, SecretStr

from trine.values import Calls, Kind, UnknownField, UnknownMember, load, read_stored, write_anyhow
from trine.values.models import Pydantic
from trine.values.same import same

from ..cluster import OnNodes
from ..kinds import Level
from ..test_values import DAY, ID, NOON, PRICE, arrived, sent

T = TypeVar("T")
NUMBERS = itertools.count()


class Cat(BaseModel):
    name: str = Field(alias="Name")
    born: date | None = None


class Dog(BaseModel):
    name: str = Field(alias="Name")
    born: date | None = None


class Kitten(Cat):
    toy: str = Field("", serialization_alias="Toy")


class Numbered(BaseModel):
    number: int = Field(default_factory=lambda: next(NUMBERS))


class Box(BaseModel, Generic[T]):
    it: T


class Login(BaseModel):
    password: SecretStr


class Charge(BaseModel, extra="forbid"):
    cents: int = Field(0, alias="Cents")


class Refund(Charge):
    reason: str


class Labels(BaseModel, extra="allow"):
    charge: Charge


@attrs.frozen
class Item:
    price: Decimal
    _cat: Cat


Event = importlib.import_module("msgspec").defstruct("Event", [("due_day", date)], rename="camel")


# For each annotation, values of it and values that only look so.
FIELDS: dict[Any, list[Any]] = {
    int: [0, 7, -(2**70), True, 1.0, "1"], float: [0.0, 0.5, -1e15, 1e16, 1e-5, 2, float("inf")], str: ["", "é\n", "long text", 1], bool: [True, 1],
    Decimal: [PRICE, Decimal("NaN"), 1.1], UUID: [ID, str(ID)], date: [DAY, NOON], datetime: [NOON, NOON.replace(tzinfo=None), DAY],
    Level: [Level.LOW, 1], Literal["a"]: ["a", "b"], int | None: [None, 1], list[int]: [[], [1], (1,), ["1"]], dict[str, float]: [{}, {"a": 0.5}, {1: 0.5}],
    Cat: [Cat(Name="Tom"), Cat(Name="Tom", born=DAY), Kitten(Name="Kit", toy=""), {"Name": "Tom"}],
}  # fmt: skip


def some_model(chance: random.Random) -> Any:
    """An object of a new class. Nothing has validated it, as after an assignment."""
    fields: dict[str, Any] = {}
    values = {}
    for name in "ab":
        hint = chance.choice(list(FIELDS))
        limit = {int: {"gt": 0}, float: {"le": 0.5}, str: {"max_length": 2}}.get(hint, {})
        default = {"default": chance.choice(FIELDS[hint])}
        options: Any = chance.choice([{}, {}, limit, default, default, {"alias": chance.choice("aX")}, {"exclude": True, **default}])
        fields[name] = hint, Field(**options)
        if "default" not in options or chance.random() < 0.5:
            values[name] = chance.choice(FIELDS[hint][: chance.choice([1, 2, 9])])
    return pydantic.create_model("Made", **fields).model_construct(**values)


class WrittenModels(unittest.TestCase):
    def test_the_bytes_stay_the_same(self) -> None:
        samples: list[tuple[object, str]] = [
            (Box[list[float]](it=[0.5, 1e16, 1e-5, 1e-7]), '{"it":[0.5,1e+16,1e-05,1e-07]}'),
            (Box[list[Cat]](it=[Cat(Name="é\n"), Cat(Name="", born=None)]), '{"it":[{"Name":"é\\n"},{"Name":"","born":null}]}'),
            (Box[datetime](it=NOON), '{"it":"2026-02-03T12:00:00Z"}'),
            (Kitten(Name="Kit", toy="ball"), '{"name":"Kit","toy":"ball"}'),
            (Item(PRICE, Cat(Name="Tom")), '{"price":"1.10","_cat":{"Name":"Tom"}}'),
            (Event(DAY), '{"dueDay":"2026-02-03"}'),
        ]
        for value, text in samples:
            with self.subTest(text):
                self.assertEqual((sent(value, type(value)).decode(), load(text.encode(), Kind(type(value)))), (text, value))

    def test_code_that_changes_a_value_is_noticed(self) -> None:
        class Doubled(BaseModel):
            cents: int

            @pydantic.field_validator("cents")
            @classmethod
            def double(cls, cents: int) -> int:
                return 2 * cents

        def twice(cents: int) -> int:
            return 2 * cents

        @attrs.define
        class Converted:
            cents: int = attrs.field(converter=twice)

        for value in (Doubled(cents=1), Box[Doubled](it=Doubled(cents=1)), Converted(1)):
            with self.subTest(value), self.assertRaisesRegex(TypeError, "would arrive as"):
                sent(value, type(value))

    def test_a_model_that_a_reader_cannot_make_is_refused(self) -> None:
        class Interned(BaseModel):
            cents: int

            def __new__(cls, cents: int) -> Any:
                return super().__new__(cls)

        for value in (Interned(cents=1), Box[Interned](it=Interned(cents=1))):
            with self.subTest(value), self.assertRaisesRegex(TypeError, "cannot be sent"):
                sent(value, type(value))

    def test_a_model_that_is_not_read_back_arrives_as_it_was(self) -> None:
        trusted = 0
        for seed in range(500):
            value = some_model(random.Random(seed))
            with mock.patch.object(Pydantic, "load", side_effect=LookupError), suppress(TypeError):
                stored = sent(value, type(value))
                trusted += 1
                with self.subTest(seed):
                    self.assertEqual(stored.decode(), json.dumps(json.loads(stored), ensure_ascii=False, separators=(",", ":")))
                    twin = type(value).model_validate_json(stored)
                    self.assertTrue(same(value, twin) and twin.model_fields_set == value.model_fields_set, value)
        self.assertTrue(50 < trusted < 450, trusted)


class Models(OnNodes):
    def test_a_model_arrives_as_it_was(self) -> None:
        cat = Cat(Name="Tom", born=DAY)
        samples: list[tuple[object, Any]] = [
            (cat, Cat), (Dog(Name="Rex", born=DAY), Cat | Dog), ([Kitten(Name="Kit", toy="ball")], list[Cat]), (Box[Decimal](it=PRICE), Box[Decimal]),
            (Box[Numbered](it=Numbered()), Box), (pydantic.RootModel[list[date]]([DAY]), pydantic.RootModel[list[date]]), (Item(PRICE, cat), Item),
            (Event(DAY), Event | None), (pydantic.HttpUrl("https://example.org/"), pydantic.HttpUrl),
        ]  # fmt: skip
        for value, hint in samples:
            with self.subTest(hint):
                self.assertEqual(repr(arrived(value, hint)), repr(value))
        self.assertEqual((sent(Cat(Name="Tom"), Cat), arrived(Cat(Name="Tom"), Cat).model_fields_set), (b'{"Name":"Tom"}', {"name"}))

    def test_a_dictionary_arrives_as_the_annotated_model(self) -> None:
        self.assertEqual(arrived({"Name": "Tom"}, Cat), Cat(Name="Tom"))

    def test_a_model_that_would_change_is_refused(self) -> None:
        samples: list[tuple[object, Any]] = [
            (Login(password=SecretStr("x")), Login), (Box[Cat](it=Kitten(Name="Kit", toy="")), Box[Cat]), (Box(it=DAY), Box),
        ]  # fmt: skip
        for value, hint in samples:
            with self.subTest(hint), self.assertRaisesRegex(TypeError, "would arrive as"):
                sent(value, hint)
        with self.assertRaisesRegex(TypeError, "would arrive as"):
            write_anyhow(Login(password=SecretStr("x")), Kind(Login), "the result")

    async def test_a_model_is_a_cache_value(self) -> None:
        await self.t.cache.set("cat", [Cat(Name="Tom"), Event(DAY)])
        self.assertEqual(await self.t.cache.get("cat"), b'[{"Name":"Tom","born":null},{"dueDay":"2026-02-03"}]')

    def test_a_field_that_a_class_refuses_is_unknown(self) -> None:
        classes = [
            pydantic.create_model("Strict", __config__={"extra": "forbid"}, cents=(int, ...)),
            importlib.import_module("msgspec").defstruct("Strict", [("cents", int)], forbid_unknown_fields=True),
            attrs.make_class("Strict", ["cents"]),
        ]
        for cls in classes:

            def function(value: object) -> None: ...

            function.__annotations__["value"] = cls
            with self.subTest(cls), self.assertRaisesRegex(UnknownField, "^unknown field 'tax'$") as raised:
                Calls(function).read([{"cents": 1, "tax": 2}], {})
            self.assertEqual(raised.exception.can_be_ignored, attrs.has(cls))

    def test_a_stored_model_that_forbids_extra_fields_outlasts_the_removal_of_one(self) -> None:
        charge, refund = Charge(Cents=5), Refund(Cents=5, reason="late")
        old_charge = {"Cents": 5, "debug": "removed"}
        old_refund = {**old_charge, "reason": "late"}
        cases: list[tuple[Any, object, object]] = [
            (Charge, old_charge, charge),
            (Charge, {"cents": 5, "debug": "removed"}, charge),
            (Charge | Refund, {"Cents": 5, "reason": "late"}, refund),
            (Charge | Refund, old_refund, refund),
            (Box[list[Charge | Refund]], {"it": [old_charge, old_refund]}, Box(it=[charge, refund])),
        ]
        for hint, stored, value in cases:
            with self.subTest(hint):
                self.assertEqual(read_stored(stored, Kind(hint)), value)
        self.assertEqual(read_stored({"charge": old_charge, "shop": "Bern"}, Kind(Labels)).shop, "Bern")
        with self.assertRaisesRegex(ValueError, "reason"):
            read_stored(old_charge, Kind(Refund))

    def test_a_new_member_is_unknown_and_a_value_of_another_type_is_wrong(self) -> None:
        colour = enum.Enum("colour", {"RED": "red"})
        defstruct = importlib.import_module("msgspec").defstruct
        choices: list[Any] = [colour, Literal["red"]]
        kinds = [
            dict[str, colour | None],
            *(pydantic.create_model("Paint", colour=(choice, ...)) for choice in choices),
            *(defstruct("Paint", [("colour", choice)]) for choice in choices),
        ]
        for kind in kinds:

            def function(value: object) -> None: ...

            function.__annotations__["value"] = kind
            with self.subTest(kind):
                with self.assertRaises(UnknownMember) as unknown:
                    Calls(function).read([{"colour": "teal"}], {})
                self.assertEqual(unknown.exception.value, "teal")
                with self.assertRaises(Exception) as wrong:
                    Calls(function).read([{"colour": 7}], {})
                self.assertNotIsInstance(wrong.exception, UnknownMember)
