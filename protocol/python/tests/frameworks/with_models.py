"""Models of pydantic, attrs and msgspec as arguments, results and cache values."""

from __future__ import annotations

import enum
import importlib
import itertools
from datetime import date
from decimal import Decimal
from typing import Any, Generic, Literal, TypeVar

import attrs
import pydantic
from pydantic import BaseModel, Field, SecretStr

from trine.values import Calls, Kind, UnknownField, UnknownMember, read_stored, write_anyhow

from ..cluster import OnNodes
from ..test_values import DAY, PRICE, arrived, sent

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
