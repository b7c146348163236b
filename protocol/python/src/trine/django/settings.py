"""Reads the settings of the cache backend and the channel layer."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

from django.conf import settings  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from .._cache.fill import LOG

BACKEND = "trine.django.TrineCache"
DEFAULT_PREFIX = "django:"
PREFIX_BYTES_MAX = 256


def setting(name: str, default: Any) -> Any:
    """A backend can be made without a project."""
    return getattr(settings, name, default) if settings.configured else default


def check_endpoints(endpoints: object, right_form: str) -> None:
    """A URL would pass for the name of a host that is down. The error does not quote it, because it may have a password."""
    listed = endpoints if isinstance(endpoints, (list, tuple, set)) else [endpoints or ""]
    if not all(isinstance(endpoint, str) and not re.search("[/@;?]", endpoint) for endpoint in listed):
        raise ImproperlyConfigured(f"Trine takes the addresses of its nodes here, and no URL: write {right_form}")


def _split_number(location: str | Sequence[str]) -> tuple[str | Sequence[str], int | None]:
    numbered = re.fullmatch(r"(.*)/([0-9]{1,9})", location) if isinstance(location, str) else None
    return (numbered[1], int(numbered[2])) if numbered else (location, None)


def endpoints_and_prefix(location: str | Sequence[str], options: Mapping[str, Any]) -> tuple[str | Sequence[str], str]:
    """A number at the end of the location chooses the prefix, as it chooses a database of Redis."""
    endpoints, number = _split_number(location)
    check_endpoints(endpoints, '"LOCATION": "node1:4101,node2:4101,node3:4101", with "/1" at the end for cache number 1')
    if number is not None and "prefix" in options:
        raise ImproperlyConfigured("a TrineCache takes a number at the end of its LOCATION or the option `prefix`: leave one of them out")
    prefix = options.get("prefix", f"django-{number}:" if number else DEFAULT_PREFIX)
    if not isinstance(prefix, str) or not 1 <= len(prefix.encode()) <= PREFIX_BYTES_MAX:
        raise ImproperlyConfigured(f"the prefix of a TrineCache is a text of 1 to {PREFIX_BYTES_MAX} bytes, not {prefix!r}")
    return endpoints, prefix


def warn_of_overlaps() -> None:
    """Names the caches whose `clear` empties another one, unless the settings ask for that. Such settings have always been valid."""
    caches = []
    for alias, cache in setting("CACHES", {}).items():
        if cache.get("BACKEND") == BACKEND:
            location = cache.get("LOCATION", "")
            options = cache.get("OPTIONS", {})
            endpoints, prefix = endpoints_and_prefix(location, options)
            is_chosen = "prefix" in options or endpoints != location  # They differ if the location has a number.
            caches.append((alias, endpoints, prefix, is_chosen))
    for alias, endpoints, prefix, is_chosen in caches:
        for other, other_endpoints, other_prefix, _ in caches:
            overlaps = other != alias and other_endpoints == endpoints and other_prefix.startswith(prefix)
            if overlaps and not (is_chosen and other_prefix == prefix):
                LOG.warning("clear() of the cache '%s' also empties '%s': end each LOCATION with a number of its own, such as /1", alias, other)
