"""What the modules with operations share: the table of them, the clients, and the payloads."""

from __future__ import annotations

import json
import os
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeVar

import pydantic
import redis
import trine
import trine.sync

TAG = os.environ["TAG"]
REDIS_URL = os.environ["REDIS_URL"]
DEADLINE_S = 60
# About so many bytes of JSON are in a line of an order, and in a small number with its comma.
LINE_BYTES, NUMBER_BYTES = 72, 4

t = trine.sync.connect(deadline=DEADLINE_S)
async_t = trine.connect(deadline=DEADLINE_S)
r: Any = redis.Redis.from_url(REDIS_URL, socket_timeout=None)


@dataclass
class Spec:
    """A `Side` of rows.py, and a name for its queues and keys."""

    driver: str
    op: str
    shape: str
    size: int
    callers: int
    units: int
    name: str
    cleanup: ExitStack = field(default_factory=ExitStack)

    @property
    def untagged_name(self) -> str:
        """For the libraries that take no braces in a name."""
        return self.name.removeprefix(TAG)


class Backlog(NamedTuple):
    """An operation that does all of a run at once. Both functions get the number of operations."""

    prepare: Callable[[int], object]
    run: Callable[[int], object]


Call = Callable[[int], object]
"""What a thread repeats. It gets the number of the caller."""
AsyncCall = Callable[[int], Awaitable[object]]
"""The same for a task of asyncio."""
SetUp = Callable[[Spec], Call | Backlog | Awaitable[AsyncCall]]
S = TypeVar("S", bound=SetUp)

OPERATIONS: dict[str, SetUp] = {}


def operation(set_up: S) -> S:
    """Makes a function the operation of its name."""
    OPERATIONS[set_up.__name__] = set_up
    return set_up


@dataclass
class Line:
    sku: str
    count: int
    price: float
    note: str


@dataclass
class Order:
    id: int
    customer: str
    lines: list[Line]


class LineModel(pydantic.BaseModel):
    sku: str
    count: int
    price: float
    note: str


class OrderModel(pydantic.BaseModel):
    id: int
    customer: str
    lines: list[LineModel]


def order(size: int) -> Order:
    lines = [Line(f"sku-{100_000 + i}", 1 + i % 9, 19.25, "leave at the door") for i in range(size // LINE_BYTES)]
    return Order(17, "ann@example.org", lines)


def payload(spec: Spec) -> Any:
    match spec.shape:
        case "text":
            return "x" * spec.size
        case "numbers":
            return [i % 1000 for i in range(spec.size // NUMBER_BYTES)]
        case "model":
            return OrderModel.model_validate_json(dump(order(spec.size)))
        case _:
            return order(spec.size)


def dump(value: object) -> str:
    """As a program without Trine would write a payload."""
    return value.model_dump_json() if isinstance(value, OrderModel) else json.dumps(value, default=vars, separators=(",", ":"))


def load_order(plain: Any) -> Order:
    return Order(plain["id"], plain["customer"], [Line(**line) for line in plain["lines"]])
