"""Reads the settings of the cache backend and the channel layer."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from django.conf import settings  # type: ignore[import-untyped]
from django.core.exceptions import ImproperlyConfigured  # type: ignore[import-untyped]

from .._cache.fill import LOG
from .._client.url import NUMBERED, Url, locate

BACKEND = "trine.django.TrineCache"
DEFAULT_PREFIX = "django:"
PREFIX_BYTES_MAX = 256


def setting(name: str, default: Any) -> Any:
    """A backend can be made without a project."""
    return getattr(settings, name, default) if settings.configured else default


def url_in(endpoints: Any, right_form: str) -> Url:
    """Reads a URL or addresses. The error does not quote them, because they may have a password."""
    try:
        return locate(endpoints or "")
    except (TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"{error}. Write a URL, or {right_form}") from None


class Location(NamedTuple):
    url: Url
    prefix: str
    """Begins all keys of the cache."""
    is_chosen: bool
    """Whether the settings ask for that prefix."""


def read_location(location: str | Sequence[str], options: Mapping[str, Any]) -> Location:
    """A number at the end of the location chooses the prefix, as it chooses a database of Redis.

    The prefix of a URL comes before that and never replaces it, so that `clear` spares the keys of Celery and Channels with the same URL.
    """
    numbered = NUMBERED.fullmatch(location) if isinstance(location, str) else None
    has_addresses = numbered and "://" not in location
    right_form = '"LOCATION": "node1:4101,node2:4101,node3:4101", with "/1" at the end for cache number 1'
    url = url_in(numbered[1], right_form)._replace(number=int(numbered[2])) if numbered and has_addresses else url_in(location, right_form)
    if (url.number or has_addresses) and "prefix" in options:
        raise ImproperlyConfigured("a TrineCache takes a number at the end of its LOCATION or the option `prefix`: leave one of them out")
    prefix = options.get("prefix", f"django-{url.number}:" if url.number else DEFAULT_PREFIX)
    if not isinstance(prefix, str) or not prefix or len((url.prefix + prefix).encode()) > PREFIX_BYTES_MAX:
        raise ImproperlyConfigured(f"the prefix of a TrineCache, with that of its URL, is a text of 1 to {PREFIX_BYTES_MAX} bytes, not {prefix!r}")
    return Location(url, url.prefix + prefix, is_chosen=bool("prefix" in options or numbered or url.number))


def warn_of_overlaps() -> None:
    """Names the caches whose `clear` empties another one, unless the settings ask for that. Such settings have always been valid."""
    caches = []
    for alias, cache in setting("CACHES", {}).items():
        if cache.get("BACKEND") == BACKEND:
            url, prefix, is_chosen = read_location(cache.get("LOCATION", ""), cache.get("OPTIONS", {}))
            caches.append((alias, url.endpoints, prefix, is_chosen))
    for alias, endpoints, prefix, is_chosen in caches:
        for other, other_endpoints, other_prefix, _ in caches:
            overlaps = other != alias and other_endpoints == endpoints and other_prefix.startswith(prefix)
            if overlaps and not (is_chosen and other_prefix == prefix):
                LOG.warning("clear() of the cache '%s' also empties '%s': end each LOCATION with a number of its own, such as /1", alias, other)
