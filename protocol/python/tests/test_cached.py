"""`cached`: the keys of its calls, and values that cannot be stored or no longer fit."""

from __future__ import annotations

import array
import asyncio
import functools
import inspect
import itertools
import re
import threading
import unittest
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from uuid import UUID

import trine
from trine import errors, wire
from trine._cache.parts import BYTES_MAX

from .cluster import OnNodes, needs_nodes
from .kinds import Charge, Colour, Fee, Level, Page, Refund, Row, Size, Sku
from .test_values import DAY, ID, NOON, PRICE


class User:
    def __init__(self, number: int, name: str) -> None:
        self.number, self.name = number, name

    def __str__(self) -> str:
        return self.name


@dataclass
class Login:
    password: str = field(repr=False)


def keys(key: str, *hints: Any) -> Any:
    """The method `key` of a function whose parameters `a` and `b` have these annotations."""

    def function(*args: Any) -> None: ...

    parameters = [inspect.Parameter(name, inspect.Parameter.POSITIONAL_OR_KEYWORD, annotation=hint) for name, hint in zip("ab", hints)]
    vars(function)["__signature__"] = inspect.Signature(parameters)
    ignore = [parameter.name for parameter in parameters if "{" + parameter.name not in key]
    return trine.connect().cached(key, ignore=ignore)(function).key


