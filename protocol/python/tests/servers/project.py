"""A Django site that uses the cache, a lock and a queue, and does so at its import too, before a server forks."""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from typing import Any

from django.conf import settings  # type: ignore[import-untyped]
from django.core.asgi import get_asgi_application  # type: ignore[import-untyped]
from django.core.cache import cache  # type: ignore[import-untyped]
from django.core.wsgi import get_wsgi_application  # type: ignore[import-untyped]
from django.http import HttpResponse  # type: ignore[import-untyped]
from django.urls import path  # type: ignore[import-untyped]

import trine
import trine.sync
from trine._runtime.portal import PORTAL

ENDPOINTS, SITE, DEADLINE_S = os.environ["TRINE_ENDPOINTS"], os.environ["SITE"], 15

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    CACHES={"default": {"BACKEND": "trine.django.TrineCache", "LOCATION": ENDPOINTS, "OPTIONS": {"deadline": DEADLINE_S}}},
    LOGGING={"version": 1, "handlers": {"all": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["all"]}},
)
t, async_t = trine.sync.connect(deadline=DEADLINE_S), trine.connect(deadline=DEADLINE_S)


def write(_: object) -> Any:
    """This call is never repeated, so it fails if it is sent on a dead connection."""
    t.cache.set(SITE, "written")
    return HttpResponse("written")


def order(_: object) -> Any:
    try:
        number = cache.incr(SITE)
        with t.lock(SITE, lease=60):
            t.queue(SITE).send(str(number))
        return HttpResponse(str(cache.get(SITE)))
    except trine.TrineError as error:
        return HttpResponse(type(error).__name__)


async def async_order(_: object) -> Any:
    try:
        number = await cache.aincr(SITE)
        async with async_t.lock(SITE, lease=60):
            await async_t.queue(SITE).send(str(number))
        return HttpResponse(str(await cache.aget(SITE)))
    except trine.TrineError as error:
        return HttpResponse(type(error).__name__)


def await_cache(_: object) -> Any:
    """After an outage, the cache fails at once until a probe has reached a node."""
    while True:
        with suppress(trine.errors.Unreachable):
            return HttpResponse(str(cache.get(SITE)))
        time.sleep(0.1)


def mule() -> None:
    """Runs in a process that uWSGI forks beside its workers, and would start again if this returned."""
    t.queue(f"{SITE}-mule").send("started")
    threading.Event().wait()


urlpatterns = [
    path("write", write),
    path("order", order),
    path("async-order", async_order),
    path("await-cache", await_cache),
    path("pid", lambda _: HttpResponse(str(os.getpid()))),
]
wsgi, asgi = get_wsgi_application(), get_asgi_application()

cache.get_or_set(SITE, 0, None)
t.queue("starts").send(SITE)


def hold_the_gil() -> None:
    """Keeps the client's thread busy in the master, so that it runs when a worker is forked."""
    sum(range(1_000_000))
    PORTAL.soon(hold_the_gil)


if SITE.endswith("busy-master"):
    PORTAL.soon(hold_the_gil)
