"""Django's cache and the layer of Channels, on Trine and on Redis."""

import asyncio
import importlib
import itertools
import os
from functools import cache, partial
from typing import Any

from operations import DEADLINE_S, OPERATIONS, REDIS_URL, AsyncCall, Call, Spec, payload

ENDPOINTS = os.environ["TRINE_ENDPOINTS"]
CACHES = {
    "trine": {"BACKEND": "trine.django.TrineCache", "LOCATION": ENDPOINTS, "OPTIONS": {"deadline": DEADLINE_S}},
    "redis": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS_URL},
}
MANY_KEYS = 20


@cache
def _caches() -> Any:
    """Only the rows of this file import Django."""
    importlib.import_module("django.conf").settings.configure(CACHES=CACHES)
    return importlib.import_module("django.core.cache").caches


def _cache_call(system: str, method: str, spec: Spec) -> Call:
    store, value = _caches()[system], payload(spec)
    keys = [f"key-{i}" for i in range(MANY_KEYS if method == "get_many" else 1)]
    store.set_many({**dict.fromkeys(keys, value), "counter": 0})
    new_numbers = itertools.count()
    calls: dict[str, Call] = {
        "get": lambda _: store.get("key-0"),
        "get_miss": lambda _: store.get(f"{spec.name}{next(new_numbers)}"),
        "get_many": lambda _: store.get_many(keys),
        "set": lambda caller: store.set(f"key-{caller}", value),
        "incr": lambda _: store.incr("counter"),
    }
    return calls[method]


def _layer(system: str, spec: Spec) -> Any:
    # Both layers read Django's settings.
    _caches()
    if system == "trine":
        return importlib.import_module("trine.channels").TrineChannelLayer(ENDPOINTS, spec.untagged_name, deadline=DEADLINE_S)
    return importlib.import_module("channels_redis.core").RedisChannelLayer([{"address": REDIS_URL, "socket_timeout": None}])


async def _group_send(system: str, members: int, spec: Spec) -> AsyncCall:
    """Each caller sends to a group of its own, and reads the message from all its members."""
    layer = _layer(system, spec)
    groups = [[await layer.new_channel() for _ in range(members)] for _ in range(spec.callers)]
    for number, group in enumerate(groups):
        for channel in group:
            await layer.group_add(f"group-{number}", channel)
    message = {"type": "chat", "text": payload(spec)}
    return lambda caller: asyncio.gather(*map(layer.receive, groups[caller]), layer.group_send(f"group-{caller}", message))


for _system, _prefix in (("trine", ""), ("redis", "redis_")):
    OPERATIONS[f"{_prefix}group_send"] = partial(_group_send, _system, 1)
    OPERATIONS[f"{_prefix}group_of_100"] = partial(_group_send, _system, 100)
    for _method in ("get", "get_miss", "get_many", "set", "incr"):
        OPERATIONS[f"{_prefix}django_{_method}"] = partial(_cache_call, _system, _method)