class Keys(unittest.TestCase):
    def test_ordinary_arguments_have_the_keys_of_the_last_release(self) -> None:
        samples: list[tuple[str, Any, object]] = [
            ("u:{a}:{b}", int, -7), ("u:{a}:{b}", Any, 7), ("u:{a}:{b}", Any, "ann lee@é.org/100%"), ("u:{a}:{b}", str, "7"), ("u:{a}:{b}", str, "None"),
            ("u:{a}:{b}", str, ""), ("u:{a}:{b}", str | None, None), ("u:{a}:{b}", bool, True), ("u:{a}:{b}", float, 2), ("u:{a}:{b}", Decimal, Decimal(2)),
            ("u:{a}-{b}", UUID, ID), ("u:{a}-{b}", date, DAY), ("u:{a}:{b}", type(NOON), NOON), ("u:{a}:{b}", Colour, Colour.RED), ("{a}", str, "{t}u:7"),
            ("u:{b}_{a}", str, "a_b"), ("{{t}}{a:%Y}:{b:03}", date, DAY), ("u:{a!r}", str, "x"), ("u:{a.cents}", Charge, Charge(1)), ("u:{a}", Charge, Charge(1)),
            ("u:{a}", tuple[int, str], (1, "x")), ("u:{a}", Sku, Sku("x")), ("u:{a}", PurePosixPath, PurePosixPath("/a")), ("u:{a.number}", Any, User(1, "a")),
        ]  # fmt: skip
        for key, hint, value in samples:
            with self.subTest(key=key, value=value):
                self.assertEqual(keys(key, hint, int)(value, 3), key.format(a=value, b=3))

    def test_different_arguments_have_different_keys(self) -> None:
        values: list[object] = [
            1, 11, -1, 1.0, True, None, PRICE, Decimal(1), ID, DAY, NOON, b"1", Colour.RED, (1,), [1], ["1"], {1}, {"a": 1}, Charge(1), Fee(1), Refund(1),
            User(1, "ann"), User(2, "ann"), Login("a"), Login("b"), [Login("a")], [Login("b")], "x" * 2000, "x" * 2001, "é" * 600, "\udcff",
        ]  # fmt: skip
        values += list(dict.fromkeys(["", ":", "1:", ":1", "-", "1-", "%(str=1)", "%(str=%3A)", *(f"{value}" for value in values[:-4])]))
        seconds = (1, 11, -1, "1", "", ":1", "-1", None, Colour.RED)
        hints: dict[Any, Any] = {Any: object, str: str, int: int, int | str | None: int | str | None, Colour: Colour}
        for key, (hint, admitted) in itertools.product(("{a}:{b}", "{a}-{b}", "{a}{b}", "{a}1{b}"), hints.items()):
            with self.subTest(key=key, hint=hint):
                key_of = keys(key, hint, hint)
                pairs = [(a, b) for a in values for b in seconds if isinstance(a, admitted) and isinstance(b, admitted)]
                made = {key_of(a, b) for a, b in pairs}
                self.assertEqual(len(made), len(pairs))
                self.assertLessEqual(max(len(it.encode()) for it in made), wire.KEY_BYTES_MAX)
        self.assertNotEqual(keys("user:{a}", str)("7:posts"), keys("user:{a}:posts", int)(7))
        self.assertNotEqual(keys("{a}", Any)(Level.LOW), keys("{a}", Any)(1))

    def test_equal_arguments_have_one_key(self) -> None:
        class OfDriver(UUID):
            pass

        samples: list[tuple[Any, object, object]] = [
            (str, Size.SMALL, "s"), (UUID, OfDriver(int=7), ID), (Any, {0, 8}, {8, 0}), (Any, {"a": 1, "b": 2}, {"b": 2, "a": 1}),
            (Any, User(1, "a"), User(1, "a")),
        ]  # fmt: skip
        for hint, a, b in samples:
            self.assertEqual(keys("k:{a}", hint)(a), keys("k:{a}", hint)(b))

    def test_what_has_no_key_is_refused(self) -> None:
        for value in (object(), [object()], Page(object()), lambda: 1, iter([])):
            with self.subTest(value), self.assertRaisesRegex(TypeError, "name a field"):
                keys("k:{a}", Any)(value)

    def test_an_object_may_hold_a_lock_and_itself(self) -> None:
        users = [User(number, "ann") for number in (1, 1, 2)]
        for user in users:
            vars(user).update(lock=threading.Lock(), itself=user)
        first, same, other = map(keys("k:{a}", User), users)
        self.assertEqual((first == same, first == other), (True, False))

    def test_a_text_does_not_stand_in_for_a_value_that_cannot_be_read(self) -> None:
        class Query:
            def __init__(self, owner: str) -> None:
                self.run: Callable[[], str] = lambda: owner

            def __repr__(self) -> str:
                return "<Query>"

        class Matrix(array.array):  # type: ignore[type-arg]
            """As with numpy and pandas, its numbers are in none of its fields."""

            def __repr__(self) -> str:
                return "<Matrix>"

        labelled = Matrix("i", [1])
        vars(labelled)["label"] = "sales"
        for value in (Query("ann"), [Query("ann")], Page(Query("ann")), Matrix("i", [1]), labelled, re.compile("a" * 300)):
            with self.subTest(value), self.assertRaisesRegex(TypeError, r"name a field.*\{user.id\}"):
                keys("k:{a}", Any)(value)

    def test_values_with_one_text_have_different_keys(self) -> None:
        class Secret(str):
            def __str__(self) -> str:
                return "***"

        class Tag:
            def __init__(self, name: str) -> None:
                self.name = name

            def __str__(self) -> str:
                return self.name

            def __repr__(self) -> str:
                return "<Tag>"

        samples: list[tuple[str, Any, Callable[[str], object]]] = [
            ("k:{a}", Secret, Secret), ("k:{a}", Any, lambda text: [Secret(text)]), ("k:{a!r}", Any, Tag),
            ("k:{a}", Any, lambda text: deque([Login(text)])), ("k:{a}", Any, lambda text: SimpleNamespace(login=Login(text))),
        ]  # fmt: skip
        for key, hint, make in samples:
            with self.subTest(make("a")):
                first, same, other = (keys(key, hint)(make(text)) for text in "aab")
                self.assertEqual((first == same, first == other), (True, False))

    def test_an_argument_has_the_key_of_the_class_that_its_annotation_asks_for(self) -> None:
        samples: list[tuple[Any, object, object]] = [
            (int, "7", 7), (int | None, "-7", -7), (str, 7, "7"), (float, "2.5", 2.5), (UUID, str(ID), ID), (str, ID, str(ID)), (date, str(DAY), DAY),
            (Decimal, "2", Decimal(2)), (Colour, "red", Colour.RED), (list[int], ["7"], [7]), (tuple[int, str], ["7", 7], (7, "7")),
            (dict[str, int], {"a": "7"}, {"a": 7}),
        ]  # fmt: skip
        for hint, given, asked in samples:
            with self.subTest(hint=hint, given=given):
                self.assertEqual(keys("k:{a}", hint)(given), keys("k:{a}", hint)(asked))

    def test_an_argument_that_does_not_fit_its_annotation_has_no_key(self) -> None:
        wrong: Any = "7"
        samples: list[tuple[str, Any, object]] = [
            ("{a}", int, "seven"), ("{a}", int, ""), ("{a}", int, None), ("{a}", int, 7.5), ("{a}", int, b"7"), ("{a}", int, User(7, "ann")),
            ("{a}", User, 7), ("{a}", bool, "on"), ("{a}", list[int], ["x"]), ("{a}", list[int], {1, 2}), ("{a}", Charge, Charge(wrong)),
            ("{a.cents}", Charge, Charge(wrong)),
        ]  # fmt: skip
        for key, hint, value in samples:
            with self.subTest(hint=hint, value=value), self.assertRaisesRegex(TypeError, "annotation"):
                keys(key, hint)(value)

    def test_a_unique_key_follows_the_annotations_too(self) -> None:
        @trine.connect().task(unique="digest:{user}:{page}:{more}")
        def digest(user: int, page: int = None, *more: int) -> None: ...  # type: ignore[assignment]  # noqa: RUF013

        unique_key: Any = digest.unique_key
        self.assertEqual((unique_key("7"), unique_key(7, 1, "2")), ("digest:7:None:()", "digest:7:1:(2,)"))
        with self.assertRaisesRegex(TypeError, r"\{user\}.*annotation.*int"):
            unique_key("seven")

    def test_a_method_is_cached_if_it_gets_its_object(self) -> None:
        t = trine.connect()

        class Shop:
            number = 4

            @classmethod
            @t.cached("tax:{cls}:{item}")
            def tax(cls, item: int) -> int:
                return item

            @property
            @t.cached("size:{self.number}")
            def size(self) -> int:
                return self.number

            @t.cached("price:{item}", ignore=["self"])
            def price(self, item: int = 0) -> int:
                return item

        shop: Any = Shop()
        self.assertEqual((shop.tax(2), shop.size, Shop.price(shop, 3)), (2, 4, 3))
        with self.assertRaisesRegex(TypeError, "binds no method"):
            shop.price(3)

        class Outlet(Shop):
            pass

        tax = vars(Shop)["tax"].__func__
        self.assertNotEqual(tax.key(Shop, 2), tax.key(Outlet, 2))

    def test_a_key_that_leaves_out_a_parameter_is_refused_unless_that_is_ignored(self) -> None:
        def invoices(user: str, year: int, *, paid: bool = True) -> None: ...

        def search(year: int, *words: str, **filters: str) -> None: ...

        class Account:
            def invoices(self, year: int) -> None: ...

        samples: list[tuple[str, Callable[..., None], list[str]]] = [
            ("k:{year}:{paid}", invoices, ["user"]),
            ("k:{year}:{{user}}", invoices, ["user", "paid"]),
            ("k:{year}", search, ["words", "filters"]),
            ("k:{year}:{words[0]}:{filters[city]}", search, ["words", "filters"]),
            ("k:{year}", Account.invoices, ["self"]),
            ("k:{year}", Account().invoices, ["self"]),
            ("k:{year}:{paid}", functools.partial(invoices, "ann"), ["user"]),
        ]
        t = trine.connect()
        for key, function, left_out in samples:
            with self.subTest(key=key, function=function):
                with self.assertRaises(ValueError) as refused:
                    t.cached(key)(function)
                self.assertIn(f"ignore={left_out}", str(refused.exception))
                t.cached(key, ignore=left_out)(function)
        self.assertEqual(t.cached("k:{user}:{year}", ignore=["paid"])(functools.partial(invoices, "ann")).key(2026), "k:ann:2026")
        search_key = t.cached("k:{year}:{words}:{filters}")(search).key
        self.assertEqual(len({search_key(1), search_key(1, "a"), search_key(1, a="b"), search_key(1, a="c")}), 4)

    def test_a_wrong_ignore_is_refused(self) -> None:
        t = trine.connect()
        with self.assertRaisesRegex(TypeError, "a list of parameters"):
            t.cached("k", ignore="db")
        with self.assertRaisesRegex(ValueError, r"names \['bd'\], but the parameters are \['db'\]"):
            t.cached("k", ignore=["bd"])(lambda db: None)


