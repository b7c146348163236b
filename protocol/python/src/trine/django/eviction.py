"""Which values a full cache evicts last: those that the site cannot compute again.

Django tells a backend nothing about a value. But the session engine `cache` begins its keys with a prefix of its own, in whichever cache it
keeps them.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from .._cache.backends import EVICT_LAST

_ENGINE = "django.contrib.sessions.backends.cache"
_PREFIX = "django.contrib.sessions.cache"
# The engine `cached_db` has its sessions in the database too.
_PREFIX_OF_COPIES = "django.contrib.sessions.cached_db"


def content_type_for(key: object) -> str:
    """The content type of a value that is set under this key of Django."""
    if not isinstance(key, str) or key.startswith(_PREFIX_OF_COPIES):
        return ""
    # A site that has not imported the engine has no subclass of its store either.
    store = getattr(sys.modules.get(_ENGINE), "SessionStore", None)
    own_prefixes = _prefixes_of_subclasses(store) if store else ()
    return EVICT_LAST if key.startswith((_PREFIX, *own_prefixes)) else ""


def _prefixes_of_subclasses(store: type[object]) -> Iterator[str]:
    for subclass in store.__subclasses__():
        prefix = getattr(subclass, "cache_key_prefix", None)
        if prefix and isinstance(prefix, str):
            yield prefix
        yield from _prefixes_of_subclasses(subclass)
