"""Sends, locks and cached values of the package, and the same with redis-py and BullMQ."""

import importlib
import itertools
import json
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any

import redis.asyncio
from operations import (
    OPERATIONS,
    REDIS_URL,
    AsyncCall,
    Call,
    Order,
    OrderModel,
    Spec,
    async_t,
    dump,
    load_order,
    operation,
    order,
    payload,
    r,
    t,
)

TTL_S = 600


def take_order(value: Order) -> None: ...
def take_model(value: OrderModel) -> None: ...
def take_text(value: str) -> None: ...
def take_numbers(value: list[int]) -> None: ...


# The annotation of a task's argument decides how that is written.
TAKERS: dict[str, Callable[[Any], None]] = {"order": take_order, "model": take_model, "text": take_text, "numbers": take_numbers}


@operation
def send(spec: Spec) -> Call:
    task, value = t.task(queue=spec.name, name=spec.name)(TAKERS[spec.shape]), payload(spec)
    return lambda _: task.send(value)


@operation
def redis_send(spec: Spec) -> Call:
    value = payload(spec)
    return lambda _: r.xadd(spec.name, {"task": "take", "job": dump(value)})


@operation
async def async_send(spec: Spec) -> AsyncCall:
    task, value = async_t.task(queue=spec.name, name=spec.name)(TAKERS[spec.shape]), payload(spec)
    return lambda _: task.send(value)


@operation
async def redis_async_send(spec: Spec) -> AsyncCall:
    queue = importlib.import_module("bullmq").Queue(spec.untagged_name, {"connection": REDIS_URL})
    value = payload(spec)
    if isinstance(value, Order):
        return lambda _: queue.add("take", {**vars(value), "lines": [vars(line) for line in value.lines]})
    return lambda _: queue.add("take", value)


def _locking(lock: Callable[[str], AbstractContextManager[object]]) -> Call:
    def call(caller: int) -> None:
        with lock(f"lock-{caller}"):
            pass

    return call


@operation
def lock(spec: Spec) -> Call:
    return _locking(t.lock)


@operation
def redis_lock(spec: Spec) -> Call:
    return _locking(lambda name: r.lock(name, timeout=10))


@operation
def near(spec: Spec) -> Call:
    t.cache.set(spec.name, dump(payload(spec)))
    return lambda _: t.near.get(spec.name)


@operation
def redis_get(spec: Spec) -> Call:
    r.set(spec.name, dump(payload(spec)))
    return lambda _: r.get(spec.name)


@operation
async def async_near(spec: Spec) -> AsyncCall:
    await async_t.cache.set(spec.name, dump(payload(spec)))
    return lambda _: async_t.near.get(spec.name)


@operation
async def redis_async_get(spec: Spec) -> AsyncCall:
    client: Any = redis.asyncio.Redis.from_url(REDIS_URL)
    await client.set(spec.name, dump(payload(spec)))
    return lambda _: client.get(spec.name)


def _cached(spec: Spec, keys: Iterator[int]) -> Call:
    value = order(spec.size)

    @t.cached(spec.untagged_name + "{number}", ttl=TTL_S)
    def find(number: int) -> Order:
        return value

    return lambda _: find(next(keys))


def _redis_cached(spec: Spec, keys: Iterator[int]) -> Call:
    value = order(spec.size)

    def call(_: int) -> object:
        key = f"{spec.name}{next(keys)}"
        return load_order(json.loads(stored)) if (stored := r.get(key)) else r.set(key, dump(value), ex=TTL_S)

    return call


OPERATIONS["cached"] = lambda spec: _cached(spec, itertools.repeat(7))
OPERATIONS["cached_miss"] = lambda spec: _cached(spec, itertools.count())
OPERATIONS["redis_cached"] = lambda spec: _redis_cached(spec, itertools.repeat(7))
OPERATIONS["redis_cached_miss"] = lambda spec: _redis_cached(spec, itertools.count())