class Values(OnNodes):
    def functions(self, result: object, hint: Any, runs: list[object]) -> list[Any]:
        """An async function and a synchronous one with this result and return type, both to await."""

        # A plain value in its closure would make each of them another function.
        results = [result]

        def synchronous(key: str) -> Any:
            runs.append(key)
            return results[0]

        async def waits(key: str) -> Any:
            runs.append(key)
            return results[0]

        synchronous.__annotations__ = waits.__annotations__ = {"return": hint}
        waits.__qualname__ = synchronous.__qualname__  # Only one function shares its results.
        in_loop, in_thread = self.t.cached("{key}", lease=300)(waits), self.t.cached("{key}", lease=300)(synchronous)
        return [in_loop, lambda key: asyncio.to_thread(in_thread, key)]

    async def test_a_value_that_no_longer_fits_is_a_miss_and_is_replaced(self) -> None:
        samples: list[tuple[object, Any, object, Any]] = [
            (Fee(1), Fee, Charge(2), Charge), (Charge(1), Charge, Fee(2, "late"), Fee), ("1", str, 2, int), (None, None, 2, int), ((1,), Any, DAY, date),
            (["x"], list[str], [PRICE], list[Decimal]), ({}, dict, {"price": PRICE}, Row), ("blue", str, Colour.RED, Colour),
        ]  # fmt: skip
        for number, ((old, old_hint, new, hint), way) in enumerate(itertools.product(samples, (0, 1))):
            key, runs = f"{self.tag}{number}", list[object]()
            await self.functions(old, old_hint, [])[way](key)
            function = self.functions(new, hint, runs)[way]
            self.assertEqual([await function(key), await function(key), len(runs)], [new, new, 1])

    async def test_an_id_and_its_text_share_one_result(self) -> None:
        state = ["old"]

        async def read(tag: str, user: int) -> str:
            return f"{user!r} {state[0]}"

        profile: Any = self.t.cached("{tag}:{user}")(read)
        for called, invalidated in ((7, "7"), ("7", 7)):
            await profile(self.tag, called)
            state[0] = f"after {invalidated!r}"
            await profile.invalidate(self.tag, user=invalidated)
            self.assertEqual(await profile(self.tag, called), f"7 {state[0]}")
        with self.assertRaisesRegex(TypeError, "annotation"):
            await profile.invalidate(self.tag, "seven")
        # Nothing could invalidate this result, so it is not stored.
        with self.assertLogs("trine.cache", "WARNING"):
            for state[0] in ("old", "new"):
                self.assertEqual(await profile(self.tag, "seven"), f"'seven' {state[0]}")

    async def test_a_value_of_another_program_is_a_hit_if_it_fits(self) -> None:
        for stored, expected in ((b'{"cents":1}', Charge(1)), (b"\xff", Charge(2)), (b"", Charge(2))):
            await self.t.cache.set(self.tag, stored)
            self.assertEqual(await self.functions(Charge(2), Charge, [])[0](self.tag), expected)

    async def test_functions_whose_keys_meet_never_get_each_others_result(self) -> None:
        prefix = "{" + self.tag + "}"

        @self.t.cached(prefix + "user:{user}")
        async def name(user: str) -> str:
            return "Ann"

        @self.t.cached(prefix + "user:{id}")
        async def address(id: str) -> str:
            return "Elm Street"

        @self.t.cached(prefix + "user:all")
        async def everybody() -> str:
            return "Ann and Bob"

        with self.assertLogs("trine.cache", "WARNING") as logged:
            found = [await name("all"), await address("all"), await everybody(), await name("all")]
        self.assertEqual(found, ["Ann", "Elm Street", "Ann and Bob", "Ann"])
        self.assertIn("another function", logged.output[0])

    async def test_the_closures_of_one_function_are_told_apart_by_their_plain_values(self) -> None:
        def invoices_of(user: str) -> Callable[[str], Awaitable[str]]:
            @self.t.cached("{key}")
            async def invoices(key: str) -> str:
                return user

            return invoices

        with self.assertLogs("trine.cache", "WARNING"):
            self.assertEqual([await invoices_of(user)(self.tag) for user in ("ann", "bob")], ["ann", "bob"])

    async def test_closures_differ_also_by_other_values_and_by_classes_and_functions(self) -> None:
        def describing(subject: object) -> Callable[[str], Awaitable[str]]:
            @self.t.cached("{key}")
            async def describe(key: str) -> str:
                return repr(subject)

            return describe

        subjects = [*Colour, 0.5, 1.5, b"a", b"b", PRICE, PRICE + 1, date(2026, 1, 1), date(2026, 1, 2), ("a", 1), ("a", 2), Charge, Refund, keys, needs_nodes]
        with self.assertLogs("trine.cache", "WARNING"):
            self.assertEqual([await describing(subject)(self.tag) for subject in subjects], list(map(repr, subjects)))

    async def test_a_full_cache_costs_get_or_fill_no_result(self) -> None:
        call, runs = self.t.caller.call, list[int]()

        async def refusing(request: Any, *args: Any, **kwargs: Any) -> Any:
            if isinstance(request, wire.Put):
                raise errors.Overloaded("short of room")
            return await call(request, *args, **kwargs)

        def fill() -> str:
            runs.append(1)
            return "made"

        with patch.object(self.t.caller, "call", refusing), self.assertLogs("trine.cache", "DEBUG"):
            self.assertEqual((await self.t.cache.get_or_fill(self.tag, fill), runs), (b"made", [1]))

    async def test_a_result_is_stored_whatever_its_annotation_says(self) -> None:
        for number, (result, hint) in enumerate([(None, Charge), ((1, DAY), Any), (Refund(1), Charge | Refund)]):
            runs = list[object]()
            found = [await function(f"{self.tag}{number}") for function in self.functions(result, hint, runs)]
            self.assertEqual((found, len(runs)), ([result, result], 1))

    async def test_a_result_that_cannot_be_stored_is_returned(self) -> None:
        for result in ("x" * 100, Charge(1), float("inf")):
            with self.assertLogs("trine.cache", "WARNING") as logged, patch("trine.cached.STORED_BYTES_MAX", 100):
                found = [await asyncio.wait_for(function(self.tag), 20) for function in self.functions(result, Any, []) * 2]
            self.assertTrue(found == [result] * 4)
            self.assertEqual((len(logged.records), await self.t.cache.get(self.tag)), (2, None))
        self.assertEqual(len(await self.t.cache.get_or_fill(self.tag, lambda: bytes(BYTES_MAX + 1))), BYTES_MAX + 1)

    async def test_a_failed_write_costs_no_result_and_no_invalidation(self) -> None:
        call, failures = self.t.caller.call, {wire.WriteKeys: errors.Overloaded("short of room"), wire.Delete: errors.OutcomeUnknown("cut off")}

        async def failing(request: Any, *args: Any, **kwargs: Any) -> Any:
            if getattr(request, "only_if", "Anything") == "Anything" and type(request) in failures:
                raise failures.pop(type(request))
            return await call(request, *args, **kwargs)

        function = self.functions(7, int, [])[0]
        with patch.object(self.t.caller, "call", failing), self.assertLogs("trine.cache"):
            self.assertEqual([await asyncio.wait_for(function(self.tag), 20) for _ in range(2)], [7, 7])
            await function.invalidate(self.tag)
        self.assertEqual((failures, await self.t.cache.get(self.tag)), ({}, None))

    async def test_a_function_that_outlasts_its_lease_says_why_it_is_not_stored(self) -> None:
        async def slow(key: str) -> str:
            # This caller gets the lease only when the first one's has ended.
            await self.t.cache.get_or_fill(key, lambda: "quick")
            return "slow"

        with self.assertLogs("trine.cache", "DEBUG") as logs:
            self.assertEqual(await self.t.cached("{key}", lease=0.2)(slow)(f"{self.tag}slow"), "slow")
        self.assertIn("pass a longer `lease`", logs.output[0])
